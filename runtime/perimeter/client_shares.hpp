// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Shares one client I/O thread's limited resources among its clients: connections, buffer memory and in-flight
/// requests. This class tracks their use and chooses which connections to evict. ConnectionCloser closes them.
/// docs/reference/limits.md states the guarantees.
///
/// Client I/O thread only.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>
#include <utility>
#include <vector>

#include "base/connection_slots.hpp"
#include "lockstep/detail/siphash.hpp"
#include "runtime/core/largest_holders.hpp"
#include "runtime/io/tls/tls_network.hpp"
#include "runtime/perimeter/connection.hpp"

namespace lockstep {

class ClientShares {
 public:
  struct Limits {
    std::size_t memory_bytes = 256U << 20;  ///< Total size of the buffers of all connections.
    ConnectionSlots::Limits slots = {};     ///< The principals of the credentials file have the reserve.
    /// Once this many requests are in flight in total, the node counts as busy. Each connection may then have only its
    /// guaranteed number of requests in flight.
    std::uint32_t shared_in_flight = 1024;
    /// Largest reply size. A new connection's limit on in-flight requests assumes that every reply is this large.
    std::uint32_t max_reply_bytes = 0;
    /// Keys the hash of a client's address, so that a client cannot choose an address that counts as another's.
    HashSecret hash_secret = test_hash_secret;
  };

  ClientShares(ConnectionTable& connections, const Limits& limits)
      : connections_(connections), limits_(limits), slots_(limits.slots) {}

  /// Starts to count the resources of a new connection. Its identity must get the result. Then call take_slot().
  [[nodiscard]] ClientOrigin add(Connection& connection, const std::string& remote_host, std::int64_t now_ns);
  /// Stops counting the resources of a connection that is closing. Call once for each add().
  void remove(Connection& connection, std::int64_t now_ns);
  /// Gives the connection a slot of the kind that its identity needs. Returns the connections to close for that.
  [[nodiscard]] std::vector<Connection*> take_slot(Connection& connection);
  /// Returns true if the client has signed in or out since take_slot().
  [[nodiscard]] static bool needs_other_slot(const Connection& connection) {
    return connection.usage.is_identified_ != connection.identity.is_authenticated();
  }
  /// Returns the principals with the most connections.
  [[nodiscard]] HolderRanking rank_holders() const;
  /// Identifies the connection's client for a TurnQueue.
  [[nodiscard]] TurnTaker client_of(const Connection& connection) const;

  /// Updates the memory total after the connection's buffers have changed.
  void measure(Connection& connection) {
    std::size_t bytes = connection.input.memory_bytes() + connection.output.memory_bytes() +
                        connection.postponed.bytes() + connection.conversions.memory_bytes() +
                        connection.session.memory_bytes();
    if (connection.state() != nullptr) bytes += connection.state()->memory_bytes();
    if (connection.identity.uses_tls()) {
      const bool is_handshaking = connection.identity.tls() == TlsState::handshaking;
      bytes += io::TlsNetwork::memory_bytes(is_handshaking, connection.output.unsent_bytes());
    }
    memory_bytes_ += bytes - std::exchange(connection.usage.memory_bytes_, bytes);
  }
  [[nodiscard]] std::size_t memory_bytes() const { return memory_bytes_; }
  [[nodiscard]] bool exceeds_memory() const { return memory_bytes_ > limits_.memory_bytes; }
  /// Frees unused buffers, then returns the connections to close so that total memory use is within the limit.
  [[nodiscard]] std::vector<Connection*> memory_victims(const std::function<std::int64_t(Connection&)>& stalled_ns);

  /// Returns the number of requests in flight on all open connections.
  [[nodiscard]] std::uint64_t in_flight() const { return in_flight_; }
  /// Counts requests that a codec has submitted, and has added to their connection.
  void begin_requests(std::uint32_t requests) { in_flight_ += requests; }
  /// Takes answered requests out of the total, and out of their connection.
  void end_requests(Connection& connection, std::uint32_t requests) {
    in_flight_ -= requests;
    connection.requests.remove(requests);
  }
  /// Returns how many requests the connection may have in flight now.
  [[nodiscard]] std::uint32_t allowance(const Connection& connection, std::int64_t now_ns);
  /// Call for each reply, with its size in `bytes`. Raises the connection's two limits on in-flight requests: `window_`
  /// applies while the node is busy, and `burst_` otherwise. Both limits are capped at the number of replies of this
  /// size that fit in `window_bytes`, which bounds the memory for the connection's replies.
  static void note_reply(Connection& connection, std::uint32_t bytes) {
    connection.usage.burst_ += burst_step;
    ++connection.usage.window_;
    fit_window(connection, bytes);
  }
  /// Applies only the cap. A codec calls this if it has expanded a reply to `bytes`.
  static void fit_window(Connection& connection, std::uint32_t bytes) {
    ConnectionUsage& usage = connection.usage;
    if (std::uint64_t{usage.burst_} * (bytes + 1) > window_bytes) usage.burst_ = replies_that_fit(bytes);
    usage.window_ = std::min(usage.window_, usage.burst_);
  }
  /// Call when a reply arrives after its connection has closed. Until then, the request still counted as in flight.
  void note_orphan(std::int64_t now_ns) {
    if (abandoned_ == 0) return;
    --abandoned_;
    abandoned_changed_ns_ = now_ns;
  }

 private:
  static constexpr std::uint32_t min_window = 4;
  static constexpr std::uint32_t window_bytes = 4U << 20;
  static constexpr std::uint32_t burst_step = 16;

  static std::uint32_t replies_that_fit(std::uint32_t bytes) {
    return std::max(min_window, window_bytes / (bytes + 1));
  }

  static ConnectionKind kind_of(const ConnectionUsage& usage) {
    return usage.is_identified_ ? ConnectionKind::identified : ConnectionKind::stranger;
  }
  [[nodiscard]] std::vector<Connection*> slot_victims(ConnectionKind kind);

  ConnectionTable& connections_;
  Limits limits_;
  ConnectionSlots slots_;
  std::uint64_t last_serial_ = 0;
  std::size_t memory_bytes_ = 0;
  std::uint64_t in_flight_ = 0;
  /// Number of requests that are still queued although their connections have closed. They count against the shared
  /// in-flight limit, so that a client cannot queue more requests by reconnecting.
  std::uint64_t abandoned_ = 0;
  std::int64_t abandoned_changed_ns_ = 0;
};

}  // namespace lockstep
