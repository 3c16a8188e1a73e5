// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Double-buffered queue of network events. The batch returned by take() stays valid while new events are pushed. Not
/// thread-safe.

#include <algorithm>
#include <span>
#include <vector>

#include "runtime/io/network.hpp"

namespace lockstep::io {

class EventQueue {
 public:
  [[nodiscard]] bool empty() const { return gathered_.empty(); }
  /// Returns true if the caller may still be using events from the last take(). The receive buffers of those events
  /// cannot be reused until the next take().
  [[nodiscard]] bool has_delivered() const { return !delivered_.empty(); }

  /// Returns true if an undelivered event has this kind.
  [[nodiscard]] bool has(NetworkEventKind kind) const {
    return std::ranges::find(gathered_, kind, &NetworkEvent::kind) != gathered_.end();
  }

  void push(const NetworkEvent& event) { gathered_.push_back(event); }

  /// Returns the events pushed since the previous call. The events that the previous call returned become invalid, so
  /// `release(data)` is first called to free the buffer of each `received` event among them.
  template <class Release>
  [[nodiscard]] std::span<const NetworkEvent> take(Release&& release) {
    for (const NetworkEvent& event : delivered_) {
      if (event.kind == NetworkEventKind::received) release(event.data);
    }
    delivered_.clear();
    std::swap(delivered_, gathered_);
    return delivered_;
  }

  /// Removes the connection's undelivered events that satisfy the predicate.
  template <class Predicate>
  void withdraw(ConnectionId connection, Predicate&& should_remove) {
    std::erase_if(gathered_,
                  [&](const NetworkEvent& event) { return event.connection == connection && should_remove(event); });
  }

 private:
  std::vector<NetworkEvent> gathered_;
  std::vector<NetworkEvent> delivered_;
};

}  // namespace lockstep::io
