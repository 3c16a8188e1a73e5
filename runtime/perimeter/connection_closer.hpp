// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Takes the connections of one client I/O thread through the stages of closing (ConnectionStage), and frees what they
/// have used. It also closes those that take too much memory. Client I/O thread only.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "runtime/core/frames.hpp"
#include "runtime/perimeter/client_shares.hpp"
#include "runtime/perimeter/codec.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/conversion_queue.hpp"
#include "runtime/perimeter/frame_timeouts.hpp"
#include "runtime/perimeter/input_scheduler.hpp"
#include "runtime/perimeter/poll_budget.hpp"

namespace lockstep {

class ConnectionCloser {
 public:
  struct Parts {
    const CodecContext& context;
    ConnectionTable& connections;
    ClientShares& shares;
    InputScheduler& scheduler;
    FrameTimeouts& timeouts;
    ConversionQueue& conversions;
    PollBudget& budget;
    const Now& now;
  };
  /// See the fields of the same names in Perimeter::Options.
  struct Limits {
    std::size_t max_output_bytes;
    std::int64_t linger_ns;
    std::int64_t frame_timeout_ns;
  };

  ConnectionCloser(const Parts& parts, const Limits& limits) : parts_(parts), limits_(limits) {}

  /// Ignores the connection's further input. The next three functions do that too.
  void stop_input(Connection& connection);
  /// Closes an open connection once its requests in flight are answered.
  void close_after_replies(Connection& connection);
  /// Closes the connection once its output is sent. `stage` may also be `lingering`.
  void close_after_flush(Connection& connection, ConnectionStage stage = ConnectionStage::flushing);
  void close(Connection& connection);
  /// Calls close() for a client that does not read its replies, or takes too much memory.
  void cut_off(Connection& connection);

  /// Enforces the memory limits after the connection's buffers have changed. May close any connection.
  void limit_memory(Connection& connection) {
    if (connection.is_closed()) return;
    if (connection.output.unsent_bytes() > limits_.max_output_bytes) return cut_off(connection);

    ClientShares& shares = parts_.shares;
    shares.measure(connection);
    if (shares.exceeds_memory()) reclaim_memory();
  }

  /// Handles the network's report that the socket has closed. `tls_error` is empty unless TLS was the reason.
  void on_disconnected(Connection& connection, std::span<const std::byte> tls_error);
  /// Accounts for a frame from an executor whose connection has closed.
  void discard_reply(std::span<const std::byte> frame);

  /// Makes each later close as quick as possible.
  void begin_shutdown() { is_shutting_down_ = true; }
  [[nodiscard]] bool is_shutting_down() const { return is_shutting_down_; }

  /// Returns true if a connection waits to be closed or released.
  [[nodiscard]] bool has_work() const { return !closing_.empty(); }
  /// Closes the connections whose output has been sent, or whose deadline for that has passed.
  void poll();
  /// Returns the monotonic time at which to call poll(), if that is before `other_ns`, and otherwise `other_ns`.
  [[nodiscard]] std::int64_t deadline_ns(std::int64_t other_ns) const {
    for (const Connection* const connection : closing_) other_ns = std::min(other_ns, connection->close_deadline_ns_);
    return other_ns;
  }

  void audit() const;

 private:
  void free_resources(Connection& connection);
  void release(Connection& connection);
  void reclaim_memory();

  Parts parts_;
  Limits limits_;
  std::vector<Connection*> closing_;
  bool is_shutting_down_ = false;
};

}  // namespace lockstep
