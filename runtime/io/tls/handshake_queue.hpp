// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Connections whose TLS handshake input waits to be processed. Remote hosts are served round-robin, so a host that
/// opens many connections delays mainly its own handshakes. Not thread-safe.

#include <deque>
#include <map>
#include <string>

#include "runtime/io/network.hpp"

namespace lockstep::io {

class HandshakeQueue {
 public:
  void push(const std::string& host, ConnectionId id) { by_host_[host].push_back(id); }
  [[nodiscard]] bool empty() const { return by_host_.empty(); }

  /// Removes and returns the oldest connection of one host, taking the hosts in turn. The queue must not be empty.
  ConnectionId pop() {
    auto next = by_host_.upper_bound(last_host_);
    if (next == by_host_.end()) next = by_host_.begin();
    last_host_ = next->first;
    const ConnectionId id = next->second.front();
    next->second.pop_front();
    if (next->second.empty()) by_host_.erase(next);
    return id;
  }

 private:
  std::map<std::string, std::deque<ConnectionId>> by_host_;
  std::string last_host_;
};

}  // namespace lockstep::io
