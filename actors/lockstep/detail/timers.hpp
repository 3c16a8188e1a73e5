// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ActorTimers stores an actor's timers in its memory arena, as a slot array with a free list. Each timer's message is
/// allocated separately. Operations are O(1). A TimerId combines a serial number and a slot index, so ids increase in
/// creation order and a stale id never matches.
///
/// A timer fires in the step of its handler, so a trap leaves it pending. It is then *stuck*: its deadline is the time
/// of the next attempt, until its handler succeeds.
///
/// Use it only on the thread that runs the actor: in a handler call or, between handlers, in a FinalStep.

#include <bit>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>

#include "lockstep/detail/actor_header.hpp"

namespace lockstep {

/// Identifies a timer within its actor. May be stored in actor state.
enum class TimerId : std::uint64_t { none = 0 };

/// Stuck calls are stored in timer slots. This message type distinguishes them from real timers.
inline constexpr std::uint32_t call_slot_type = 0;

/// Returns the delay after a number of failed attempts. It starts at 10 ms and doubles, up to one minute.
[[nodiscard]] std::int64_t retry_delay_ns(std::uint32_t attempts);

/// Why a timer is stuck.
struct TimerFailure {
  /// How far the deadline of a periodic timer is behind its schedule. The two high bits select seconds, minutes, hours
  /// or days, and the other bits count them.
  std::uint16_t delay = 0;
  std::uint8_t attempts = 0;  ///< Stops at 255.
  TrapKind trap = TrapKind::none;
};
static_assert(sizeof(TimerFailure) == 4 && offsetof(TimerFailure, trap) == 3);

struct TimerSlot {
  /// The deadline of a stuck timer or call that has no attempt scheduled.
  static constexpr std::int64_t never = INT64_MAX;

  TimerId id = TimerId::none;  ///< Id of the timer in this slot, or `none` if the slot is free.
  std::int64_t deadline_ns = 0;
  /// Interval between deadlines, or 0 if the timer fires once. If negative, the timer fires once, when session() has
  /// ended. Its deadline is then the time at which it was set.
  std::int64_t period_ns = 0;
  std::uint32_t message_type = 0;
  std::uint32_t length = 0;  ///< Payload size in bytes.
  BlockRef payload;
  std::uint32_t next_free = 0;  ///< In a free slot, the index + 1 of the next free slot. Otherwise a TimerFailure.

  [[nodiscard]] bool is_stuck() const {
    return id != TimerId::none && std::bit_cast<TimerFailure>(next_free).trap != TrapKind::none;
  }
  /// Returns zeros unless the timer is stuck.
  [[nodiscard]] TimerFailure failure() const {
    return is_stuck() ? std::bit_cast<TimerFailure>(next_free) : TimerFailure();
  }
  [[nodiscard]] static constexpr std::int64_t period_of_session(std::uint64_t session) {
    return -static_cast<std::int64_t>(session);
  }
  /// Returns the session whose end a timer with this period awaits, or 0.
  [[nodiscard]] static constexpr std::uint64_t session_of_period(std::int64_t period_ns) {
    return period_ns < 0 ? -static_cast<std::uint64_t>(period_ns) : 0;
  }
  [[nodiscard]] std::uint64_t session() const { return session_of_period(period_ns); }

  /// The runtime sets a timer for an actor whose compaction must wait. No handler receives it. Its payload is a u64,
  /// which is shorter than any encoded message.
  static constexpr std::uint32_t compaction_type = UINT32_MAX;
  [[nodiscard]] static constexpr bool is_compaction(std::uint32_t type, std::size_t payload_bytes) {
    return type == compaction_type && payload_bytes == sizeof(std::uint64_t);
  }
  /// Returns true if the slot holds a timer or a stuck call of the application.
  [[nodiscard]] bool has_message() const { return id != TimerId::none && !is_compaction(message_type, length); }
};
static_assert(sizeof(TimerSlot) == 40);

/// A timer's message. The payload is valid until the next write to the arena.
struct DueTimer {
  std::uint32_t message_type = 0;
  std::span<const std::byte> payload;
};

class ActorTimers {
 public:
  ActorTimers(Arena& arena, ActorHeader& header) : arena_(arena), header_(header) {}

