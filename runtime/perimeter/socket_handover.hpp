// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Carries the sockets of one client I/O thread across an upgrade (client_sockets.hpp). The old executable collects
/// them, and the new one inherits them. That thread only, unless a function says otherwise.

#include <cstddef>
#include <cstdint>
#include <utility>
#include <vector>

#include "runtime/io/network.hpp"
#include "runtime/perimeter/buffer_pool.hpp"
#include "runtime/perimeter/client_sockets.hpp"
#include "runtime/perimeter/codec.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/connection_closer.hpp"
#include "runtime/perimeter/input_scheduler.hpp"

namespace lockstep {

class SocketHandover {
 public:
  struct Parts {
    io::Network& network;
    const std::vector<Codec*>& listeners;
    ConnectionTable& connections;
    InputScheduler& scheduler;
    ConnectionCloser& closer;
    BufferPool& buffers;
  };

  explicit SocketHandover(const Parts& parts) : parts_(parts) {}

  // The old executable.

  /// Collects the listeners, and the connections that stay open. Returns false if some are still busy; call it again on
  /// the next poll.
  [[nodiscard]] bool collect();
  /// Call after the thread has ended.
  [[nodiscard]] ClientSockets take_collected() { return std::move(collected_); }

  // The new executable.

  /// See Perimeter::inherit().
  void inherit(std::vector<KeptConnection> connections, std::int64_t leader_by_ns) {
    inherited_ = std::move(connections);
    leader_by_ns_ = leader_by_ns;
  }
  [[nodiscard]] bool has_inherited() const { return !inherited_.empty(); }
  [[nodiscard]] std::vector<KeptConnection> take_inherited() { return std::exchange(inherited_, {}); }

  /// Returns true while requests without a session must wait. Their clients cannot retry, so they must not be turned
  /// away only because the members have yet to elect a leader.
  [[nodiscard]] bool awaits_leader() const { return leader_by_ns_ != INT64_MAX; }
  /// Ends that wait if this node leads, or the time is up.
  void follow_election(bool leads, std::int64_t steady_ns) {
    if (leads || steady_ns >= leader_by_ns_) leader_by_ns_ = INT64_MAX;
  }
  /// Returns the monotonic time at which that wait ends.
  [[nodiscard]] std::int64_t deadline_ns() const { return leader_by_ns_; }

 private:
  void collect(Connection& connection);

  Parts parts_;
  ClientSockets collected_;
  std::vector<KeptConnection> inherited_;
  std::int64_t leader_by_ns_ = INT64_MAX;
};

}  // namespace lockstep
