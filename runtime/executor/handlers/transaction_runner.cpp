// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/handlers/transaction_runner.hpp"

#include <algorithm>
#include <cstring>
#include <ranges>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/saved_errno.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/diagnostics/evidence_recorder.hpp"
#include "runtime/executor/effect_router.hpp"

namespace lockstep {
namespace {

/// A faster assignment for integer keys.
void assign_address(Address& to, const Address& from) {
  to.type = from.type;
  to.key = from.key;
  if ((to.string_key.bytes[0] | from.string_key.bytes[0]) != 0) [[unlikely]]
    to.string_key = from.string_key;
}

}  // namespace

TransactionRunner::TransactionRunner(const Parts& parts, const Genesis& genesis)
    : HandlerRunner(genesis, parts.actors, parts.monitor, parts.hosted),
      application_(parts.actors.application()),
      first_(parts.first),
      first_context_(parts.first_context),
      participants_(genesis.handler_write_bytes),
      reader_(genesis.handler_write_bytes) {
  if (!application_.has_transactions()) return;

  while (frames_.size() < Transaction::max_depth) {
    Transaction* const invoker = frames_.empty() ? &first_context_ : &frames_.back()->context;
    frames_.emplace_back(new Frame{{application_, first_.arena, stage(), parts.random, *this}, invoker});
    frames_.back()->context.first_ = &first_context_;
  }
  scratch_memory_ = std::make_unique_for_overwrite<std::byte[]>(genesis.handler_effect_bytes);
  scratch_ = {scratch_memory_.get(), genesis.handler_effect_bytes};
}

void TransactionRunner::log_to(LogSink* sink) {
  for (const auto& frame : frames_) frame->context.log_ = sink;
}

// Invoking a handler.

[[gnu::flatten]] const std::byte* TransactionRunner::invoke(const Address& target, std::uint32_t message_type,
                                                            std::span<const std::byte> request,
                                                            std::uint32_t answer_type) {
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

  Shard& shard = actors().shard_of(target);
  ++invocations_[shard.number];
  ++invoked_handlers_;

  const Application::Dispatch& dispatch = application_.dispatch(target.type, message_type);
  if (dispatch.handles[0] == nullptr) [[unlikely]]
    return reject(frame, TrapKind::no_handler);
  const std::uint32_t index = actors().find_arena(shard, target);
  if (index == ShardMemory::none) [[unlikely]]
    return invoke_new_actor(frame, shard, dispatch);

  const auto& header = frame_at<ActorHeader>(shard.memory.image(index).subspan(sizeof(ArenaHeader)));
  if (header.is_restricted()) [[unlikely]] {
    // An actor whose stop waits for its open calls may still invoke itself.
    const bool has_stopped = header.stopped != 0 || (header.stopping != 0 && target != cause.target);
    if (has_stopped) return reject(frame, TrapKind::no_actor);
    if (header.upgrade_trap != TrapKind::none) return reject(frame, TrapKind::upgrade_failed);
    if (header.awaits_upgrade != 0) return invoke_waiting(frame, shard, index, dispatch);
  }

  frame.participant = participants_.find(shard, index);
  const bool has_step = frame.participant != nullptr || &header == &first_.header();
  if (has_step) [[unlikely]]
    return invoke_again(frame, shard, dispatch);
  frame.participant = &participants_.add(shard, index, dispatch);
  return run_invoked<Visit::first>(frame, *frame.participant, shard, dispatch);
}

[[gnu::noinline]] const std::byte* TransactionRunner::invoke_new_actor(Frame& frame, Shard& shard,
                                                                       const Application::Dispatch& dispatch) {
  if (const TrapKind trap = actors().create(frame.delivery, shard, dispatch); trap != TrapKind::none)
    return reject(frame, trap);

  // The new arena may have moved the hashes of the others.
  actors().shard_of(first_context_.delivery_->target).memory.reattach(first_.arena);
  has_created_ = true;
  frame.participant = &participants_.add(shard, shard.memory.arena_count() - 1, dispatch);
  actors().add_created(frame.participant->actor, frame.delivery.target);
  return run_invoked<Visit::first>(frame, *frame.participant, shard, dispatch);
}

[[gnu::noinline]] const std::byte* TransactionRunner::invoke_again(Frame& frame, Shard& shard,
                                                                   const Application::Dispatch& dispatch) {
  ActorStep& step = frame.participant != nullptr ? *frame.participant : first_;
  if (frame.invoker->arena_ == &step.arena) return run_invoked<Visit::self>(frame, step, shard, dispatch);
  if (step.has_returned()) return run_invoked<Visit::later>(frame, step, shard, dispatch);

  detail::note_trap(TrapKind::misuse,
                    "invoke() cannot enter an actor whose handler is running, unless it is the invoker");
  return reject(frame, TrapKind::misuse);
}

/// Runs an actor's upgraded(), and then the invoked handler. If the transaction fails, the actor keeps waiting.
[[gnu::noinline]] const std::byte* TransactionRunner::invoke_waiting(Frame& frame, Shard& shard, std::uint32_t index,
                                                                     const Application::Dispatch& dispatch) {
  const Application::Dispatch& upgrade = application_.dispatch(dispatch.type->id, upgrade_message_type);
  const Delivery invoked = frame.delivery;
  const Delivery upgraded = upgrade_delivery(invoked.target, invoked.cause_seq, invoked.stamp_ns);
  const bool is_suspended = monitor().is_skipped({.batch = monitor().current().id.batch}, upgraded);
  if (upgrade.handles[0] == nullptr || is_suspended) return reject(frame, TrapKind::upgrade_failed);

  frame.participant = &participants_.add(shard, index, dispatch);
  Participant& participant = *frame.participant;
  frame.delivery = upgraded;
  frame.delivery.is_invoked = true;
  if (run_invoked<Visit::first>(frame, participant, shard, upgrade) == nullptr) return nullptr;
  participant.upgrade_send_bytes = participant.sends.size();
  has_output_ = true;

  frame.delivery = invoked;
  ++invocations_[shard.number];
  ++invoked_handlers_;
  if (participant.header().is_restricted()) return reject(frame, TrapKind::no_actor);
  return run_invoked<Visit::later>(frame, participant, shard, dispatch);
}

/// Fails the transaction because the handler of `frame` cannot run. Returns null.
[[gnu::noinline]] const std::byte* TransactionRunner::reject(Frame& frame, TrapKind trap) {
  detail::note_trap(trap, "");
  frame.participant = nullptr;
  if (recorder() != nullptr) identify_invoked(frame, actors().shard_of(frame.delivery.target));
  note_failure(frame);
  environment().reset_errno();
  return nullptr;
}

/// Sets errno to 0 before and after the handler, because lockstep's own use of it differs between nodes.
template <Visit visit>
const std::byte* TransactionRunner::run_invoked(Frame& frame, ActorStep& step, Shard& shard,
                                                const Application::Dispatch& dispatch) {
  actors().metrics().count_invocation(dispatch);
  if (observer() != nullptr || recorder() != nullptr) [[unlikely]]
    observe_invoked(frame, shard, step.actor, *dispatch.handler, visit == Visit::first);

  frame.mark = stage().mark();
  if (visit != Visit::self) stage().clear_notes();
  ++depth_;
  step.arena.make_current();
  frame.context.arena_ = &step.arena;

  // The invoker could catch an exception, so it must not get one.
  const TrapKind trap = traps().guard([&] {
    ActorHeader& header = prepare<Path::general, visit>(step, frame.context, frame.delivery, dispatch);
    call<Path::general, visit>(step, header, frame.context, dispatch.handles[0], frame.delivery.payload.data());

    const bool must_check_stop =
        visit != Visit::self && stage().has_stopped() && detail::pending_trap() == TrapKind::none;
    if (must_check_stop) [[unlikely]]
      check_stop(step.actor, frame.delivery);
  });
  if (observer() != nullptr) [[unlikely]]
    observer()->after(trap, trap == TrapKind::none ? stage().staged_since(frame.mark) : std::span<std::byte>());

  --depth_;
  frame.invoker->arena_->make_current();

  const std::byte* answer = scratch_.data();
  const bool has_nothing_to_keep =
      trap == TrapKind::none && frame.delivery.answer.type == 0 && stage().has_at_most_a_reply_since(frame.mark);
  if (has_nothing_to_keep) {
    stage().rewind(frame.mark);
  } else {
    answer = finish_invoked(frame, visit == Visit::self);
  }
  environment().reset_errno();
  return answer;
}

/// Sets the `info` of a frame, and adds its request to the evidence.
inline void TransactionRunner::identify_invoked(Frame& frame, const Shard& shard) {
  const Delivery& delivery = frame.delivery;
  frame.info = {{monitor().current().id.batch, shard.number, invocations_[shard.number]},
                delivery.target.key,
                delivery.cause_seq,
                delivery.target.type,
                delivery.message_type,
                InvocationKind::invoked};
  if (recorder() != nullptr) recorder()->record_invoke(frame.info, depth_, delivery);
}

/// Tells the observer and the evidence recorder about a handler that is about to run.
[[gnu::noinline, gnu::flatten]] void TransactionRunner::observe_invoked(Frame& frame, const Shard& shard,
                                                                        const Actor& actor, const Handler& handler,
                                                                        bool is_first) {
  identify_invoked(frame, shard);
  if (is_first) frame.participant->info = frame.info;
  if (observer() != nullptr) observer()->before({actor, handler, frame.delivery, frame.info, is_first});
}

/// Returns the answer of an invoked handler that has ended, or null after a trap.
[[gnu::noinline]] const std::byte* TransactionRunner::finish_invoked(Frame& frame, bool is_self) {
  if (recorder() != nullptr) recorder()->record_output(frame.info, depth_ + 1, frame.delivery, frame.mark);

  const std::byte* answer = nullptr;
  if (detail::pending_trap() == TrapKind::none)
    static_cast<void>(traps().guard([&] { answer = take_output(frame, is_self); }));

  if (answer == nullptr) note_failure(frame);
  if (answer == nullptr || !is_self) stage().restore_notes(frame.mark);
  return answer;
}

/// Removes the output of an invoked handler from the stage, and returns its answer. Its messages and timers go to its
/// Participant. If the invoker is the same actor, they stay in the stage, which keeps them in order.
inline const std::byte* TransactionRunner::take_output(const Frame& frame, bool is_self) {
  const std::uint32_t answer_type = frame.delivery.answer.type;
  const std::span<std::byte> effects = stage().staged_since(frame.mark);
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
      stage().note_participant_send();
      has_output_ = true;
    }
  }
  stage().drop_effects_since(frame.mark, kept_bytes, replies);

  const bool is_bad_answer = answer_type != 0 && (answer == nullptr || answer->message_type != answer_type);
  if (is_bad_answer)
    detail::trap(TrapKind::bad_answer, answer == nullptr ? "the invoked handler returned without answer()"
                                                         : "the answer's type differs from the type in invoke()");

  if (!is_self) {
    const std::span<const StagedTimer> timers = stage().timers().subspan(frame.mark.timers);
    frame.participant->has_events |= stage().has_events();
    for (const StagedTimer& timer : timers) frame.participant->timers.push_back(timer);
    has_output_ |= stage().has_events() || stage().has_stopped() || !timers.empty();
    stage().drop_timers_since(frame.mark);
  }

  if (answer == nullptr) return scratch_.data();
  return answer->body().data();
}

