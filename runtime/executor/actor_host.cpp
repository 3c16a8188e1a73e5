// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/actor_host.hpp"

#include <memory>
#include <utility>

#include "actors/src/messages/calls.hpp"
#include "lockstep/context.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/executor/diagnostics/evidence_recorder.hpp"
#include "runtime/executor/effect_router.hpp"
#include "runtime/executor/maintenance/compactor.hpp"

namespace lockstep {
namespace {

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

ActorHost::ActorHost(const Application& application, const Genesis& genesis, std::uint32_t index,
                     const Placement& placement, InvocationMonitor::Options monitor)
    : application_(application),
      cascade_bytes_(genesis.cascade_bytes),
      first_(genesis.handler_write_bytes, /*is_preallocated=*/true),
      monitor_(application, std::move(monitor), &context_.delivery_),
      actors_(application, genesis, index, placement, first_, monitor_,
              std::make_unique<Compactor>(*this, genesis.shards)),
      handlers_({actors_, monitor_, hosted_, random_, first_, context_}, genesis),
      context_(application, first_.arena, stage(), random_, handlers_),
      random_(genesis, context_.delivery_, monitor_.current(), stage()) {
  LOCKSTEP_ASSERT(!application.has_transactions() || placement.executors() == 1,
                  "an application with transactions must run on one executor");
}

void ActorHost::connect(const Services& services) {
  services_ = services;
  actors_.derived().connect(*services.sessions);
  handlers_.connect(*services.router, services.invocations);
}

void ActorHost::log_to(LogSink* sink) {
  context_.log_ = sink;
  handlers_.log_to(sink);
}

void ActorHost::record_to(EvidenceRecorder* evidence) {
  handlers_.set_recorder(evidence);
  services_.sessions->record_to(evidence);
}

// A handler that succeeds.

template <Path path>
std::span<const std::byte> ActorHost::deliver(const InvocationInfo& info, const Delivery& delivery, Shard& shard) {
  stage().begin();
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
    // The actor exists only until it has handled the outcomes of its calls.
    if (!delivery.is_outcome() && !delivery.is_upgrade()) return TrapKind::no_actor;
    stage().note_stop();
  }