  /// Creates a timer. `period_ns` is as in TimerSlot. Throws TrapError if the arena or the undo log is full.
  /// Reserves `spare_bytes` of zeroed space after the stored payload, for the caller to fill later.
  TimerId set(std::int64_t deadline_ns, std::int64_t period_ns, std::uint32_t message_type,
              std::span<const std::byte> payload, std::uint32_t spare_bytes = 0);
  /// Ensures that there is room for one more timer or call, in addition to that for each open call. Throws like set().
  void reserve_slot() {
    if (header_.timer_count + header_.open_calls >= header_.timer_capacity ||
        header_.call_units > header_.reserved_units)
      make_room();
  }
  /// Returns the capacity, in 16-byte units, with which all open calls can be stored, and `extra_slots` stay free.
  [[nodiscard]] std::uint64_t needed_units(std::uint32_t extra_slots = 0) const;
  /// Changes the deadline of a pending timer.
  void reschedule(TimerId id, std::int64_t deadline_ns);
  /// Records that a due timer fires at `now_ns`. Moves a periodic timer to its first deadline after `now_ns` and
  /// returns that deadline. Removes any other timer.
  std::optional<std::int64_t> fire(TimerId id, std::int64_t now_ns);
  /// Records that the handler of a due timer has failed at `now_ns`, and schedules the next attempt. `has_crashed` says
  /// that the handler was skipped after a crash. Such a timer waits for retry(), except that a periodic one first tries
  /// its next deadline.
  void note_failure(TimerId id, std::int64_t now_ns, TrapKind trap, bool has_crashed);
  /// Makes a stuck timer due at `now_ns` or earlier.
  void retry(TimerId id, std::int64_t now_ns);
  /// Returns false if the timer is not pending.
  bool cancel(TimerId id);
  /// Returns true if the timer is pending.
  [[nodiscard]] bool contains(TimerId id) const { return find_slot(id) != nullptr; }
  /// Returns null if the timer is not pending.
  [[nodiscard]] const TimerSlot* find_slot(TimerId id) const {
    return find_slot({slots(), header_.timer_capacity}, id);
  }
  [[nodiscard]] static const TimerSlot* find_slot(std::span<const TimerSlot> slots, TimerId id) {
    if (id == TimerId::none || slot_of(id) >= slots.size()) return nullptr;
    return slots[slot_of(id)].id == id ? &slots[slot_of(id)] : nullptr;
  }
  /// Requires that the timer is pending.
  [[nodiscard]] std::int64_t deadline_ns(TimerId id) const { return slots()[slot_of(id)].deadline_ns; }
  /// Returns the timer's message, or nullopt if the timer is not pending.
  [[nodiscard]] std::optional<DueTimer> find(TimerId id) const;

  /// Calls visit(slot) for each timer, in slot order. `visit` may cancel its timer.
  template <class Visit>
  void for_each(Visit&& visit) const {
    for (std::uint32_t i = 0; i < header_.timer_capacity; ++i) {
      if (slots()[i].id != TimerId::none) visit(slots()[i]);
    }
  }

 private:
  static constexpr unsigned slot_bits = 24;

  [[nodiscard]] static std::uint32_t slot_of(TimerId id) {
    return static_cast<std::uint32_t>(static_cast<std::uint64_t>(id) & ((1U << slot_bits) - 1));
  }
  [[nodiscard]] TimerSlot* slots() const { return reinterpret_cast<TimerSlot*>(arena_.at(header_.timer_slots)); }
  void save(TimerSlot& slot);
  void make_room();
  void grow();

  Arena& arena_;
  ActorHeader& header_;
};

}  // namespace lockstep
