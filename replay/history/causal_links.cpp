// SPDX-License-Identifier: Apache-2.0
#include "replay/history/causal_links.hpp"

#include "replay/history/delivery_record.hpp"
#include "runtime/executor/actor_host.hpp"

namespace lockstep {

void CausalLinks::add_message(const Delivery& cause, const EffectHeader& message, const InvocationId& sender) {
  const MessageKey key{cause.cause_seq,  cause.request, cause.target,
                       message.target(), message.role,  xxh3_64(message.payload(), message.message_type)};
  messages_.emplace(key, sender);
}

void CausalLinks::remove_timers(const Address& actor) {
  timers_.erase(timers_.lower_bound({actor, 0}), timers_.upper_bound({actor, UINT64_MAX}));
}

std::optional<InvocationId> CausalLinks::take_parent(const ObservedDelivery& observed) {
  const Delivery& delivery = observed.delivery;
  if (delivery.is_timer()) {
    const auto id = static_cast<std::uint64_t>(delivery.timer);
    const auto timer = timers_.find({delivery.target, id});
    if (timer == timers_.end()) return std::nullopt;
    const bool is_periodic =
        !delivery.is_outcome() && find_timer_slot(*observed.host.find(delivery.target), id) != nullptr;
    return is_periodic ? timer->second : timers_.extract(timer).mapped();
  }
  if (messages_.empty() || observed.kind == InvocationKind::request) return std::nullopt;
  const MessageKey key{delivery.cause_seq, delivery.request, delivery.sender,
                       delivery.target,    delivery.role,    xxh3_64(delivery.payload, delivery.message_type)};
  const auto message = messages_.lower_bound(key);
  if (message == messages_.end() || message->first != key) return std::nullopt;
  return messages_.extract(message).mapped();
}

}  // namespace lockstep
