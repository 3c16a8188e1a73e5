// SPDX-License-Identifier: Apache-2.0
#pragma once

/// CausalLinks remembers which invocation sent each undelivered message and set each pending timer. Not thread-safe.

#include <map>
#include <optional>
#include <utility>

#include "runtime/executor/delivery_observer.hpp"

namespace lockstep {

class CausalLinks {
 public:
  void add_message(const EffectHeader& message, const InvocationId& sender);
  /// The retry of a call's outcome counts as a timer, with the id of the call.
  void add_timer(const Address& actor, std::uint64_t timer, const InvocationId& setter) {
    timers_[{actor, timer}] = setter;
  }
  void remove_timer(const Address& actor, std::uint64_t timer) { timers_.erase({actor, timer}); }
  void remove_timers(const Address& actor);

  /// Returns the invocation that caused a delivery, if known. Removes the link, unless it is to a periodic timer.
  [[nodiscard]] std::optional<InvocationId> take_parent(const ObservedDelivery& observed);

  [[nodiscard]] std::size_t messages() const { return messages_.size(); }
  [[nodiscard]] std::size_t timers() const { return timers_.size(); }

 private:
  /// Messages with equal keys are delivered in the order in which they were sent.
  struct MessageKey {
    std::uint64_t cause_seq, request;
    Address sender, target;
    MessageRole role;
    std::uint64_t call, content_hash;
    friend auto operator<=>(const MessageKey&, const MessageKey&) = default;
  };

  std::multimap<MessageKey, InvocationId> messages_;
  std::map<std::pair<Address, std::uint64_t>, InvocationId> timers_;
};

}  // namespace lockstep
