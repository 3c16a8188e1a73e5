// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/handlers/handler_retries.hpp"

#include <optional>

#include "actors/src/messages/calls.hpp"
#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/timers.hpp"
#include "runtime/executor/handlers/handler_runner.hpp"

namespace lockstep {

void HandlerRetries::note_failed_timer(const Delivery& timer, Shard& shard, TrapKind trap, bool has_crashed) {
  actors_.change(shard, shard.memory.find(timer.target), [&](const Actor& actor) {
    ActorTimers timers(*actor.arena, actor.header());
    if (actor.header().stopping != 0) {  // The stop deletes the timer anyway.
      timers.cancel(timer.timer);
      return actors_.derived().stuck_handlers().erase(timer.target, timer.timer);
    }

    timers.note_failure(timer.timer, timer.stamp_ns, trap, has_crashed);
    const TimerSlot& slot = *timers.find_slot(timer.timer);
    actors_.derived().stuck_handlers().put(StuckHandler::of_timer(timer.target, slot));
    if (slot.deadline_ns != TimerSlot::never)
      actors_.derived().timers().add({slot.deadline_ns, timer.target, timer.timer, actor.header().born});
  });
}

/// upgraded() reads only its own actor, which nothing else can change now. So it is not retried automatically.
void HandlerRetries::note_failed_upgrade(const Address& address, Shard& shard, TrapKind trap) {
  actors_.change(shard, shard.memory.find(address), [&](const Actor& actor) {
    actor.header().upgrade_trap = trap;
    actors_.derived().update_upgrade(actor);
  });
}

/// A handler that was skipped because it crashes the node is not retried automatically, nor is a call in doubt. Neither
/// is an outcome of a runaway cascade, because each retry could start another.
void HandlerRetries::note_failed_outcome(const Delivery& outcome, Shard& shard, TrapKind trap, bool has_crashed) {
  const std::uint32_t index = actors_.find_arena(shard, outcome.target);
  if (actors_.has_failed_to_load()) return;
  LOCKSTEP_ASSERT(index != ShardMemory::none, "an actor must exist until it has handled the results of all its calls");

  actors_.change(shard, index, [&](const Actor& actor) {
    ActorCalls calls(*actor.arena, actor.header());
    const TimerId id = outcome.is_timer() ? outcome.timer : calls.store(outcome);
    const std::uint16_t attempts = calls.count_failure(id, trap);
    actors_.derived().stuck_handlers().put(StuckHandler::of_call(outcome.target, id, *calls.find(id)));

    const bool is_retried = !has_crashed && trap != TrapKind::in_doubt && trap != TrapKind::message_flood;
    const std::int64_t deadline_ns = is_retried ? outcome.stamp_ns + retry_delay_ns(attempts) : TimerSlot::never;
    calls.retry_at(id, deadline_ns);
    stage_.add_timer({deadline_ns, static_cast<std::uint64_t>(id)});
    if (is_retried) actors_.derived().timers().add({deadline_ns, outcome.target, id, actor.header().born});
  });
}

void HandlerRetries::resolve(const Address& address, TimerId id, control::Resolution resolution, Shard& shard,
                             std::int64_t now_ns) {
  const std::uint32_t index = actors_.find_arena(shard, address);
  const std::optional<StuckHandler> stuck = actors_.derived().stuck_handlers().find(address, id);
  if (!stuck) return;

  const Actor& changed = actors_.change(shard, index, [&](const Actor& actor) {
    if (stuck->kind == StuckHandler::Kind::upgrade) return resolve_upgrade(actor, resolution);
    resolve_timer(actor, *stuck, resolution, now_ns);
  });
  if (changed.header().stopped != 0) actors_.note_stop(changed);
}

/// Also takes a stuck call, which is stored as a timer.
void HandlerRetries::resolve_timer(const Actor& actor, const StuckHandler& stuck, control::Resolution resolution,
                                   std::int64_t now_ns) {
  ActorTimers timers(*actor.arena, actor.header());
  ActorCalls calls(*actor.arena, actor.header());
  if (resolution == control::Resolution::discard) {
    timers.cancel(stuck.id);
    actors_.derived().stuck_handlers().erase(stuck.actor, stuck.id);

    // A stop may have waited only for this call.
    if (calls.has_any() || actor.header().stopping == 0) return;
    actor.header().stopping = 0;
    actor.header().stopped = HandlerRunner::has_held_events(actor) ? 0 : 1;
    return;
  }

  const bool is_call = stuck.kind == StuckHandler::Kind::call;
  if (is_call && resolution == control::Resolution::abandon) calls.abandon(stuck.id);
  if (is_call && resolution == control::Resolution::fail) calls.fail(stuck.id);

  if (timers.deadline_ns(stuck.id) <= now_ns) return;
  timers.retry(stuck.id, now_ns);
  actors_.derived().timers().add({timers.deadline_ns(stuck.id), stuck.actor, stuck.id, actor.header().born});
}

void HandlerRetries::resolve_upgrade(const Actor& actor, control::Resolution resolution) {
  actor.header().upgrade_trap = TrapKind::none;
  if (resolution == control::Resolution::discard) actor.header().awaits_upgrade = 0;
  actors_.derived().update_upgrade(actor);
}

}  // namespace lockstep
