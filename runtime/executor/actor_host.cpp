// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/actor_host.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <new>
#include <ranges>
#include <utility>
#include <vector>

#include "actors/src/messages/calls.hpp"
#include "lockstep/context.hpp"
#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/timers.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/diagnostics/evidence_recorder.hpp"
#include "runtime/executor/effect_router.hpp"
#include "runtime/executor/maintenance/compactor.hpp"

namespace lockstep {
namespace {

ActorCalls calls_of(const Actor& actor) {
  return {*actor.arena, actor.header()};
}

ActorTimers timers_of(const Actor& actor) {
  return {*actor.arena, actor.header()};
}

/// A faster assignment for integer keys.
void assign_address(Address& to, const Address& from) {
  to.type = from.type;
  to.key = from.key;
  if ((to.string_key.bytes[0] | from.string_key.bytes[0]) != 0) [[unlikely]]
    to.string_key = from.string_key;
}

bool has_held_events(const Actor& actor) {
  return std::ranges::any_of(actor.type->streams, [&](const StreamType& stream) {
    return stream.is_held && stream.log_in(actor.root()).size() != 0;
  });
}

bool has_selected_objects(const ActorType& type, const std::byte* root, HostedObjects::Selection selection) {
  return std::ranges::any_of(type.hosted, [&](const detail::HostedField& field) {
    return HostedObjects::selects(selection, field.log_in(root));
  });
}

/// Checks a handler that has stopped its actor, or that ran while a stop was postponed. If the outcomes of two calls
/// both had to wait for the other, neither could commit. An outcome therefore postpones the stop instead of trapping.
/// So does upgraded(), which runs before any outcome.
void check_stop(const Actor& actor, const Delivery& delivery) {
  const bool has_calls = calls_of(actor).has_any();
  if (has_calls && !delivery.is_outcome() && !delivery.is_upgrade())
    detail::trap(TrapKind::open_calls, "stop() must wait for the last answered() or failed()");
  if (has_held_events(actor)) detail::trap(TrapKind::held_events, "stop() requires that each HeldStream is empty");
  actor.header().stopping = has_calls ? 1 : 0;
  actor.header().stopped = has_calls ? 0 : 1;
}

void stage_trap_report(EffectStage& stage, const Delivery& delivery, TrapKind trap) {
  const bool is_call = delivery.role == MessageRole::call;
  EffectHeader report{.kind = delivery.sender.type == 0 ? EffectKind::trap : EffectKind::incomplete, .trap = trap};
  if (delivery.is_outcome()) report.kind = EffectKind::stuck;
  if (is_call) {
    report.message_type = delivery.message_type;
    report.answer = delivery.answer;
  }
  stage.replace_by(report);
  if (is_call) stage.send_to(stage.first(), delivery.sender, MessageRole::outcome);
}

}  // namespace

Delivery upgrade_delivery(const Address& actor, std::uint64_t cause_seq, std::int64_t stamp_ns) {
  return {.target = actor,
          .message_type = upgrade_message_type,
          .cause_seq = cause_seq,
          .stamp_ns = stamp_ns,
          .request = address_hash(actor) | 1U,
          .sender = actor};
}

ActorHost::ActorHost(const Application& application, const Genesis& genesis, std::uint32_t index,
                     const Placement& placement, InvocationMonitor::Options monitor)
    : application_(application),
      genesis_(genesis),
      environment_(genesis.hash_secret),
      first_(genesis.handler_write_bytes, /*is_preallocated=*/true),
      stage_(genesis),
      context_(application, first_.arena, stage_, random_, *this),
      monitor_(application, std::move(monitor), &context_.delivery_),
      random_(genesis, context_.delivery_, monitor_.current(), stage_),
      shards_(genesis, index, placement),
      compactor_(std::make_unique<Compactor>(*this, genesis.shards)) {
  if (!application.has_transactions()) return;
  LOCKSTEP_ASSERT(placement.executors() == 1, "an application with transactions must run on one executor");
  while (frames_.size() < Transaction::max_depth)
    frames_.emplace_back(new Frame{{application, first_.arena, stage_, random_, *this},
                                   frames_.empty() ? &context_ : &frames_.back()->context});
  scratch_memory_ = std::make_unique_for_overwrite<std::byte[]>(genesis.handler_effect_bytes);
  scratch_ = {scratch_memory_.get(), genesis.handler_effect_bytes};
}

ActorHost::~ActorHost() = default;

void ActorHost::log_to(LogSink* sink) {
  context_.log_ = sink;
  for (const auto& frame : frames_) frame->context.log_ = sink;
}

void ActorHost::record_to(EvidenceRecorder* evidence) {
  recorder_ = evidence;
  services_.sessions->record_to(evidence);
}

/// Returns the number of an actor's arena, or ShardMemory::none. Loads the actor if it is stored.
[[gnu::always_inline]] inline std::uint32_t ActorHost::find_arena(Shard& shard, const Address& address) {
  const std::uint32_t index = shard.memory.find(address);
  if (index == ShardMemory::none && loader_ != nullptr) [[unlikely]]
    return load_arena(shard, address);
  return index;
}

[[gnu::noinline, gnu::cold]] std::uint32_t ActorHost::load_arena(Shard& shard, const Address& address) {
  loader_->load(address);
  return shard.memory.find(address);
}

// The handler of the delivered message.

template <Path path>
std::span<const std::byte> ActorHost::deliver(const InvocationInfo& info, const Delivery& delivery, Shard& shard) {
  stage_.begin();
  monitor_.enter(info);
  const bool is_skipped = path == Path::general && monitor_.is_skipped(info.id, delivery);
  const TrapKind trap = is_skipped ? TrapKind::skipped : run<path>(delivery, shard);
  return end_delivery(delivery, shard, trap);
}

/// Returns the trap for a message that its actor does not take at present, or else TrapKind::none.
[[gnu::always_inline]] inline TrapKind ActorHost::admit_to_restricted(const Delivery& delivery) {
  const ActorHeader& header = first_.header();
  if (header.stopped != 0) return TrapKind::no_actor;
  if (header.stopping != 0) {
    if (!delivery.is_outcome() && !delivery.is_upgrade()) return TrapKind::no_actor;
    stage_.note_stop();
  }
  if (header.awaits_upgrade == 0 || delivery.is_upgrade()) return TrapKind::none;
  return TrapKind::upgrade_failed;
}

template <Path path>
inline TrapKind ActorHost::run(const Delivery& delivery, Shard& shard) {
  const Application::Dispatch& dispatch = application_.dispatch(delivery.target.type, delivery.message_type);
  const bool is_outcome = path != Path::request && delivery.is_outcome();
  if (dispatch.handles[is_outcome ? 1 : 0] == nullptr) return TrapKind::no_handler;
  const bool is_runaway = path == Path::general && delivery.is_runaway;
  if (is_runaway && !is_outcome) {
    detail::note_trap(TrapKind::message_flood, "cascade_bytes", genesis_.cascade_bytes);
    return TrapKind::message_flood;
  }
  // An executor with stored actors takes the general path.
  std::uint32_t index = path == Path::general ? find_arena(shard, delivery.target) : shard.memory.find(delivery.target);
  if (index == ShardMemory::none) [[unlikely]] {
    if (const TrapKind trap = create(delivery, shard, dispatch); trap != TrapKind::none) return trap;
    index = shard.memory.arena_count() - 1;
    shard.memory.attach(first_.arena, index);
    first_.actor.type = dispatch.type;
    add_actor(first_.actor, delivery.target);
  }
  first_.attach(shard, index, *dispatch.type, dispatch.first_block_bytes);
  if (first_.header().is_restricted()) [[unlikely]] {
    if (const TrapKind trap = admit_to_restricted(delivery); trap != TrapKind::none) return trap;
  }

  const bool is_observed = path == Path::general && observer_ != nullptr;
  if (is_observed)
    observer_->before({first_.actor,
                       is_outcome ? dispatch.type->find_call(delivery.message_type)->outcome : *dispatch.handler,
                       delivery, monitor_.current()});
  const TrapKind trap = traps_.guard([&] {
    const TrapLanding landing(landing_);
    call_handler<path, Visit::delivered>(first_, context_, delivery, dispatch);
    const bool needs_checks =
        stage_.has_stop_or_tracked_fields() || (path != Path::request && context_.owes_answer_) || is_runaway;
    if (needs_checks) [[unlikely]]
      prepare_commit(delivery);
  });
  if (trap != TrapKind::none) [[unlikely]] {
    roll_back(trap, shard);
    return trap;
  }
  if (is_observed) observer_->after(TrapKind::none, stage_.staged());
  metrics_.count_invocation(dispatch, path != Path::request && delivery.is_outcome());
  commit<path>(first_, shard, stage_.timers(),
               [this](bool is_hashed) { recorder_->commit(monitor_.current(), first_.arena, stage_, is_hashed); });
  if (path == Path::general && delivery.is_timer()) finish_timer(delivery);
  if (path == Path::general && delivery.is_upgrade()) derived_.update_upgrade(first_.actor);
  const bool has_more_to_apply = stage_.has_notes() || !stage_.timers().empty() || shard.is_watched;
  if (has_more_to_apply) [[unlikely]]
    finish_commit(delivery);
  return TrapKind::none;
}

inline std::span<const std::byte> ActorHost::end_delivery(const Delivery& delivery, Shard& shard, TrapKind trap) {
  monitor_.leave();
  if (trap != TrapKind::none) [[unlikely]]
    stage_failure(delivery, shard, trap);
  return stage_.staged();
}

// The life cycle of every handler.

/// Runs the application's code for one message: the constructor and start() of a new actor, and then the handler.
template <Path path, ActorHost::Visit visit>
inline void ActorHost::call_handler(ActorStep& step, Transaction& context, const Delivery& delivery,
                                    const Application::Dispatch& dispatch) {
  constexpr bool is_from_actor = visit == Visit::delivered && path != Path::request;
  if constexpr (visit == Visit::delivered || visit == Visit::first)
    step.begin<path == Path::general>(dispatch.first_block_bytes);
  if constexpr (visit == Visit::later) step.begin_handler();
  ActorHeader& header = step.header();
  if constexpr (visit != Visit::self) {
    header.last_now_ns = std::max(header.last_now_ns, delivery.stamp_ns);
    step.arena.reserve_capacity(std::uint64_t{header.reserved_units} * 16);
  }
  context.begin(delivery, *dispatch.type, header);
  if constexpr (visit == Visit::delivered) context.owes_answer_ = is_from_actor && delivery.role == MessageRole::call;
  if constexpr (visit != Visit::self) {
    if (header.invocations++ == 0) [[unlikely]]
      start_actor(step.actor, context);
  }
  const std::byte* message = delivery.payload.data();
  auto handle = dispatch.handles[0];
  if (is_from_actor && delivery.is_outcome()) {
    handle = dispatch.handles[1];
    message = reinterpret_cast<const std::byte*>(&delivery);
    ActorCalls calls(step.arena, header);
    if (path == Path::general && delivery.is_timer()) {
      calls.remove(delivery.timer);
    } else {
      calls.close(delivery);
    }
    calls.release_room();
  } else if (is_from_actor && path == Path::general && delivery.is_timer()) {
    fire_timer(delivery);
  }
  if (path == Path::general && observer_ != nullptr) [[unlikely]]
    observer_->prepare_stack();
  if constexpr (visit == Visit::delivered) {
    environment_.reset();
  } else {
    environment_.reset_errno();
  }
  handle(reinterpret_cast<std::byte*>(&header + 1), message, context);
  if constexpr (visit != Visit::self) step.end_handler();
}

/// Runs the constructor and start() of a new actor.
[[gnu::noinline]] void ActorHost::start_actor(const Actor& actor, Transaction& context) {
  if (depth_ == 0) monitor_.set_starting(true);
  environment_.reset();
  actor.type->construct(actor.root());
  if (observer_ != nullptr) observer_->prepare_stack();
  environment_.reset();
  if (actor.type->start != nullptr) actor.type->start(actor.root(), context);
  if (depth_ == 0) monitor_.set_starting(false);
  if (observer_ != nullptr) observer_->started();
}

/// Commits a step that has set `timers`. If there is an evidence recorder, `record(is_hashed)` must make it commit the
/// arena.
template <Path path>
inline void ActorHost::commit(ActorStep& step, Shard& shard, const auto& timers, const auto& record) {
  const bool has_used_allocator = step.arena.has_used_allocator();
  step.commit<path == Path::general>([&] {
    shard.memory.commit(step.arena, [&](bool is_hashed) {
      if (recorder_ == nullptr) return step.arena.commit();
      record(is_hashed);
    });
  });
  if (path == Path::general && observer_ != nullptr) [[unlikely]]
    observer_->settled(step.actor, TrapKind::none, timers);
  if (!has_used_allocator) return;
  compactor_->note_commit(step.arena, step.arena.old_header());
  metrics_.of(*step.actor.type).update(step.actor, step.arena.old_header(), step.arena.header());
}

inline void ActorHost::undo(ActorStep& step, TrapKind trap) {
  step.undo();
  if (!reports_undo_) return;

  if (!step.actor.type->hosted.empty()) hosted_.roll_back(step.actor, trap);
  if (observer_ != nullptr) observer_->settled(step.actor, trap, {});
}

/// Applies what an actor has published, scheduled or stopped. All steps of the delivery must have been committed.
inline void ActorHost::note_committed(const ActorStep& step, bool has_events, std::span<const StagedTimer> timers) {
  const ActorHeader& header = step.header();
  if (has_events && changes_.watches_events()) changes_.note({header.type, 0, header.key}, ChangeWatch::Change::event);
  if (changes_.watches_handlers()) changes_.note({header.type, 0, header.key}, ChangeWatch::Change::handler);
  if (header.stopped != 0) [[unlikely]] {
    note_stop(step.actor);
  } else if (!timers.empty()) {
    derived_.add_timers(step.actor, timers);
    if (recorder_ != nullptr) recorder_->record_timers(header);
  }
}

// The rare parts of a delivery.

/// Removes the timer, or moves it to its next deadline. A rollback of the handler undoes that.
[[gnu::noinline]] void ActorHost::fire_timer(const Delivery& timer) {
  next_firing_ns_ = timers_of(first_.actor).fire(timer.timer, timer.stamp_ns);
}

/// Follows the commit of a timer's handler, or of the retry of a stuck call.
[[gnu::noinline]] void ActorHost::finish_timer(const Delivery& timer) {
  if (timer.is_outcome() || was_timer_stuck_) derived_.stuck_handlers().erase(timer.target, timer.timer);
  if (!timer.is_outcome() && next_firing_ns_)
    derived_.timers().add({*next_firing_ns_, timer.target, timer.timer, first_.header().born});
}

[[gnu::noinline]] std::span<const std::byte> ActorHost::finish_after_jump() {
  const TrapKind trap = detail::pending_trap();
  Shard& shard = shard_of(delivery().target);
  close();
  if (depth_ != 0) note_failure(*frames_[depth_ - 1]);
  for (; depth_ != 0; --depth_) {
    const Frame& frame = *frames_[depth_ - 1];
    if (observer_ != nullptr) observer_->after(trap, {});
    if (recorder_ != nullptr) recorder_->record_output(frame.info, depth_, frame.delivery, frame.mark);
  }
  // The destructor of a half-changed object may crash. This invocation must then be the one that is skipped.
  HostedObjects::discard(first_.arena);
  for (const Participant* const each : participants_.all()) HostedObjects::discard(each->arena);
  first_.arena.make_current();
  roll_back(trap, shard);
  return end_delivery(delivery(), shard, trap);
}

[[gnu::noinline]] void ActorHost::roll_back(TrapKind trap, Shard& shard) {
  if (observer_ != nullptr) observer_->after(trap, stage_.staged());
  random_.end_transaction();
  undo(first_, trap);
  // The evidence must have the hash of each actor that it names. The next checkpoint records that of an open arena.
  if (recorder_ != nullptr) shard.memory.open(first_.arena.index(), first_.actor.type->first_block_bytes());
  if (stage_.has_invoked()) roll_back_participants(trap);
  remove_if_new(first_, shard);
}

/// Makes the last checks of a handler. If it passes them, its commit is certain.
[[gnu::noinline]] void ActorHost::prepare_commit(const Delivery& delivery) {
  if (detail::pending_trap() != TrapKind::none) return;
  if (context_.owes_answer_) detail::trap(TrapKind::bad_answer, "the handler of a call returned without answer()");
  if (stage_.has_stopped()) check_stop(first_.actor, delivery);
  if (delivery.is_runaway) check_runaway();
  if (first_.actor.type->has_tracked_fields) derived_.update_tracked_fields(first_.actor);
}

/// Fails an answered() or failed() of a runaway cascade if it has sent a message, which would be dropped. The call is
/// then stuck.
[[gnu::noinline]] void ActorHost::check_runaway() {
  bool has_sent = stage_.has_participant_sends();
  for (const EffectHeader& effect : Effects{stage_.staged()}) has_sent = has_sent || effect.kind == EffectKind::send;
  if (has_sent) detail::trap(TrapKind::message_flood, "cascade_bytes", genesis_.cascade_bytes);
}

/// Finishes a handler whose own actor has just committed.
[[gnu::noinline]] void ActorHost::finish_commit(const Delivery& delivery) {
  random_.end_transaction();
  if (stage_.has_invoked()) commit_participants(delivery);
  if (stage_.has_link_state_or_due_save()) [[unlikely]] {
    if (stage_.has_link_state()) derived_.update_link(first_.actor);
    if (stage_.has_due_save()) save_due_objects();
  }
  note_committed(first_, stage_.has_events(), stage_.timers());
}

[[gnu::noinline]] void ActorHost::save_due_objects() {
  static_cast<void>(hosted_.save(first_.actor, HostedObjects::Selection::due));
  for (const Participant* const each : participants())
    static_cast<void>(hosted_.save(each->actor, HostedObjects::Selection::due));
}

/// Discards a failed handler's replies and messages, and stages a failure report instead. The report goes to the actor
/// that made the call, or to the client if the message was not a call.
[[gnu::noinline]] void ActorHost::stage_failure(const Delivery& delivery, Shard& shard, TrapKind trap) {
  if (has_failed_to_load()) [[unlikely]] {  // The executor has halted, and this failure is not a result.
    detail::clear_trap();
    return stage_.begin();
  }
  const bool is_call = delivery.role == MessageRole::call;
  const bool is_refusal = trap == TrapKind::refused && (delivery.sender.type == 0 || is_call);
  if (is_refusal) {
    detail::clear_trap();
  } else {
    if (trap != TrapKind::refused) hosted_.fail_read(reader_.arena());
    const std::uint64_t request = !delivery.requester.is_none() ? delivery.request : 0;
    TrapReporter::Source source{delivery.target, delivery.message_type, delivery.cause_seq, request};
    if (delivery.is_outcome()) source.outcome_handler = delivery.failure == TrapKind::none ? "answered" : "failed";
    source.payload = delivery.is_outcome() ? delivery.call_request : delivery.payload;
    source.invocation = monitor_.current().id;
    source.principal = delivery.principal;
    source.sender = delivery.sender;
    source.has_client = !delivery.requester.is_none() || delivery.request == 0;
    // The first handler may have replaced the trap of an invoked one.
    const Frame* const frame = trap == frame_trap_ ? failed_frame_ : nullptr;
    if (frame == nullptr) {
      traps_.report(source, trap, context_.log_);
    } else {
      TrapReporter::Source invoked = source;
      invoked.actor = frame->delivery.target;
      invoked.message_type = frame->delivery.message_type;
      invoked.payload = frame->delivery.payload;
      invoked.transaction = &source;
      traps_.report(invoked, trap, context_.log_);
    }
  }
  if (failed_frame_ != nullptr && frame_trap_ == TrapKind::refused)
    metrics_.count_invoked_refusal(failed_frame_->delivery);
  failed_frame_ = nullptr;
  metrics_.count_failure(delivery, is_refusal);
  if (is_refusal && !is_call) {
    stage_.keep_only_refusal();
  } else {
    stage_trap_report(stage_, delivery, trap);
  }
  if (recorder_ != nullptr)
    recorder_->record_failure(monitor_.current(), delivery.target.string_key, trap, stage_.staged());
  if (delivery.is_outcome()) {
    store_stuck_call(delivery, shard, trap);
  } else if (delivery.is_timer()) {
    note_stuck_timer(delivery, shard, trap);
  } else if (delivery.is_upgrade()) {
    note_failed_upgrade(delivery.target, shard, trap);
  }
}

/// Schedules the next attempt of a timer whose handler has failed.
[[gnu::noinline]] void ActorHost::note_stuck_timer(const Delivery& timer, Shard& shard, TrapKind trap) {
  const bool has_crashed = monitor_.is_skipped(monitor_.current().id, timer);
  change_actor(shard, shard.memory.find(timer.target), [&](const Actor& actor) {
    ActorTimers timers = timers_of(actor);
    if (actor.header().stopping != 0) {  // The stop deletes the timer anyway.
      timers.cancel(timer.timer);
      return derived_.stuck_handlers().erase(timer.target, timer.timer);
    }

    timers.note_failure(timer.timer, timer.stamp_ns, trap, has_crashed);
    const TimerSlot& slot = *timers.find_slot(timer.timer);
    derived_.stuck_handlers().put(StuckHandler::of_timer(timer.target, slot));
    if (slot.deadline_ns != TimerSlot::never)
      derived_.timers().add({slot.deadline_ns, timer.target, timer.timer, actor.header().born});
  });
}

/// upgraded() reads only its own actor, which nothing else can change now. So it is not retried automatically.
[[gnu::noinline]] void ActorHost::note_failed_upgrade(const Address& address, Shard& shard, TrapKind trap) {
  change_actor(shard, shard.memory.find(address), [&](const Actor& actor) {
    actor.header().upgrade_trap = trap;
    derived_.update_upgrade(actor);
  });
}

/// Keeps the outcome of a call whose answered() or failed() handler has failed, and schedules a retry. A handler that
/// was skipped because it crashes the node is not retried automatically, nor is a call in doubt. Neither is an outcome
/// of a runaway cascade, because each retry could start another.
[[gnu::noinline]] void ActorHost::store_stuck_call(const Delivery& outcome, Shard& shard, TrapKind trap) {
  const std::uint32_t index = find_arena(shard, outcome.target);
  if (has_failed_to_load()) return;
  LOCKSTEP_ASSERT(index != ShardMemory::none, "an actor must exist until it has handled the results of all its calls");
  change_actor(shard, index, [&](const Actor& actor) {
    ActorCalls calls = calls_of(actor);
    const TimerId id = outcome.is_timer() ? outcome.timer : calls.store(outcome);
    const std::uint16_t attempts = calls.count_failure(id, trap);
    derived_.stuck_handlers().put(StuckHandler::of_call(outcome.target, id, *calls.find(id)));
    const bool is_retried = trap != TrapKind::skipped && trap != TrapKind::in_doubt && trap != TrapKind::message_flood;
    const std::int64_t deadline_ns = is_retried ? outcome.stamp_ns + retry_delay_ns(attempts) : TimerSlot::never;
    calls.retry_at(id, deadline_ns);
    stage_.add_timer({deadline_ns, static_cast<std::uint64_t>(id)});
    if (is_retried) derived_.timers().add({deadline_ns, outcome.target, id, actor.header().born});
  });
}

template std::span<const std::byte> ActorHost::deliver<Path::request>(const InvocationInfo&, const Delivery&, Shard&);
template std::span<const std::byte> ActorHost::deliver<Path::message>(const InvocationInfo&, const Delivery&, Shard&);
template std::span<const std::byte> ActorHost::deliver<Path::general>(const InvocationInfo&, const Delivery&, Shard&);

// The life cycle of an actor.

/// Appends the arena of a new actor to its shard. Call add_actor() next.
[[gnu::noinline]] TrapKind ActorHost::create(const Delivery& delivery, Shard& shard,
                                             const Application::Dispatch& dispatch) {
  const ActorType& type = *dispatch.type;
  if (delivery.is_outcome() || has_failed_to_load()) return TrapKind::no_actor;
  if (!type.keys.contains(delivery.target)) return TrapKind::invalid_key;
  if (!dispatch.handler->creates) return TrapKind::no_actor;
  if (Arena::initial_bytes(type.first_block_bytes()) > type.arena_bytes) {
    detail::note_trap(TrapKind::arena_exhausted, "arena_bytes", type.arena_bytes);
    return TrapKind::arena_exhausted;
  }
  const std::uint32_t index = shard.memory.create(delivery.target, type.arena_bytes, type.first_block_bytes());
  if (index == ShardMemory::none) {
    detail::note_trap(TrapKind::shard_full, "shard_memory_bytes", genesis_.shard_memory_bytes);
    return TrapKind::shard_full;
  }
  return TrapKind::none;
}

[[gnu::noinline]] void ActorHost::add_actor(const Actor& actor, const Address& address) {
  ::new (static_cast<void*>(&actor.header())) ActorHeader{.born = monitor_.current().id.batch};
  actor.header().set_address(address, actor.type->first_block_bytes());
  derived_.add_new(actor);
  metrics_.add(actor);
  ++actor_count_;
}

/// Undoes create() and add_actor(), if the step has created its actor.
inline void ActorHost::remove_if_new(const ActorStep& step, Shard& shard) {
  if (step.header().invocations != 0) return;
  LOCKSTEP_ASSERT(step.is_closed() && first_.is_closed(), "a shard must remove an arena only after all steps end");
  LOCKSTEP_ASSERT(step.arena.index() == shard.memory.arena_count() - 1, "new actors must be removed in reverse order");
  metrics_.remove(step.actor);
  derived_.remove_new(step.actor);
  shard.memory.remove(step.arena.index());
  --actor_count_;
}

void ActorHost::note_stop(const Actor& actor) {
  changes_.note(actor.address(), ChangeWatch::Change::event);
  changes_.note(actor.address(), ChangeWatch::Change::handler);
  metrics_.remove(actor);
  derived_.remove(actor);
  stopped_.push_back(actor.address());
  // A destructor runs inside the invocation, so that a crash in it can be skipped.
  if (!actor.type->hosted.empty()) shard_of(actor.address()).memory.live_objects().evict(actor.arena->index());
}

void ActorHost::remove_stopped() {
  if (stopped_.empty()) return;
  for (const Address& address : stopped_) {
    Shard& shard = shard_of(address);
    if (loader_ != nullptr) loader_->load_arena(shard.number, shard.memory.arena_count() - 1);  // It fills the gap.
    if (has_failed_to_load()) return;
    const std::uint32_t index = shard.memory.find(address);
    shard.memory.remove(index);
    derived_.upgrades().renumber(shard.number, shard.memory.arena_count(), index);
  }
  actor_count_ -= stopped_.size();
  stopped_.clear();
}

/// Calls change(actor) in a step that is never rolled back.
void ActorHost::change_actor(Shard& shard, std::uint32_t index, const auto& change) {
  LOCKSTEP_ASSERT(first_.is_closed(), "the executor must change an actor only between handlers");
  const ActorType& type = *application_.actor(shard.memory.short_owner_of(index).type);
  shard.memory.open(index, type.first_block_bytes());
  first_.attach(shard, index, type, type.first_block_bytes());
  const ArenaHeader before = first_.arena.header();
  {
    const FinalStep step(first_.arena, type.first_block_bytes());
    change(first_.actor);
  }
  compactor_->note_commit(first_.arena, before);
  metrics_.of(type).update(first_.actor, before, first_.arena.header());
}

// The rest of a transaction.

[[gnu::flatten]] const std::byte* ActorHost::invoke(const Address& target, std::uint32_t message_type,
                                                    std::span<const std::byte> request, std::uint32_t answer_type) {
  if (depth_ == Transaction::max_depth) [[unlikely]]
    detail::note_trap(TrapKind::misuse, "invoke() is nested too deeply", Transaction::max_depth);
  // The encoding of the request may also have trapped.
  if (detail::pending_trap() != TrapKind::none) [[unlikely]]
    return nullptr;
  Frame& frame = *frames_[depth_];
  const Delivery& cause = *frame.invoker->delivery_;
  Delivery& delivery = frame.delivery;
  assign_address(delivery.target, target);
  assign_address(delivery.sender, cause.target);
  delivery.message_type = message_type;
  delivery.payload = request;
  delivery.answer.type = answer_type;
  copy_cause(delivery, cause);
  Shard& shard = shard_of(target);
  ++services_.invocations[shard.number];
  ++invoked_handlers_;

  const Application::Dispatch& dispatch = application_.dispatch(target.type, message_type);
  if (dispatch.handles[0] == nullptr) [[unlikely]]
    return reject(frame, TrapKind::no_handler);
  const std::uint32_t index = find_arena(shard, target);
  if (index == ShardMemory::none) [[unlikely]]
    return invoke_new_actor(frame, shard, dispatch);
  const auto& header = frame_at<ActorHeader>(shard.memory.image(index).subspan(sizeof(ArenaHeader)));
  if (header.is_restricted()) [[unlikely]] {
    // An actor whose stop waits for its open calls may still invoke itself.
    if (header.stopped != 0 || (header.stopping != 0 && target != cause.target))
      return reject(frame, TrapKind::no_actor);
    if (header.upgrade_trap != TrapKind::none) return reject(frame, TrapKind::upgrade_failed);
    if (header.awaits_upgrade != 0) return invoke_waiting(frame, shard, index, dispatch);
  }
  frame.participant = participants_.find(shard, index);
  if (frame.participant != nullptr || &header == &first_.header()) [[unlikely]]
    return invoke_again(frame, shard, dispatch);
  add_participant(frame, shard, index, dispatch);
  return run_invoked<Visit::first>(frame, *frame.participant, shard, dispatch);
}

inline void ActorHost::add_participant(Frame& frame, Shard& shard, std::uint32_t index,
                                       const Application::Dispatch& dispatch) {
  frame.participant = &participants_.add(shard, index, dispatch);
  frame.participant->arena.observe_writes(observer_);
}

[[gnu::noinline]] const std::byte* ActorHost::invoke_new_actor(Frame& frame, Shard& shard,
                                                               const Application::Dispatch& dispatch) {
  if (const TrapKind trap = create(frame.delivery, shard, dispatch); trap != TrapKind::none) return reject(frame, trap);
  // The new arena may have moved the hashes of the others.
  shard_of(delivery().target).memory.reattach(first_.arena);
  has_created_ = true;
  add_participant(frame, shard, shard.memory.arena_count() - 1, dispatch);
  add_actor(frame.participant->actor, frame.delivery.target);
  return run_invoked<Visit::first>(frame, *frame.participant, shard, dispatch);
}

[[gnu::noinline]] const std::byte* ActorHost::invoke_again(Frame& frame, Shard& shard,
                                                           const Application::Dispatch& dispatch) {
  ActorStep& step = frame.participant != nullptr ? *frame.participant : first_;
  if (frame.invoker->arena_ == &step.arena) return run_invoked<Visit::self>(frame, step, shard, dispatch);
  if (step.has_returned()) return run_invoked<Visit::later>(frame, step, shard, dispatch);
  detail::note_trap(TrapKind::misuse,
                    "invoke() cannot enter an actor whose handler is running, unless it is the invoker");
  return reject(frame, TrapKind::misuse);
}

/// Runs an actor's upgraded(), and then the invoked handler. If the transaction fails, the actor keeps waiting.
[[gnu::noinline]] const std::byte* ActorHost::invoke_waiting(Frame& frame, Shard& shard, std::uint32_t index,
                                                             const Application::Dispatch& dispatch) {
  const Application::Dispatch& upgrade = application_.dispatch(dispatch.type->id, upgrade_message_type);
  if (upgrade.handles[0] == nullptr) return reject(frame, TrapKind::upgrade_failed);
  add_participant(frame, shard, index, dispatch);
  Participant& participant = *frame.participant;

  const Delivery invoked = frame.delivery;
  frame.delivery = upgrade_delivery(invoked.target, invoked.cause_seq, invoked.stamp_ns);
  frame.delivery.is_invoked = true;
  if (run_invoked<Visit::first>(frame, participant, shard, upgrade) == nullptr) return nullptr;
  participant.upgrade_send_bytes = participant.sends.size();
  has_participant_output_ = true;

  frame.delivery = invoked;
  ++services_.invocations[shard.number];
  ++invoked_handlers_;
  if (participant.header().is_restricted()) return reject(frame, TrapKind::no_actor);
  return run_invoked<Visit::later>(frame, participant, shard, dispatch);
}

/// Fails the transaction because the handler of `frame` cannot run. Returns null.
[[gnu::noinline]] const std::byte* ActorHost::reject(Frame& frame, TrapKind trap) {
  detail::note_trap(trap, "");
  frame.participant = nullptr;
  if (recorder_ != nullptr) identify_invoked(frame, shard_of(frame.delivery.target));
  note_failure(frame);
  environment_.reset_errno();
  return nullptr;
}

/// Sets errno to 0 before and after the handler, because lockstep's own use of it differs between nodes.
template <ActorHost::Visit visit>
const std::byte* ActorHost::run_invoked(Frame& frame, ActorStep& step, Shard& shard,
                                        const Application::Dispatch& dispatch) {
  metrics_.count_invocation(dispatch);
  if (observer_ != nullptr || recorder_ != nullptr) [[unlikely]]
    observe_invoked(frame, shard, step.actor, *dispatch.handler, visit == Visit::first);
  frame.mark = stage_.mark();
  if (visit != Visit::self) stage_.clear_notes();
  ++depth_;
  step.arena.make_current();
  frame.context.arena_ = &step.arena;
  // The invoker could catch an exception, so it must not get one.
  const TrapKind trap = traps_.guard([&] {
    call_handler<Path::general, visit>(step, frame.context, frame.delivery, dispatch);
    const bool must_check_stop =
        visit != Visit::self && stage_.has_stopped() && detail::pending_trap() == TrapKind::none;
    if (must_check_stop) [[unlikely]]
      check_stop(step.actor, frame.delivery);
  });
  if (observer_ != nullptr) [[unlikely]]
    observer_->after(trap, trap == TrapKind::none ? stage_.staged_since(frame.mark) : std::span<std::byte>());
  --depth_;
  frame.invoker->arena_->make_current();
  const std::byte* answer = scratch_.data();
  const bool has_nothing_to_keep =
      trap == TrapKind::none && frame.delivery.answer.type == 0 && stage_.has_at_most_a_reply_since(frame.mark);
  if (has_nothing_to_keep) {
    stage_.rewind(frame.mark);
  } else {
    answer = finish_invoked(frame, visit == Visit::self);
  }
  environment_.reset_errno();
  return answer;
}

/// Sets the `info` of a frame, and adds its request to the evidence.
inline void ActorHost::identify_invoked(Frame& frame, const Shard& shard) {
  const Delivery& delivery = frame.delivery;
  frame.info = {{monitor_.current().id.batch, shard.number, services_.invocations[shard.number]},
                delivery.target.key,
                delivery.cause_seq,
                delivery.target.type,
                delivery.message_type,
                InvocationKind::invoked};
  if (recorder_ != nullptr) recorder_->record_invoke(frame.info, depth_, delivery);
}

/// Tells the observer and the evidence recorder about a handler that is about to run.
[[gnu::noinline, gnu::flatten]] void ActorHost::observe_invoked(Frame& frame, const Shard& shard, const Actor& actor,
                                                                const Handler& handler, bool is_first) {
  identify_invoked(frame, shard);
  if (is_first) frame.participant->info = frame.info;
  if (observer_ != nullptr) observer_->before({actor, handler, frame.delivery, frame.info, is_first});
}

/// Returns the answer of an invoked handler that has ended, or null after a trap.
[[gnu::noinline]] const std::byte* ActorHost::finish_invoked(Frame& frame, bool is_self) {
  if (recorder_ != nullptr) recorder_->record_output(frame.info, depth_ + 1, frame.delivery, frame.mark);
  const std::byte* answer = nullptr;
  if (detail::pending_trap() == TrapKind::none)
    static_cast<void>(traps_.guard([&] { answer = take_output(frame, is_self); }));
  if (answer == nullptr) note_failure(frame);
  if (answer == nullptr || !is_self) stage_.restore_notes(frame.mark);
  return answer;
}

/// Removes the output of an invoked handler from the stage, and returns its answer. Its messages and timers go to its
/// Participant. If the invoker is the same actor, they stay in the stage, which keeps them in order.
inline const std::byte* ActorHost::take_output(const Frame& frame, bool is_self) {
  const std::uint32_t answer_type = frame.delivery.answer.type;
  const std::span<std::byte> effects = stage_.staged_since(frame.mark);
  const EffectHeader* answer = nullptr;
  std::uint32_t replies = 0;
  std::size_t kept_bytes = 0;
  for (std::size_t at = 0, bytes = 0; at != effects.size(); at += bytes) {
    const auto& effect = frame_at<EffectHeader>(effects.subspan(at));
    bytes = effect.size();
    if (effect.kind == EffectKind::reply) {
      ++replies;
      if (replies != 1 || answer_type == 0) continue;
      std::byte* const copy = allocate(bytes);
      std::memcpy(copy, &effects[at], bytes);
      answer = reinterpret_cast<const EffectHeader*>(copy);
    } else if (is_self) {
      std::memmove(&effects[kept_bytes], &effects[at], bytes);
      kept_bytes += bytes;
    } else {
      static_cast<void>(allocate(bytes));  // Counts the message against handler_effect_bytes.
      frame.participant->sends.insert(frame.participant->sends.end(), &effects[at], &effects[at] + bytes);
      stage_.note_participant_send();
      has_participant_output_ = true;
    }
  }
  stage_.drop_effects_since(frame.mark, kept_bytes, replies);
  const bool is_bad_answer = answer_type != 0 && (answer == nullptr || answer->message_type != answer_type);
  if (is_bad_answer)
    detail::trap(TrapKind::bad_answer, answer == nullptr ? "the invoked handler returned without answer()"
                                                         : "the answer's type differs from the type in invoke()");
  if (!is_self) {
    const std::span<const StagedTimer> timers = stage_.timers().subspan(frame.mark.timers);
    frame.participant->has_events |= stage_.has_events();
    for (const StagedTimer& timer : timers) frame.participant->timers.push_back(timer);
    has_participant_output_ |= stage_.has_events() || stage_.has_stopped() || !timers.empty();
    stage_.drop_timers_since(frame.mark);
  }
  if (answer == nullptr) return scratch_.data();
  return answer->body().data();
}

[[gnu::noinline]] void ActorHost::note_failure(const Frame& frame) {
  if (failed_frame_ != nullptr) return;
  failed_frame_ = &frame;
  frame_trap_ = detail::pending_trap();
}

inline void ActorHost::commit_participants(const Delivery& cause) {
  committed_ = participants_.all();
  for (Participant* const each : committed_) {
    if (has_created_) each->shard->memory.reattach(each->arena);
    if (each->shard->is_watched) has_participant_output_ = true;
    if (each->actor.type->has_tracked_fields) derived_.update_tracked_fields(each->actor);
    commit<Path::general>(*each, *each->shard, each->timers, [&](bool is_hashed) {
      // The undo log of the first actor may be in the recorder's memory.
      LOCKSTEP_ASSERT(first_.is_closed(), "the first actor of a transaction must commit first");
      recorder_->commit(*each, is_hashed);
    });
  }
  if (has_participant_output_) apply_participant_output(cause);
  end_transaction();
}

[[gnu::noinline]] void ActorHost::apply_participant_output(const Delivery& cause) {
  // Adding a timer can look at the timers of any actor.
  LOCKSTEP_ASSERT(std::ranges::all_of(participants_.all(), &ActorStep::is_closed),
                  "all actors of a transaction must commit before their output is applied");
  for (const Participant* const each : participants_.all()) {
    std::span<const std::byte> sends = each->sends;
    if (each->upgrade_send_bytes) [[unlikely]] {
      const Delivery upgrade = upgrade_delivery(each->actor.address(), cause.cause_seq, cause.stamp_ns);
      services_.router->route(sends.first(*each->upgrade_send_bytes), upgrade, *each->shard);
      sends = sends.subspan(*each->upgrade_send_bytes);
      derived_.update_upgrade(each->actor);
    }
    if (!sends.empty()) services_.router->route_for_participant(sends, each->actor.address(), *each->shard, cause);
    note_committed(*each, each->has_events, each->timers);
  }
  const bool may_reply_later = stage_.has_participant_sends() && stage_.staged().empty() && cause.sender.type == 0;
  if (may_reply_later) services_.router->delay_empty_reply();
}

void ActorHost::roll_back_participants(TrapKind trap) {
  LOCKSTEP_ASSERT(first_.is_closed() && depth_ == 0, "the first actor of a transaction must be undone first");
  for (Participant* const each : participants_.all()) undo(*each, trap);
  if (has_created_) {
    for (const Participant* const each : std::views::reverse(participants_.all())) remove_if_new(*each, *each->shard);
  }
  committed_ = {};
  has_participant_output_ = true;  // A trap can leave any field of a participant set.
  end_transaction();
}

inline void ActorHost::end_transaction() {
  participants_.clear(/*has_output=*/has_participant_output_ || has_created_);
  scratch_used_bytes_ = 0;
  has_created_ = has_participant_output_ = false;
}

/// An actor that has run in the transaction is read through its own step, which alone knows its newest blocks.
const std::byte* ActorHost::open(const Address& actor) {
  if (reader_.is_open() || read_step_ != nullptr)
    detail::trap(TrapKind::misuse, "the function passed to read() must not call read()");
  const detail::SavedErrno saved;
  Shard& shard = shard_of(actor);
  if (recorder_ != nullptr)
    recorder_->record_read({invocation().id.batch, shard.number, services_.invocations[shard.number] + 1}, depth_,
                           actor);
  const std::uint32_t index = find_arena(shard, actor);
  if (index == ShardMemory::none) {
    if (has_failed_to_load()) detail::trap(TrapKind::no_actor, "the actor cannot be loaded from the snapshot");
    return nullptr;
  }
  const auto& header = frame_at<ActorHeader>(shard.memory.image(index).subspan(sizeof(ArenaHeader)));
  if (header.stopped != 0) return nullptr;
  read_step_ = &header == &first_.header() ? &first_ : participants_.find(shard, index);
  if (read_step_ == nullptr) return reader_.open(shard.memory, index);
  read_step_->arena.make_current();
  return read_step_->actor.root();
}

void ActorHost::close() {
  const detail::SavedErrno saved;
  reader_.close();
  if (read_step_ == nullptr) return;
  // The reader may have used temporary containers or `mutable` members, after the actor's last handler.
  if (read_step_->has_returned()) read_step_->arena.finish_handler();
  read_step_ = nullptr;
  const Transaction& running = depth_ == 0 ? context_ : frames_[depth_ - 1]->context;
  running.arena_->make_current();
}

// Timers.

std::optional<Delivery> ActorHost::take_timer(const TimerIndex::Entry& entry, Shard& shard) {
  const std::uint32_t index = DerivedState::find_owner(entry, shard);
  if (index == ShardMemory::none) return std::nullopt;
  shard.memory.attach(first_.arena, index);
  const DueTimer due = *timers_of(first_.actor).find(entry.id);
  const Address address = first_.actor.address();
  timer_payload_.assign(due.payload.begin(), due.payload.end());
  if (due.message_type == call_slot_type) {
    const auto& call = frame_at<CallRecord>(timer_payload_);
    return Delivery{.target = address,
                    .message_type = call.request_type,
                    .payload = call.answer(),
                    .principal = call.principal,
                    .sender = call.callee(),
                    .timer = entry.id,
                    .role = MessageRole::retry,
                    .failure = call.failure,
                    .call_request = call.request()};
  }
  was_timer_stuck_ = timers_of(first_.actor).find_slot(entry.id)->is_stuck();
  if (TimerSlot::is_compaction(due.message_type, timer_payload_.size())) [[unlikely]] {
    change_actor(shard, index, [&](const Actor& actor) { timers_of(actor).cancel(entry.id); });
    compactor_->resume(address, frame_at<std::uint64_t>(timer_payload_));
    return std::nullopt;
  }
  return Delivery{.target = address,
                  .message_type = due.message_type,
                  .payload = timer_payload_,
                  .sender = address,
                  .timer = entry.id};
}

[[gnu::cold]] void ActorHost::postpone_compaction(const Address& address, std::uint64_t spare_bytes,
                                                  std::int64_t now_ns) {
  Shard& shard = shard_of(address);
  change_actor(shard, find_arena(shard, address), [&](const Actor& actor) {
    actor.arena->reserve_capacity(16 * std::uint64_t{actor.header().reserved_units});
    try {
      const TimerId id = timers_of(actor).set(now_ns, 0, TimerSlot::compaction_type, object_bytes(spare_bytes));
      actor.header().timers_created -= 1;  // The serial numbers of the application's timers have no gap.
      derived_.timers().add({now_ns, address, id, actor.header().born});
    } catch (const TrapError&) {
      detail::clear_trap();
    }
  });
}

// Access from outside a handler.

Actor* ActorHost::find(const Address& address) {
  ShardMemory& memory = shard_of(address).memory;
  const std::uint32_t index = find_arena(shard_of(address), address);
  if (index == ShardMemory::none) return nullptr;
  Actor& actor = monitor_.is_running() ? bystander_ : first_.actor;
  memory.attach(*actor.arena, index);
  actor.type = application_.actor(address.type);
  return actor.header().stopped == 0 ? &actor : nullptr;
}

void ActorHost::renew_streams(std::uint64_t batch) {
  const CurrentArena current = enter_thread();
  for (const ActorType& type : application_.actors())
    if (loader_ != nullptr && !type.streams.empty()) loader_->load_type(type.id);
  for (const std::uint32_t number : owned()) {
    for (std::uint32_t index = 0; index < shard(number).memory.arena_count(); ++index) {
      if (shard(number).memory.is_stored(index)) continue;
      if (application_.actor(shard(number).memory.short_owner_of(index).type)->streams.empty()) continue;
      change_actor(shard(number), index, [&](const Actor& actor) {
        if (actor.header().born == batch) return;
        actor.header().born = batch;
        derived_.schedule_timers(actor);  // Their entries name the old `born`.
      });
    }
  }
}

[[gnu::cold]] std::vector<Address> ActorHost::actors_with(HostedObjects::Selection selection) {
  if (!has_hosted_objects()) return {};
  for (const ActorType& type : application_.actors())
    if (loader_ != nullptr && !type.hosted.empty()) loader_->load_type(type.id);
  std::vector<Address> found;
  for (const std::uint32_t number : owned()) {
    const ShardMemory& memory = shard(number).memory;
    for (std::uint32_t index = 0; index < memory.arena_count(); ++index) {
      if (memory.is_stored(index)) continue;
      const std::byte* const root = memory.buffer_of(index).data() + sizeof(ArenaHeader) + sizeof(ActorHeader);
      if (has_selected_objects(*application_.actor(memory.short_owner_of(index).type), root, selection))
        found.push_back(memory.owner_of(index));
    }
  }
  std::ranges::sort(found);
  return found;
}

[[gnu::cold]] Result<void> ActorHost::save_objects(const Address& address, std::uint64_t batch,
                                                   HostedObjects::Selection selection) {
  const Actor* const actor = find(address);
  if (actor == nullptr || !has_selected_objects(*actor->type, actor->root(), selection)) return {};
  if (monitor_.skips_saves()) return fail(ErrorCode::incomplete, "the save was skipped after a crash");
  const CurrentArena current = enter_thread();
  const std::uint32_t number = shard_of(address).number;
  services_.invocations[number] += 1;
  // The crash handler takes this for a request, which a node may skip by itself.
  const Delivery request{.target = address};
  const Delivery* const latest = std::exchange(context_.delivery_, &request);
  monitor_.enter({.id = {batch, number, services_.invocations[number]},
                  .key = address.key,
                  .actor_type = address.type,
                  .kind = InvocationKind::save});
  Result<void> saved = hosted_.save(*actor, selection);
  monitor_.leave();
  context_.delivery_ = latest;
  // An incomplete save changes the results of queries.
  if (changes_.watches_handlers()) changes_.note({address.type, 0, address.key}, ChangeWatch::Change::handler);
  return saved;
}

void ActorHost::resolve(const Address& address, TimerId id, control::Resolution resolution, Shard& shard,
                        std::int64_t now_ns) {
  const std::uint32_t index = find_arena(shard, address);
  const std::optional<StuckHandler> stuck = derived_.stuck_handlers().find(address, id);
  if (!stuck) return;
  change_actor(shard, index, [&](const Actor& actor) {
    if (stuck->kind == StuckHandler::Kind::upgrade) return resolve_upgrade(actor, resolution);
    resolve_timer(actor, *stuck, resolution, now_ns);
  });
  if (first_.header().stopped != 0) note_stop(first_.actor);
}

/// Also takes a stuck call, which is stored as a timer.
void ActorHost::resolve_timer(const Actor& actor, const StuckHandler& stuck, control::Resolution resolution,
                              std::int64_t now_ns) {
  ActorTimers timers = timers_of(actor);
  ActorCalls calls = calls_of(actor);
  if (resolution == control::Resolution::discard) {
    timers.cancel(stuck.id);
    derived_.stuck_handlers().erase(stuck.actor, stuck.id);
    if (calls.has_any() || actor.header().stopping == 0) return;
    actor.header().stopping = 0;
    actor.header().stopped = has_held_events(actor) ? 0 : 1;
    return;
  }

  const bool is_call = stuck.kind == StuckHandler::Kind::call;
  if (is_call && resolution == control::Resolution::abandon) calls.abandon(stuck.id);
  if (is_call && resolution == control::Resolution::fail) calls.fail(stuck.id);
  if (timers.deadline_ns(stuck.id) <= now_ns) return;
  timers.retry(stuck.id, now_ns);
  derived_.timers().add({timers.deadline_ns(stuck.id), stuck.actor, stuck.id, actor.header().born});
}

void ActorHost::resolve_upgrade(const Actor& actor, control::Resolution resolution) {
  actor.header().upgrade_trap = TrapKind::none;
  if (resolution == control::Resolution::discard) actor.header().awaits_upgrade = 0;
  derived_.update_upgrade(actor);
}

/// Returns the address of the actor in a snapshot's image, if shard `number` can take it.
Result<Address> ActorHost::check_image(std::uint32_t number, const ShortAddress& expected,
                                       std::span<const std::byte> image) const {
  const ShardMemory& memory = shards_[number].memory;
  const ActorType* const type = application_.actor(expected.type);
  if (type == nullptr || lockstep::shard_of(expected, genesis_.shards) != number)
    return fail(ErrorCode::incompatible,
                fmt::format("snapshot arena {} of shard {} belongs to an actor of an unknown type or of another shard",
                            memory.arena_count(), number));
  const StringKey key = address_in(image).string_key;
  const Address address{expected.type, 0, expected.key, key};
  const auto reject = [&](const char* reason) {
    return fail(ErrorCode::corrupt, fmt::format("actor {} with key {} {}; the snapshot cannot be used", type->name,
                                                detail::PrintedKey(address).view(), reason));
  };
  if (memory.find(address) != ShardMemory::none) return reject("occurs twice");
  if (image.size() < sizeof(ArenaHeader) + type->first_block_bytes()) return reject("is truncated");
  const auto& header = frame_at<ActorHeader>(image.subspan(sizeof(ArenaHeader)));
  const std::uint64_t key_offset = key.empty() ? 0 : type->first_block_bytes() - sizeof key;
  const bool has_valid_key =
      key.empty() == type->keys.is_integer() && header.key_offset == key_offset &&
      (key.empty() ? header.type == address.type && header.key == address.key : header.address() == address);
  if (!has_valid_key || header.stopped != 0 || header.invocations == 0) return reject("has an invalid header");
  return address;
}

void ActorHost::add_restored(const Address& address) {
  const Actor& actor = *find(address);
  derived_.restore(actor);
  metrics_.add(actor);
  ++actor_count_;
}

Result<void> ActorHost::restore_actor(std::uint32_t number, const ShortAddress& expected, std::uint64_t image_bytes,
                                      GrowingBuffer buffer) {
  const Address address = LOCKSTEP_TRY(check_image(number, expected, buffer.bytes().first(image_bytes)));
  const std::uint64_t capacity_bytes = application_.actor(address.type)->arena_bytes;
  LOCKSTEP_TRY(shards_[number].memory.restore(address, capacity_bytes, image_bytes, std::move(buffer)));
  add_restored(address);
  return {};
}

[[gnu::cold]] Result<void> ActorHost::load_actor(std::uint32_t number, std::uint32_t index,
                                                 const ShortAddress& expected, std::uint64_t image_bytes,
                                                 GrowingBuffer buffer) {
  const std::span<const std::byte> image = buffer.bytes().first(image_bytes);
  const Address address = LOCKSTEP_TRY(check_image(number, expected, image));
  if (!Arena::is_image(image, application_.actor(address.type)->arena_bytes))
    return fail(ErrorCode::corrupt, "the arena of an actor has an invalid header; the snapshot cannot be used");
  shards_[number].memory.load(index, address, std::move(buffer));
  add_restored(address);
  return {};
}

}  // namespace lockstep