  if (header.awaits_upgrade == 0 || delivery.is_upgrade()) return TrapKind::none;
  return TrapKind::upgrade_failed;
}

/// Finds or creates the actor, runs its handler, and then commits or rolls back.
template <Path path>
inline TrapKind ActorHost::run(const Delivery& delivery, Shard& shard) {
  const Application::Dispatch& dispatch = application_.dispatch(delivery.target.type, delivery.message_type);
  const bool is_outcome = path != Path::request && delivery.is_outcome();
  if (dispatch.handles[is_outcome ? 1 : 0] == nullptr) return TrapKind::no_handler;

  // The outcome of a call still runs, so that the caller can undo its part.
  const bool is_runaway = path == Path::general && delivery.is_runaway;
  if (is_runaway && !is_outcome) {
    detail::note_trap(TrapKind::message_flood, "cascade_bytes", cascade_bytes_);
    return TrapKind::message_flood;
  }

  // An executor with stored actors takes the general path.
  std::uint32_t index =
      path == Path::general ? actors_.find_arena(shard, delivery.target) : shard.memory.find(delivery.target);
  if (index == ShardMemory::none) [[unlikely]] {
    if (const TrapKind trap = actors_.create(delivery, shard, dispatch); trap != TrapKind::none) return trap;
    index = shard.memory.arena_count() - 1;
    shard.memory.attach(first_.arena, index);
    first_.actor.type = dispatch.type;
    actors_.add_created(first_.actor, delivery.target);
  }

  first_.attach(shard, index, *dispatch.type, dispatch.first_block_bytes);
  if (first_.header().is_restricted()) [[unlikely]] {
    if (const TrapKind trap = admit_to_restricted(delivery); trap != TrapKind::none) return trap;
  }

  const bool is_observed = path == Path::general && invocation_observer() != nullptr;
  if (is_observed) {
    const Handler& handler = is_outcome ? dispatch.type->find_call(delivery.message_type)->outcome : *dispatch.handler;
    invocation_observer()->before({first_.actor, handler, delivery, monitor_.current()});
  }

  const TrapKind trap = traps().guard([&] {
    const TrapLanding landing(landing_);
    call_handler<path>(delivery, dispatch);

    const bool needs_checks =
        stage().has_stop_or_tracked_fields() || (path != Path::request && context_.owes_answer_) || is_runaway;
    if (needs_checks) [[unlikely]]
      prepare_commit(delivery);
  });
  if (trap != TrapKind::none) [[unlikely]] {
    roll_back(trap, shard);
    return trap;
  }

  if (is_observed) invocation_observer()->after(TrapKind::none, stage().staged());
  actors_.metrics().count_invocation(dispatch, path != Path::request && delivery.is_outcome());
  handlers_.commit<path>(first_, shard, stage().timers(), [this](bool is_hashed) {
    recorder()->commit(monitor_.current(), first_.arena, stage(), is_hashed);
  });

  if (path == Path::general && delivery.is_timer()) timers_.finish(first_.actor, delivery);
  if (path == Path::general && delivery.is_upgrade()) actors_.derived().update_upgrade(first_.actor);
  const bool has_more_to_apply = stage().has_notes() || !stage().timers().empty() || shard.is_watched;
  if (has_more_to_apply) [[unlikely]]
    finish_commit(delivery);
  return TrapKind::none;
}

/// A call or a timer ends inside the handler's step, so that a rollback brings it back.
template <Path path>
inline void ActorHost::call_handler(const Delivery& delivery, const Application::Dispatch& dispatch) {
  ActorHeader& header = handlers_.prepare<path, Visit::delivered>(first_, context_, delivery, dispatch);

  const bool is_timer = path == Path::general && delivery.is_timer();
  const std::byte* message = delivery.payload.data();
  auto handle = dispatch.handles[0];
  if (path != Path::request && delivery.is_outcome()) {
    handle = dispatch.handles[1];
    message = reinterpret_cast<const std::byte*>(&delivery);

    ActorCalls calls(first_.arena, header);
    if (is_timer) {
      calls.remove(delivery.timer);
    } else {
      calls.close(delivery);
    }
    calls.release_room();
  } else if (is_timer) {
    timers_.fire(first_.actor, delivery);
  }

  handlers_.call<path, Visit::delivered>(first_, header, context_, handle, message);
}

inline std::span<const std::byte> ActorHost::end_delivery(const Delivery& delivery, Shard& shard, TrapKind trap) {
  monitor_.leave();
  if (trap != TrapKind::none) [[unlikely]]
    stage_failure(delivery, shard, trap);
  return stage().staged();
}

/// Makes the last checks of a handler. If it passes them, its commit is certain.
[[gnu::noinline]] void ActorHost::prepare_commit(const Delivery& delivery) {
  if (detail::pending_trap() != TrapKind::none) return;

  if (context_.owes_answer_) detail::trap(TrapKind::bad_answer, "the handler of a call returned without answer()");
  if (stage().has_stopped()) HandlerRunner::check_stop(first_.actor, delivery);
  if (delivery.is_runaway) check_runaway();
  if (first_.actor.type->has_tracked_fields) actors_.derived().update_tracked_fields(first_.actor);
}

/// Fails an answered() or failed() of a runaway cascade if it has sent a message, which would be dropped. The call is
/// then stuck.
[[gnu::noinline]] void ActorHost::check_runaway() {
  bool has_sent = stage().has_participant_sends();
  for (const EffectHeader& effect : Effects{stage().staged()}) has_sent = has_sent || effect.kind == EffectKind::send;
  if (has_sent) detail::trap(TrapKind::message_flood, "cascade_bytes", cascade_bytes_);
}

/// Finishes a handler whose own actor has just committed.
[[gnu::noinline, gnu::flatten]] void ActorHost::finish_commit(const Delivery& delivery) {
  random_.end_transaction();
  if (stage().has_invoked()) handlers_.commit_invoked(delivery);

  if (stage().has_link_state_or_due_save()) [[unlikely]] {
    if (stage().has_link_state()) actors_.derived().update_link(first_.actor);
    if (stage().has_due_save()) save_due_objects();
  }
  handlers_.note_committed(first_, stage().has_events(), stage().timers());
}

[[gnu::noinline]] void ActorHost::save_due_objects() {
  static_cast<void>(hosted_.save(first_.actor, HostedObjects::Selection::due));
  for (const Participant* const each : handlers_.participants())
    static_cast<void>(hosted_.save(each->actor, HostedObjects::Selection::due));
}

// A handler that fails.

[[gnu::noinline]] std::span<const std::byte> ActorHost::finish_after_jump() {
  const TrapKind trap = detail::pending_trap();
  Shard& shard = actors_.shard_of(delivery().target);
  handlers_.unwind(trap);

  // The destructor of a half-changed object may crash. This invocation must then be the one that is skipped.
  HostedObjects::discard(first_.arena);
  for (const Participant* const each : handlers_.running_participants()) HostedObjects::discard(each->arena);

  first_.arena.make_current();
  roll_back(trap, shard);
  return end_delivery(delivery(), shard, trap);
}

[[gnu::noinline]] void ActorHost::roll_back(TrapKind trap, Shard& shard) {
  if (invocation_observer() != nullptr) invocation_observer()->after(trap, stage().staged());
  random_.end_transaction();
  handlers_.undo(first_, trap);

  // The evidence must have the hash of each actor that it names. The next checkpoint records that of an open arena.
  if (recorder() != nullptr) shard.memory.open(first_.arena.index(), first_.actor.type->first_block_bytes());

  if (stage().has_invoked()) handlers_.undo_invoked(trap);
  actors_.remove_if_new(first_, shard);
}

/// Discards a failed handler's replies and messages, and stages a failure report instead. The report goes to the actor
/// that made the call, or to the client if the message was not a call.
[[gnu::noinline]] void ActorHost::stage_failure(const Delivery& delivery, Shard& shard, TrapKind trap) {
  const TransactionRunner::Failure invoked = handlers_.take_failure();
  if (actors_.has_failed_to_load()) [[unlikely]] {  // The executor has halted, and this failure is not a result.
    detail::clear_trap();
    return stage().begin();
  }

  // A refusal is a normal result only if a client or a caller gets it.
  const bool is_call = delivery.role == MessageRole::call;
  const bool is_refusal = trap == TrapKind::refused && (delivery.sender.type == 0 || is_call);
  if (is_refusal) {
    detail::clear_trap();
  } else {
    report_trap(delivery, trap, invoked);
  }
  if (invoked.trap == TrapKind::refused) actors_.metrics().count_invoked_refusal(*invoked.delivery);
  actors_.metrics().count_failure(delivery, is_refusal);

  if (is_refusal && !is_call) {
    stage().keep_only_refusal();
  } else {
    stage_trap_report(stage(), delivery, trap);
  }
  if (recorder() != nullptr)
    recorder()->record_failure(monitor_.current(), delivery.target.string_key, trap, stage().staged());

  const bool has_crashed = trap == TrapKind::skipped && monitor_.has_crashed(monitor_.current().id, delivery);
  if (delivery.is_outcome()) {
    retries_.note_failed_outcome(delivery, shard, trap, has_crashed);
  } else if (delivery.is_timer()) {
    retries_.note_failed_timer(delivery, shard, trap, has_crashed);
  } else if (delivery.is_upgrade()) {
    retries_.note_failed_upgrade(delivery.target, shard, trap);
  } else if (is_lost(delivery, trap)) {
    lost_messages_.add(delivery, trap, monitor_.current().id);
  }
}

/// Logs and counts a trap, in the name of the handler in which it began.
[[gnu::noinline]] void ActorHost::report_trap(const Delivery& delivery, TrapKind trap,
                                              const TransactionRunner::Failure& invoked) {
  if (trap != TrapKind::refused) hosted_.fail_read(handlers_.read_arena());

  const std::uint64_t request = !delivery.requester.is_none() ? delivery.request : 0;
  TrapReporter::Source source{delivery.target, delivery.message_type, delivery.cause_seq, request};
  if (delivery.is_outcome()) source.outcome_handler = delivery.failure == TrapKind::none ? "answered" : "failed";
  source.payload = delivery.is_outcome() ? delivery.call_request : delivery.payload;
  source.invocation = monitor_.current().id;
  source.principal = delivery.principal;
  source.sender = delivery.sender;
  source.has_client = !delivery.requester.is_none() || delivery.request == 0;

  // The first handler may have replaced the trap of an invoked one.
  if (trap != invoked.trap) return traps().report(source, trap, context_.log_);

  TrapReporter::Source inner = source;
  inner.actor = invoked.delivery->target;
  inner.message_type = invoked.delivery->message_type;
  inner.payload = invoked.delivery->payload;
  inner.transaction = &source;
  traps().report(inner, trap, context_.log_);
}

// An invocation without a message.

[[gnu::cold]] Result<void> ActorHost::save_objects(const Address& address, std::uint64_t batch,
                                                   HostedObjects::Selection selection) {
  const Actor* const actor = actors_.find(address);
  if (actor == nullptr || !HostedObjects::selects_any(selection, *actor->type, actor->root())) return {};
  if (monitor_.skips_saves()) return fail(ErrorCode::incomplete, "the save was skipped after a crash");

  const CurrentArena current = enter_thread();
  const std::uint32_t number = actors_.shard_of(address).number;
  services_.invocations[number] += 1;

  // The record of a crash identifies an invocation by its delivery.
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
  ChangeWatch& changes = actors_.changes();
  if (changes.watches_handlers()) changes.note({address.type, 0, address.key}, ChangeWatch::Change::handler);
  return saved;
}

template std::span<const std::byte> ActorHost::deliver<Path::request>(const InvocationInfo&, const Delivery&, Shard&);
template std::span<const std::byte> ActorHost::deliver<Path::message>(const InvocationInfo&, const Delivery&, Shard&);
template std::span<const std::byte> ActorHost::deliver<Path::general>(const InvocationInfo&, const Delivery&, Shard&);

}  // namespace lockstep
