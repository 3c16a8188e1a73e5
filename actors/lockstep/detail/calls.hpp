// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ActorCalls stores an actor's open calls in its arena, so that they are hashed, snapshotted and rolled back with its
/// state. A call is open from Context::call() until its answered() or failed() handler commits.
///
/// Each call is stored as an entry in the actor's timer table, and the timer's id is the call's id. The timer has a
/// deadline only while a failed answered() or failed() handler is waiting to be retried. The timer's payload reserves
/// room for the answer, so storing the result of the call cannot fail:
///
///     CallRecord (48 bytes) | request, zero-padded to a multiple of 16 bytes | room for the answer
///
/// Use it only on the thread that runs the actor, like ActorTimers.

#include <cstddef>
#include <cstdint>
#include <span>
#include <type_traits>

#include "lockstep/detail/timers.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {

/// Pending calls to other actors are stored in timer slots. This message type distinguishes them from real timers.
inline constexpr std::uint32_t call_slot_type = 0;

struct CallRecord {
  Address callee = {};
  std::uint32_t request_type = 0;
  std::uint32_t request_bytes = 0;
  std::uint32_t answer_bytes = 0;     ///< Size of the stored answer.
  TrapKind failure = TrapKind::none;  ///< Why the callee's handler failed, or `none` if it answered.
  std::uint16_t attempts = 0;         ///< Number of times that the caller's answered() or failed() handler has failed.
  Principal principal = anonymous;    ///< What Context::principal() returns when answered() or failed() is retried.
  std::uint64_t zero = 0;

  [[nodiscard]] std::span<const std::byte> request() const {
    return {reinterpret_cast<const std::byte*>(this + 1), request_bytes};
  }
  [[nodiscard]] std::span<const std::byte> answer() const { return {request().data() + answer_offset(), answer_bytes}; }
  [[nodiscard]] std::uint32_t answer_offset() const { return (request_bytes + 15) & ~15U; }
};
static_assert(sizeof(CallRecord) == 48 && std::has_unique_object_representations_v<CallRecord>);
static_assert(offsetof(CallRecord, request_type) == 16 && offsetof(CallRecord, failure) == 28);

class ActorCalls {
 public:
  /// The deadline of a call that has no retry scheduled.
  static constexpr std::int64_t never = INT64_MAX;

  ActorCalls(Arena& arena, ActorHeader& header) : arena_(arena), timers_(arena, header) {}

  /// Stores a new call and returns its id. Throws TrapError if the arena or the undo log is full.
  [[nodiscard]] TimerId open(const Address& callee, std::uint32_t request_type, std::span<const std::byte> request,
                             std::uint32_t answer_bytes);
  /// Returns null if `id` is not an open call.
  [[nodiscard]] const CallRecord* find(TimerId id) const;
  /// Saves the result of a call after the caller's answered() or failed() handler has failed, so that the handler can
  /// be retried. Returns the number of times that the handler has failed.
  std::uint16_t store_outcome(TimerId id, std::span<const std::byte> answer, TrapKind failure, Principal principal);
  void retry_at(TimerId id, std::int64_t deadline_ns) { timers_.reschedule(id, deadline_ns); }
  void close(TimerId id) { timers_.cancel(id); }

  /// Calls visit(id, record, retry_deadline_ns) for each open call.
  template <class Visit>
  void for_each(Visit&& visit) const {
    timers_.for_each([&](std::int64_t deadline_ns, TimerId id) {
      if (const CallRecord* const record = find(id)) visit(id, *record, deadline_ns);
    });
  }

 private:
  /// Copies `from` to `to`, which points into a call's payload.
  void write(const void* to, std::span<const std::byte> from);

  Arena& arena_;
  ActorTimers timers_;
};

}  // namespace lockstep
