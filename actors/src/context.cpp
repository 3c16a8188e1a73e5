// SPDX-License-Identifier: Apache-2.0
#include "lockstep/context.hpp"

#include <algorithm>

#include "actors/src/messages/calls.hpp"
#include "lockstep/application.hpp"

namespace lockstep {

TimerId Context::add_timer(Time deadline, Duration period, std::uint32_t message_type,
                           std::span<const std::byte> payload) {
  if (application_.dispatch(type_->id, message_type).handles[0] == nullptr)
    detail::trap(TrapKind::no_handler, "a timer's message must be in the actor's Receives or Accepts, and not a query");
  const std::int64_t deadline_ns = deadline.time_since_epoch().count();
  const TimerId id = ActorTimers(*arena_, *header_).set(deadline_ns, period.count(), message_type, payload);
  stage_.add_timer({deadline_ns, static_cast<std::uint64_t>(id), period.count()});
  return id;
}

bool Context::remove_timer(TimerId id) {
  return ActorCalls(*arena_, *header_).find(id) == nullptr && ActorTimers(*arena_, *header_).cancel(id);
}

bool Context::may_send(std::uint32_t id) const {
  return std::ranges::find(type_->sends, id) != type_->sends.end();
}

const char* Context::actor_name() const {
  return type_->name;
}

Budget Context::budget() const {
  const UndoLog& log = arena_->undo_log();
  return {stage_.effects_left(), stage_.bytes_left(),
          log.budget_bytes() - std::min(log.used_bytes(), log.budget_bytes()), arena_->unused_bytes()};
}

bool Context::has_abandoned_answer(std::uint32_t answer_type) const {
  return delivery_->is_outcome() && delivery_->failure == TrapKind::abandoned && !delivery_->payload.empty() &&
         type_->find_call(delivery_->message_type)->answer_type == answer_type;
}

void Context::open_call(EffectHeader& request) {
  const CallType* const type = type_->find_call(request.message_type);
  if (type == nullptr) detail::trap(TrapKind::undeclared_send, "call() requires a message that is listed in Calls");
  request.answer = {type->answer_type, type->answer_bytes};
  ActorCalls(*arena_, *header_).open(request);
}

void Context::answer_call(EffectHeader& effect) {
  const ExpectedAnswer expected = delivery_->answer;
  if (!std::exchange(owes_answer_, false)) detail::trap(TrapKind::bad_answer, "answer() was called twice");
  if (effect.message_type != expected.type)
    detail::trap(TrapKind::bad_answer, "the answer's type differs from the type in the caller's Call");
  if (effect.length > expected.max_bytes) detail::trap(TrapKind::bad_answer, "answer_bytes", expected.max_bytes);
  stage_.send_to(effect, sender(), MessageRole::outcome);
  effect.message_type = delivery_->message_type;
  effect.answer = expected;
}

void Context::retry_skipped_calls() {
  ActorCalls calls(*arena_, *header_);
  calls.for_each([&](TimerId id, const CallRecord&, std::int64_t deadline_ns) {
    if (deadline_ns != ActorCalls::never) return;
    calls.retry_at(id, header_->last_now_ns);
    stage_.add_timer({header_->last_now_ns, static_cast<std::uint64_t>(id)});
  });
}

}  // namespace lockstep
