// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/handlers/handler_runner.hpp"

#include "actors/src/messages/calls.hpp"
#include "runtime/executor/diagnostics/evidence_recorder.hpp"
#include "runtime/executor/hosted/hosted_objects.hpp"

namespace lockstep {

Delivery upgrade_delivery(const Address& actor, std::uint64_t cause_seq, std::int64_t stamp_ns) {
  return {.target = actor,
          .message_type = upgrade_message_type,
          .cause_seq = cause_seq,
          .stamp_ns = stamp_ns,
          .request = address_hash(actor) | 1U,
          .sender = actor};
}

/// Runs the constructor and start() of a new actor.
[[gnu::noinline]] void HandlerRunner::start_actor(const Actor& actor, Transaction& context, bool is_delivered) {
  if (is_delivered) monitor_.set_starting(true);
  environment_.reset();
  actor.type->construct(actor.root());

  if (observer_ != nullptr) observer_->prepare_stack();
  environment_.reset();
  if (actor.type->start != nullptr) actor.type->start(actor.root(), context);

  if (is_delivered) monitor_.set_starting(false);
  if (observer_ != nullptr) observer_->started();
}

bool HandlerRunner::has_held_events(const Actor& actor) {
  return std::ranges::any_of(actor.type->streams, [&](const StreamType& stream) {
    return stream.is_held && stream.log_in(actor.root()).size() != 0;
  });
}

/// If the outcomes of two calls both had to wait for the other, neither could commit. An outcome therefore postpones
/// the stop instead of trapping. So does upgraded(), which runs before any outcome.
[[gnu::noinline]] void HandlerRunner::check_stop(const Actor& actor, const Delivery& delivery) {
  const bool has_calls = ActorCalls(*actor.arena, actor.header()).has_any();
  const bool may_postpone = delivery.is_outcome() || delivery.is_upgrade();
  if (has_calls && !may_postpone)
    detail::trap(TrapKind::open_calls, "stop() must wait for the last answered() or failed()");
  if (has_held_events(actor)) detail::trap(TrapKind::held_events, "stop() requires that each HeldStream is empty");

  actor.header().stopping = has_calls ? 1 : 0;
  actor.header().stopped = has_calls ? 0 : 1;
}

void HandlerRunner::note_committed(const ActorStep& step, bool has_events, std::span<const StagedTimer> timers) {
  const ActorHeader& header = step.header();
  ChangeWatch& changes = actors_.changes();
  if (has_events && changes.watches_events()) changes.note({header.type, 0, header.key}, ChangeWatch::Change::event);
  if (changes.watches_handlers()) changes.note({header.type, 0, header.key}, ChangeWatch::Change::handler);

  if (header.stopped != 0) [[unlikely]] {
    actors_.note_stop(step.actor);
  } else if (!timers.empty()) {
    actors_.derived().add_timers(step.actor, timers);
    if (recorder_ != nullptr) recorder_->record_timers(header);
  }
}

void HandlerRunner::report_undo(const ActorStep& step, TrapKind trap) {
  if (!step.actor.type->hosted.empty()) hosted_.roll_back(step.actor, trap);
  if (observer_ != nullptr) observer_->settled(step.actor, trap, {});
}

}  // namespace lockstep
