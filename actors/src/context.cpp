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
  ActorTimers timers(*arena_, *header_);
  const TimerSlot* const slot = timers.find_slot(id);
  if (slot == nullptr || slot->message_type == call_slot_type) return false;
  if (slot->is_stuck()) stage_.add_timer({0, static_cast<std::uint64_t>(id), StagedTimer::cancelled});
  return timers.cancel(id);
}

std::uint32_t Context::remove_timers(std::uint32_t message_type) {
  ActorTimers timers(*arena_, *header_);
  const std::uint32_t count_before = header_->timer_count;
  TimerId stuck = TimerId::none;
  timers.for_each([&](const TimerSlot& slot) {
    if (slot.message_type != message_type) return;
    if (slot.is_stuck()) stuck = slot.id;
    timers.cancel(slot.id);
  });

  if (stuck != TimerId::none) stage_.add_timer({0, static_cast<std::uint64_t>(stuck), StagedTimer::cancelled});
  return count_before - header_->timer_count;
}

bool Context::may_send(std::uint32_t id) const {
  return std::ranges::contains(type_->sends, id);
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
  ActorTimers timers(*arena_, *header_);
  timers.for_each([&](const TimerSlot& slot) {
    const bool is_stuck = slot.message_type == call_slot_type || slot.is_stuck();
    if (!is_stuck || slot.deadline_ns != TimerSlot::never) return;
    timers.retry(slot.id, header_->last_now_ns);
    stage_.add_timer({header_->last_now_ns, static_cast<std::uint64_t>(slot.id)});
  });
}

}  // namespace lockstep