[[gnu::noinline]] void TransactionRunner::note_failure(const Frame& frame) {
  if (failure_.delivery == nullptr) failure_ = {&frame.delivery, detail::pending_trap()};
}

// The end of a transaction.

void TransactionRunner::commit_invoked(const Delivery& cause) {
  committed_ = participants_.all();
  for (Participant* const each : committed_) {
    if (has_created_) each->shard->memory.reattach(each->arena);
    if (each->shard->is_watched) has_output_ = true;
    if (each->actor.type->has_tracked_fields) actors().derived().update_tracked_fields(each->actor);

    commit<Path::general>(*each, *each->shard, each->timers, [&](bool is_hashed) {
      // The undo log of the first actor may be in the recorder's memory.
      LOCKSTEP_ASSERT(first_.is_closed(), "the first actor of a transaction must commit first");
      recorder()->commit(*each, is_hashed);
    });
  }

  if (has_output_) apply_output(cause);
  end();
}

[[gnu::noinline]] void TransactionRunner::apply_output(const Delivery& cause) {
  // Adding a timer can look at the timers of any actor.
  LOCKSTEP_ASSERT(std::ranges::all_of(participants_.all(), &ActorStep::is_closed),
                  "all actors of a transaction must commit before their output is applied");

  for (const Participant* const each : participants_.all()) {
    std::span<const std::byte> sends = each->sends;
    if (each->upgrade_send_bytes) [[unlikely]] {
      const Delivery upgrade = upgrade_delivery(each->actor.address(), cause.cause_seq, cause.stamp_ns);
      router_->route(sends.first(*each->upgrade_send_bytes), upgrade, *each->shard);
      sends = sends.subspan(*each->upgrade_send_bytes);
      actors().derived().update_upgrade(each->actor);
    }

    if (!sends.empty()) router_->route_for_participant(sends, each->actor.address(), *each->shard, cause);
    note_committed(*each, each->has_events, each->timers);
  }

  const bool may_reply_later = stage().has_participant_sends() && stage().staged().empty() && cause.sender.type == 0;
  if (may_reply_later) router_->delay_empty_reply();
}

