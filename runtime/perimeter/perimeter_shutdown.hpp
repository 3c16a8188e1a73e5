// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Stops one perimeter gracefully.
///
///     running ──▶ awaiting_replies ──▶ closing ──▶ stopped
///
/// An upgrade first collects the sockets that stay open, and does not wait for the replies on the others. Client I/O
/// thread only, except request() and is_stopped().

#include <atomic>
#include <cstdint>

#include "runtime/perimeter/client_shares.hpp"
#include "runtime/perimeter/codec.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/connection_closer.hpp"
#include "runtime/perimeter/forwarder.hpp"
#include "runtime/perimeter/socket_handover.hpp"

namespace lockstep {

class PerimeterShutdown {
 public:
  struct Parts {
    const CodecContext& context;
    ConnectionTable& connections;
    const ClientShares& shares;
    ConnectionCloser& closer;
    SocketHandover& handover;
    const Forwarder* forwarder;  ///< May be null.
  };

  explicit PerimeterShutdown(const Parts& parts) : parts_(parts) {}

  /// `deadline_ns` is the monotonic time after which nothing is awaited.
  void request(std::int64_t deadline_ns) {
    stop_by_ns_.store(deadline_ns, std::memory_order_release);  // Pairs with the acquire load in poll().
  }
  /// Like request(), for an upgrade.
  void request_handover(std::int64_t deadline_ns) {
    hands_over_ = true;
    request(deadline_ns);
  }
  [[nodiscard]] bool is_requested() const { return stop_by_ns_.load(std::memory_order_relaxed) != INT64_MAX; }
  /// Pairs with the release store in poll().
  [[nodiscard]] bool is_stopped() const { return is_stopped_.load(std::memory_order_acquire); }

  /// Requires is_requested().
  void poll(std::int64_t steady_ns);
  /// Returns the monotonic time at which to call poll().
  [[nodiscard]] std::int64_t deadline_ns() const {
    return phase_ != Phase::closing ? stop_by_ns_.load(std::memory_order_relaxed) : INT64_MAX;
  }

 private:
  enum class Phase : std::uint8_t { running, awaiting_replies, closing };

  void stop_input();
  void close_all();

  Parts parts_;
  Phase phase_ = Phase::running;
  bool hands_over_ = false;  // The release store of stop_by_ns_ publishes it.
  std::atomic<std::int64_t> stop_by_ns_{INT64_MAX};
  std::atomic<bool> is_stopped_{false};
};

}  // namespace lockstep
