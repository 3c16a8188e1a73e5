// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Ensures that each call from one actor to another ends with exactly one outcome: an answer or a failure. Each
/// executor has one CallManager.
///
/// The request and the outcome travel as actor messages, which are never dropped. The callee either commits with an
/// answer, or fails and is rolled back, in which case the failure is the outcome. The caller closes the call in the
/// same atomic step that runs answered() or failed(). If that step fails, the outcome is stored in the caller's arena
/// and retried by a timer. Such a call is *stuck*.
///
/// Executor thread only, except for stuck().

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "base/metrics.hpp"
#include "lockstep/application.hpp"
#include "lockstep/detail/calls.hpp"
#include "runtime/executor/delivery.hpp"

namespace lockstep {

class CallManager {
 public:
  explicit CallManager(const Application& application) : application_(application) {}

  /// Returns the handler that delivers a call's result (`outcome`) to the calling actor's answered() or failed().
  [[nodiscard]] const Handler& handler_of(const Delivery& outcome) const;

  /// Call before running the handler for `request`, a call() from another actor. Returns the object that records
  /// whether the handler has answered. It is valid until the next call is delivered.
  [[nodiscard]] IncomingCall* expect_answer(const Delivery& request);
  /// Runs `handler` for an incoming call, or for the result of a call that the actor made. Throws if the handler fails.
  void run(const Handler& handler, const Delivery& delivery, ActorCalls calls, std::byte* root, Context& cx);
  /// Traps if the actor has an open call. Call before the actor is deleted.
  static void require_none_open(const ActorCalls& calls);

  /// Schedules a retry after the calling actor's answered() or failed() handler has failed. Saves the call's result and
  /// returns the time of the retry. Returns nullopt if an operator skipped the handler because it crashes the node;
  /// such a handler is not retried automatically. Call with undo logging disabled (see FinalStep).
  [[nodiscard]] std::optional<std::int64_t> postpone(ActorCalls calls, const Delivery& outcome, TrapKind trap);
  /// Builds the message that gives a call's result to the caller again, after its answered() or failed() handler
  /// trapped (see postpone()). The message is valid until the next retry_of().
  [[nodiscard]] Delivery retry_of(const Address& caller, TimerId id, const CallRecord& record);
  /// Records that a retried answered() or failed() handler succeeded.
  void retry_committed() { stuck_.set(stuck() - 1); }
  /// Adds to stuck() the actor's calls whose answered() or failed() handler awaits a retry. Call for each actor that is
  /// loaded from a snapshot.
  void restore(const ActorCalls& calls);

  /// Returns the number of calls whose answered() or failed() handler has failed and awaits a retry.
  [[nodiscard]] std::uint64_t stuck() const { return stuck_.value(); }

 private:
  [[nodiscard]] const CallType& type_of(const Address& caller, std::uint32_t request_type) const;

  const Application& application_;
  IncomingCall incoming_;
  // A copy of the call's request, which answered() and failed() receive as an argument. The original, in the actor's
  // memory, is freed before they run.
  std::vector<std::byte> request_;
  std::vector<std::byte> answer_;
  Counter stuck_;
};

}  // namespace lockstep