[[gnu::noinline]] void TransactionRunner::unwind(TrapKind trap) {
  close();
  if (depth_ != 0) note_failure(*frames_[depth_ - 1]);

  for (; depth_ != 0; --depth_) {
    const Frame& frame = *frames_[depth_ - 1];
    if (observer() != nullptr) observer()->after(trap, {});
    if (recorder() != nullptr) recorder()->record_output(frame.info, depth_, frame.delivery, frame.mark);
  }
}

void TransactionRunner::undo_invoked(TrapKind trap) {
  LOCKSTEP_ASSERT(first_.is_closed() && depth_ == 0, "the first actor of a transaction must be undone first");
  for (Participant* const each : participants_.all()) undo(*each, trap);
  if (has_created_) {
    for (const Participant* const each : std::views::reverse(participants_.all()))
      actors().remove_if_new(*each, *each->shard);
  }

  committed_ = {};
  has_output_ = true;  // A trap can leave any field of a participant set.
  end();
}

inline void TransactionRunner::end() {
  participants_.clear(/*has_output=*/has_output_ || has_created_);
  scratch_used_bytes_ = 0;
  has_created_ = false;
  has_output_ = false;
}

// Reading other actors.

/// An actor that has run in the transaction is read through its own step, which alone knows its newest blocks.
const std::byte* TransactionRunner::open(const Address& actor) {
  if (reader_.is_open() || read_step_ != nullptr)
    detail::trap(TrapKind::misuse, "the function passed to read() must not call read()");

  const detail::SavedErrno saved;
  Shard& shard = actors().shard_of(actor);
  if (recorder() != nullptr)
    recorder()->record_read({monitor().current().id.batch, shard.number, invocations_[shard.number] + 1}, depth_,
                            actor);

  const std::uint32_t index = actors().find_arena(shard, actor);
  if (index == ShardMemory::none) {
    if (actors().has_failed_to_load()) detail::trap(TrapKind::no_actor, "the actor cannot be loaded from the snapshot");
    return nullptr;
  }
  const auto& header = frame_at<ActorHeader>(shard.memory.image(index).subspan(sizeof(ArenaHeader)));
  if (header.stopped != 0) return nullptr;

  read_step_ = &header == &first_.header() ? &first_ : participants_.find(shard, index);
  if (read_step_ == nullptr) return reader_.open(shard.memory, index);
  read_step_->arena.make_current();
  return read_step_->actor.root();
}

void TransactionRunner::close() {
  const detail::SavedErrno saved;
  reader_.close();
  if (read_step_ == nullptr) return;

  // The reader may have used temporary containers or `mutable` members, after the actor's last handler.
  if (read_step_->has_returned()) read_step_->arena.finish_handler();
  read_step_ = nullptr;
  const Transaction& running = depth_ == 0 ? first_context_ : frames_[depth_ - 1]->context;
  running.arena_->make_current();
}

}  // namespace lockstep
