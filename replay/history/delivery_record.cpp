// SPDX-License-Identifier: Apache-2.0
#include "replay/history/delivery_record.hpp"

#include <fmt/format.h>

namespace lockstep {
namespace {

/// Decodes the answer to a call between actors. A failed call has no answer, so only the request's type name is
/// returned.
DecodedMessage decode_outcome(const Replayer& replayer, const Address& caller, std::uint32_t request_type,
                              TrapKind failure, std::span<const std::byte> answer) {
  const CallType& call = *replayer.application().actor(caller.type)->find_call(request_type);
  if (failure != TrapKind::none) return {call.request_name};
  return decode_message(replayer.directory(), call.answer_type, answer);
}

EffectRecord decode_effect(const Replayer& replayer, const EffectHeader& effect) {
  const bool is_send = effect.kind == EffectKind::send;
  const std::string target = is_send ? replayer.directory().name_of(effect.target()) : "";
  if (effect.trap != TrapKind::none) return {"failure", target, {std::string(trap_name(effect.trap))}};
  const auto role = effect.role;
  if (is_send && role == MessageRole::outcome)
    return {"answer", target,
            decode_outcome(replayer, effect.target(), effect.message_type, effect.trap, effect.payload())};
  const char* const kind = role == MessageRole::call ? "call" : "send";
  return {is_send ? kind : "reply", target,
          decode_message(replayer.directory(), effect.message_type, effect.payload())};
}

}  // namespace

DecodedMessage decode_message(const DataDirectory& directory, std::uint32_t type, std::span<const std::byte> payload) {
  const std::string name = directory.decoder().name(type);
  return {name.empty() ? fmt::format("{:08x}", type) : name, directory.decoder().json(type, payload).value_or("")};
}

std::optional<RequestId> request_of(const Delivery& delivery) {
  // A message that a timer caused has no client request. Executor::run_timer() marks such messages with a nonzero
  // request number and no session.
  if (delivery.sender.type != 0 && delivery.session == 0 && delivery.request != 0) return std::nullopt;
  return RequestId{delivery.cause_seq, delivery.session, delivery.request};
}

InvocationRecord begin_record(const ObservedDelivery& observed) {
  const Delivery& delivery = observed.delivery;
  return {observed.id,     observed.kind,         observed.round,       delivery.stamp_ns,
          delivery.target, delivery.message_type, request_of(delivery), delivery.principal};
}

void decode_delivery(const Replayer& replayer, const Delivery& delivery, std::span<const std::byte> effects,
                     InvocationRecord& record) {
  const DataDirectory& directory = replayer.directory();
  record.actor = directory.name_of(delivery.target);
  if (delivery.sender.type != 0) record.sender = directory.name_of(delivery.sender);
  record.call_failure = delivery.failure;
  record.message = delivery.is_outcome() ? decode_outcome(replayer, delivery.target, delivery.message_type,
                                                          delivery.failure, delivery.payload)
                                         : decode_message(directory, delivery.message_type, delivery.payload);
  for (const EffectHeader& effect : Effects{effects}) {
    const bool has_recipient = effect.kind == EffectKind::send || record.request;
    if (has_recipient || effect.trap == TrapKind::none) record.effects.push_back(decode_effect(replayer, effect));
  }
}

const TimerSlot* find_timer_slot(const Actor& actor, std::uint64_t timer) {
  const ActorHeader& header = actor.header();
  if (header.timer_capacity == 0) return nullptr;
  // The low bits of a timer id are its index in the timer table, whose capacity is a power of two.
  const auto* const slot =
      reinterpret_cast<const TimerSlot*>(actor.arena->at(header.timer_slots)) + timer % header.timer_capacity;
  return slot->id == TimerId{timer} ? slot : nullptr;
}

}  // namespace lockstep
