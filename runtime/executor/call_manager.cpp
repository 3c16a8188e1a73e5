// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/call_manager.hpp"

#include <algorithm>

#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

std::int64_t outcome_retry_delay_ns(std::uint16_t attempts) {
  constexpr std::int64_t first_ns = 10'000'000;
  constexpr std::int64_t longest_ns = 60'000'000'000;
  // The retry delay starts at 10 ms and doubles with each attempt, up to one minute. Limiting the number of doublings
  // keeps the shift from overflowing.
  constexpr int max_doublings = 16;
  return std::min(first_ns << std::min(attempts - 1, max_doublings), longest_ns);
}

}  // namespace

const CallType& CallManager::type_of(const Address& caller, std::uint32_t request_type) const {
  const CallType* const type = application_.actor(caller.type)->find_call(request_type);
  LOCKSTEP_ASSERT(type != nullptr, "the request of an open call must be listed in the caller's Calls");
  return *type;
}

const Handler& CallManager::handler_of(const Delivery& outcome) const {
  return type_of(outcome.target, outcome.message_type).outcome;
}

IncomingCall* CallManager::expect_answer(const Delivery& request) {
  incoming_ = {.type = &type_of(request.sender, request.message_type), .id = request.call};
  return &incoming_;
}

void CallManager::run(const Handler& handler, const Delivery& delivery, ActorCalls calls, std::byte* root,
                      Context& cx) {
  if (delivery.role == MessageRole::call) {
    handler.handle(root, delivery.payload.data(), cx);
    if (!incoming_.answered) detail::trap(TrapKind::bad_answer, "the handler of a call returned without answer()");
    return;
  }
  const CallRecord* const record = calls.find(TimerId{delivery.call});
  LOCKSTEP_ASSERT(record != nullptr, "an answer or failure must belong to a call that is still open");
  request_.assign(record->request().begin(), record->request().end());
  calls.close(TimerId{delivery.call});
  const CallOutcome outcome{request_.data(), delivery.payload.data(), delivery.failure};
  handler.handle(root, reinterpret_cast<const std::byte*>(&outcome), cx);
}

void CallManager::require_none_open(const ActorCalls& calls) {
  calls.for_each([](TimerId, const CallRecord&, std::int64_t) {
    detail::trap(TrapKind::open_calls, "stop() must wait for the last answered() or failed()");
  });
}

std::optional<std::int64_t> CallManager::postpone(ActorCalls calls, const Delivery& outcome, TrapKind trap) {
  const TimerId id{outcome.call};
  const std::uint16_t attempts = calls.store_outcome(id, outcome.payload, outcome.failure, outcome.principal);
  if (attempts == 1) stuck_.add();
  std::optional<std::int64_t> deadline_ns;
  if (trap != TrapKind::skipped) deadline_ns = outcome.stamp_ns + outcome_retry_delay_ns(attempts);
  calls.retry_at(id, deadline_ns.value_or(ActorCalls::never));
  return deadline_ns;
}

Delivery CallManager::retry_of(const Address& caller, TimerId id, const CallRecord& record) {
  answer_.assign(record.answer().begin(), record.answer().end());
  return {.target = caller,
          .message_type = record.request_type,
          .payload = answer_,
          .sender = record.callee,
          .role = MessageRole::retry,
          .failure = record.failure,
          .call = static_cast<std::uint64_t>(id),
          .principal = record.principal};
}

void CallManager::restore(const ActorCalls& calls) {
  calls.for_each([this](TimerId, const CallRecord& record, std::int64_t) {
    if (record.attempts != 0) stuck_.add();
  });
}

}  // namespace lockstep
