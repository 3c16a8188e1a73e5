// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/timers.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

namespace lockstep {
namespace {

constexpr std::int64_t second_ns = 1'000'000'000;

std::int64_t saturated_deadline_ns(std::int64_t time_ns, std::int64_t delay_ns) {
  std::int64_t deadline_ns = 0;
  return __builtin_add_overflow(time_ns, delay_ns, &deadline_ns) ? INT64_MAX : deadline_ns;
}

// The encoding of TimerFailure::delay.
constexpr std::int64_t delay_units_ns[] = {second_ns, 60 * second_ns, 3600 * second_ns, 86'400 * second_ns};
constexpr std::int64_t counts_per_unit = 1 << 14;

std::int64_t decode_delay_ns(std::uint16_t delay) {
  return delay % counts_per_unit * delay_units_ns[delay / counts_per_unit];
}

/// Rounds a positive delay up to the smallest unit that can hold it. Returns 0 if there is none.
std::uint16_t encode_delay(std::int64_t delay_ns) {
  for (std::int64_t unit = 0; unit != std::ssize(delay_units_ns); ++unit) {
    const std::int64_t count = (delay_ns - 1) / delay_units_ns[unit] + 1;
    if (count < counts_per_unit) return static_cast<std::uint16_t>(unit * counts_per_unit + count);
  }
  return 0;
}

/// Returns the latest time in the schedule of a due periodic timer that is not after `now_ns`.
std::int64_t latest_scheduled_ns(const TimerSlot& slot, std::int64_t now_ns) {
  const std::int64_t scheduled_ns = slot.deadline_ns - decode_delay_ns(slot.failure().delay);
  return now_ns - (now_ns - scheduled_ns) % slot.period_ns;
}

/// Returns the time from the latest deadline in the schedule of a stuck periodic timer to its next attempt.
std::int64_t scheduled_delay_ns(const TimerSlot& slot, const TimerFailure& failure) {
  return failure.delay != 0 ? decode_delay_ns(failure.delay) : slot.period_ns;
}

}  // namespace

std::int64_t retry_delay_ns(std::uint32_t attempts) {
  constexpr std::int64_t first_ns = 10'000'000;
  constexpr std::uint32_t max_doublings = 16;  // Keeps the shift from overflowing.
  return std::min(first_ns << std::min(attempts - 1, max_doublings), 60 * second_ns);
}

void ActorTimers::save(TimerSlot& slot) {
  static_assert(sizeof slot == 40 && alignof(TimerSlot) == 8, "a slot must overlap exactly three units");
  arena_.before_fixed_write<3>(&slot, sizeof slot);
}

TimerId ActorTimers::set(std::int64_t deadline_ns, std::int64_t period_ns, std::uint32_t message_type,
                         std::span<const std::byte> payload, std::uint32_t spare_bytes) {
  reserve_slot();
  const std::uint32_t index = header_.free_timer_slot - 1;
  const std::uint32_t length = static_cast<std::uint32_t>(payload.size()) + spare_bytes;
  const BlockRef bytes = length == 0 ? BlockRef{} : arena_.allocate(length, length);
  if (!payload.empty()) std::memcpy(arena_.at(bytes), payload.data(), payload.size());
  TimerSlot& slot = slots()[index];
  save(slot);
  header_.free_timer_slot = slot.next_free;
  header_.timer_count += 1;
  header_.timers_created += 1;
  const TimerId id{header_.timers_created << slot_bits | index};
  slot = {id, deadline_ns, period_ns, message_type, length, bytes, 0};
  return id;
}

void ActorTimers::reschedule(TimerId id, std::int64_t deadline_ns) {
  TimerSlot& slot = slots()[slot_of(id)];
  save(slot);
  slot.deadline_ns = deadline_ns;
}

std::optional<std::int64_t> ActorTimers::fire(TimerId id, std::int64_t now_ns) {
  TimerSlot& slot = slots()[slot_of(id)];
  if (slot.period_ns <= 0) {
    cancel(id);
    return std::nullopt;
  }
  save(slot);
  slot.deadline_ns = saturated_deadline_ns(latest_scheduled_ns(slot, now_ns), slot.period_ns);
  slot.next_free = 0;
  return slot.deadline_ns;
}

void ActorTimers::note_failure(TimerId id, std::int64_t now_ns, TrapKind trap, bool has_crashed) {
  TimerSlot& slot = slots()[slot_of(id)];
  const TimerFailure earlier = slot.failure();
  TimerFailure failure{.attempts = static_cast<std::uint8_t>(std::min(earlier.attempts + 1, UINT8_MAX)), .trap = trap};
  std::int64_t deadline_ns = saturated_deadline_ns(now_ns, retry_delay_ns(failure.attempts));

  if (has_crashed && (slot.period_ns <= 0 || earlier.trap == TrapKind::skipped)) {
    deadline_ns = TimerSlot::never;
  } else if (slot.period_ns > 0) {
    const std::int64_t scheduled_ns = latest_scheduled_ns(slot, now_ns);
    const std::uint16_t delay = has_crashed ? 0 : encode_delay(deadline_ns - scheduled_ns);
    if (decode_delay_ns(delay) < slot.period_ns) failure.delay = delay;
    deadline_ns = saturated_deadline_ns(scheduled_ns, scheduled_delay_ns(slot, failure));
  }

  save(slot);
  slot.deadline_ns = deadline_ns;
  slot.next_free = std::bit_cast<std::uint32_t>(failure);
}

void ActorTimers::retry(TimerId id, std::int64_t now_ns) {
  TimerSlot& slot = slots()[slot_of(id)];
  if (slot.deadline_ns <= now_ns) return;
  TimerFailure failure = slot.failure();
  const bool has_schedule = slot.period_ns > 0 && slot.deadline_ns != TimerSlot::never;

  save(slot);
  slot.deadline_ns = has_schedule ? slot.deadline_ns - scheduled_delay_ns(slot, failure) : now_ns;
  failure.delay = 0;
  slot.next_free = std::bit_cast<std::uint32_t>(failure);
}

bool ActorTimers::cancel(TimerId id) {
  if (!contains(id)) return false;
  const std::uint32_t index = slot_of(id);
  TimerSlot& slot = slots()[index];
  save(slot);
  arena_.free(slot.payload, slot.length);
  slot = {};
  slot.next_free = header_.free_timer_slot;
  header_.free_timer_slot = index + 1;
  header_.timer_count -= 1;
  const std::uint32_t array_bytes = header_.timer_capacity * std::uint32_t{sizeof(TimerSlot)};
  if (array_bytes > Arena::min_reclaimed_bytes && header_.timer_count + header_.open_calls == 0) [[unlikely]] {
    arena_.free(std::exchange(header_.timer_slots, {}), array_bytes);
    header_.timer_capacity = 0;
    header_.free_timer_slot = 0;
  }
  return true;
}

std::optional<DueTimer> ActorTimers::find(TimerId id) const {
  if (!contains(id)) return std::nullopt;
  const TimerSlot& slot = slots()[slot_of(id)];
  if (slot.length == 0) return DueTimer{slot.message_type, {}};
  return DueTimer{slot.message_type, {arena_.at(slot.payload), slot.length}};
}

std::uint64_t ActorTimers::needed_units(std::uint32_t extra_slots) const {
  const std::uint32_t needed_slots = header_.timer_count + header_.open_calls + extra_slots;
  std::uint64_t units = header_.call_units;
  for (std::uint32_t capacity = header_.timer_capacity; capacity < needed_slots; capacity *= 2)
    units += block_bytes_for(2 * capacity * std::uint32_t{sizeof(TimerSlot)}) / 16;
  return units;
}

/// The slot array rarely shrinks. Open calls therefore enlarge it only while it is small, and then reserve
/// capacity.
void ActorTimers::make_room() {
  const std::uint32_t taken_slots = header_.timer_count + header_.open_calls;
  if (taken_slots == 1U << slot_bits) detail::trap(TrapKind::arena_exhausted, "timers per actor", 1U << slot_bits);
  const bool is_small = header_.timer_capacity * sizeof(TimerSlot) < arena_.capacity_bytes() / 256;
  if (header_.timer_count == header_.timer_capacity || (taken_slots >= header_.timer_capacity && is_small)) grow();
  const std::uint64_t units = needed_units(1);
  if (units <= header_.reserved_units) return;
  if (arena_.header().high_water_bytes + 16 * units > arena_.capacity_bytes())
    detail::trap(TrapKind::arena_exhausted, "arena_bytes", arena_.capacity_bytes());
  header_.reserved_units = static_cast<std::uint32_t>(units);
  arena_.reserve_capacity(16 * units);
}

void ActorTimers::grow() {
  const std::uint32_t old_capacity = header_.timer_capacity;
  const std::uint32_t first_capacity = header_.call_units != 0 ? 4 : 1;  // Many actors have one timer and no calls.
  const std::uint32_t capacity = old_capacity == 0 ? first_capacity : 2 * old_capacity;
  const BlockRef ref = arena_.allocate(capacity * static_cast<std::uint32_t>(sizeof(TimerSlot)));
  auto* const fresh = reinterpret_cast<TimerSlot*>(arena_.at(ref));
  arena_.before_write(fresh, capacity * sizeof(TimerSlot));
  if (old_capacity != 0) {
    std::memcpy(fresh, slots(), old_capacity * sizeof(TimerSlot));
    arena_.free(header_.timer_slots, old_capacity * static_cast<std::uint32_t>(sizeof(TimerSlot)));
  }
  // Add the new slots to the free list in reverse, so that they are allocated in ascending order.
  for (std::uint32_t i = capacity; i > old_capacity; --i) {
    fresh[i - 1].next_free = header_.free_timer_slot;
    header_.free_timer_slot = i;
  }
  header_.timer_slots = ref;
  header_.timer_capacity = capacity;
}

}  // namespace lockstep
