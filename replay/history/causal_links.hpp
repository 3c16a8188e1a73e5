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
  void add_message(const Delivery& cause, const EffectHeader& message, const InvocationId& sender);
  /// Records which invocation set a timer. Also used when an answered() or failed() handler traps and is scheduled for
  /// a retry. In that case, `timer` is the id of the stuck call.
  void add_timer(const Address& actor, std::uint64_t timer, const InvocationId& setter) {
    timers_[{actor, timer}] = setter;
  }
  void remove_timer(const Address& actor, std::uint64_t timer) { timers_.erase({actor, timer}); }
  void remove_timers(const Address& actor);

  /// Returns the invocation that sent the delivered message or set the timer, if known. Then forgets the entry, unless
  /// it is for a periodic timer.
  [[nodiscard]] std::optional<InvocationId> take_parent(const ObservedDelivery& observed);

  [[nodiscard]] std::size_t messages() const { return messages_.size(); }
  [[nodiscard]] std::size_t timers() const { return timers_.size(); }

 private:
  /// Matches a delivered message to the invocation that sent it. Messages with equal keys are delivered in the order in
  /// which they were sent, so the oldest entry is the right one.
  struct MessageKey {
    std::uint64_t cause_seq, request;
    Address sender, target;
    MessageRole role;
    std::uint64_t content_hash;
    friend auto operator<=>(const MessageKey&, const MessageKey&) = default;
  };

  std::multimap<MessageKey, InvocationId> messages_;
  std::map<std::pair<Address, std::uint64_t>, InvocationId> timers_;
};

}  // namespace lockstep
