// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/handlers/due_timers.hpp"

#include "actors/src/messages/calls.hpp"
#include "lockstep/detail/timers.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/maintenance/compactor.hpp"

namespace lockstep {

std::optional<Delivery> DueTimers::take(const TimerIndex::Entry& entry, Shard& shard) {
  const std::uint32_t index = DerivedState::find_owner(entry, shard);
  if (index == ShardMemory::none) return std::nullopt;

  const Actor owner{.arena = &actors_.arena()};
  shard.memory.attach(*owner.arena, index);
  ActorTimers timers(*owner.arena, owner.header());
  const DueTimer due = *timers.find(entry.id);
  const Address address = owner.address();
  payload_.assign(due.payload.begin(), due.payload.end());

  if (due.message_type == call_slot_type) {
    const auto& call = frame_at<CallRecord>(payload_);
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

  was_stuck_ = timers.find_slot(entry.id)->is_stuck();
  if (TimerSlot::is_compaction(due.message_type, payload_.size())) [[unlikely]] {
    actors_.change(shard, index,
                   [&](const Actor& actor) { ActorTimers(*actor.arena, actor.header()).cancel(entry.id); });
    actors_.compactor().resume(address, frame_at<std::uint64_t>(payload_));
    return std::nullopt;
  }
  return Delivery{
      .target = address, .message_type = due.message_type, .payload = payload_, .sender = address, .timer = entry.id};
}

[[gnu::noinline]] void DueTimers::fire(const Actor& actor, const Delivery& timer) {
  next_firing_ns_ = ActorTimers(*actor.arena, actor.header()).fire(timer.timer, timer.stamp_ns);
}

[[gnu::noinline]] void DueTimers::finish(const Actor& actor, const Delivery& timer) {
  DerivedState& derived = actors_.derived();
  if (timer.is_outcome() || was_stuck_) derived.stuck_handlers().erase(timer.target, timer.timer);
  if (!timer.is_outcome() && next_firing_ns_)
    derived.timers().add({*next_firing_ns_, timer.target, timer.timer, actor.header().born});
}

}  // namespace lockstep
