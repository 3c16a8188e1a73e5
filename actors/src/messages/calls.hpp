// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ActorCalls keeps track of an actor's calls, which ensures that each ends with exactly one outcome. A call is *open*
/// from Context::call() until its outcome is delivered. Its request travels to the callee and back, so the caller only
/// counts the call and reserves room for it.
///
/// If answered() or failed() then traps, the call is *stuck*. It is stored in the reserved room, as an entry in the
/// actor's timer table whose deadline is the time of the next attempt:
///
///     CallRecord (48 bytes) | callee's string key | request, zero-padded to a multiple of 16 bytes | answer
///
/// Use it only on the thread that runs the actor, like ActorTimers.

#include <cstddef>
#include <cstdint>
#include <span>
#include <type_traits>

#include "lockstep/detail/delivery.hpp"
#include "lockstep/detail/timers.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {

struct CallRecord {
  ShortAddress short_callee = {};
  std::uint32_t request_type = 0;
  std::uint32_t request_bytes = 0;
  std::uint32_t answer_bytes = 0;     ///< Size of the stored answer.
  TrapKind failure = TrapKind::none;  ///< Why the callee's handler failed, or `none` if it answered.
  std::uint8_t key_units = 0;         ///< Size of the callee's stored StringKey, in 16-byte units.
  std::uint16_t attempts = 0;         ///< Number of times that the caller's answered() or failed() handler has failed.
  Principal principal = anonymous;    ///< What Context::principal() returns when answered() or failed() is retried.
  TrapKind trap = TrapKind::none;     ///< How the latest attempt failed.
  std::uint8_t zero[7] = {};

  [[nodiscard]] std::span<const std::byte> key() const {
    return {reinterpret_cast<const std::byte*>(this + 1), key_units * 16U};
  }
  [[nodiscard]] Address callee() const {
    return {short_callee.type, 0, short_callee.key, StringKey::from_stored(key())};
  }
  [[nodiscard]] std::span<const std::byte> request() const { return {key().data() + key().size(), request_bytes}; }
  [[nodiscard]] std::span<const std::byte> answer() const { return {request().data() + answer_offset(), answer_bytes}; }
  [[nodiscard]] std::uint32_t answer_offset() const { return (request_bytes + 15) & ~15U; }
};
static_assert(sizeof(CallRecord) == 48 && std::has_unique_object_representations_v<CallRecord>);
static_assert(offsetof(CallRecord, request_type) == 16 && offsetof(CallRecord, failure) == 28);

class ActorCalls {
 public:
  ActorCalls(Arena& arena, ActorHeader& header) : arena_(arena), header_(header) {}

  /// Counts a new call. Throws TrapError if the arena has no room to store it.
  void open(const EffectHeader& request) {
    const std::uint64_t units = header_.call_units + units_for(request.length, request.answer);
    header_.call_units = static_cast<std::uint32_t>(std::min<std::uint64_t>(units, UINT32_MAX));
    timers().reserve_slot();
    header_.open_calls += 1;
  }
  /// Ends the open call that has this outcome.
  void close(const Delivery& outcome) {
    const std::size_t request_bytes = outcome.sender.string_key.stored().size() + outcome.call_request.size();
    header_.call_units -= static_cast<std::uint32_t>(units_for(request_bytes, outcome.answer));
    header_.open_calls -= 1;
  }
  /// Gives back the room of closed calls. Keeps 1/64 of the arena, so that a steady load need not reserve it again.
  void release_room() {
    if (header_.reserved_units - header_.call_units > kept_units()) [[unlikely]]
      shrink_reservation();
  }
  /// Turns the open call that has this outcome into a stuck call, and returns its id. Cannot fail in a FinalStep.
  [[nodiscard]] TimerId store(const Delivery& outcome);
  /// Returns null if `id` is not a stuck call.
  [[nodiscard]] const CallRecord* find(TimerId id) const;
  /// Counts a failed attempt to handle the outcome of a stuck call. Returns the number of such attempts.
  std::uint16_t count_failure(TimerId id, TrapKind trap);
  /// Makes the next attempt run failed() with TrapKind::abandoned, unless the callee itself failed.
  void abandon(TimerId id);
  /// Makes the next attempt of a call in doubt run failed() with TrapKind::refused.
  void fail(TimerId id);
  /// Returns true if a call is open or stuck.
  [[nodiscard]] bool has_any() const;
  void retry_at(TimerId id, std::int64_t deadline_ns) { timers().reschedule(id, deadline_ns); }
  void remove(TimerId id) { timers().cancel(id); }

 private:
  /// Returns the size of the block that store() would allocate, in 16-byte units. `request_bytes` includes the key.
  [[nodiscard]] static std::uint64_t units_for(std::size_t request_bytes, const ExpectedAnswer& answer) {
    const std::size_t bytes = sizeof(CallRecord) + padded_bytes(request_bytes) + answer.max_bytes;
    return block_bytes_for(static_cast<std::uint32_t>(bytes)) / 16;
  }
  [[nodiscard]] ActorTimers timers() const { return {arena_, header_}; }
  [[nodiscard]] std::uint64_t kept_units() const { return arena_.capacity_bytes() / 64 / 16; }
  void shrink_reservation();
  /// Copies `from` to `to`, which points into a call's payload.
  void write(const void* to, std::span<const std::byte> from);

  Arena& arena_;
  ActorHeader& header_;
};

}  // namespace lockstep
