// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Buffers output per connection and sends it at the end of each poll iteration. A connection has at most one send in
/// flight; further output collects in a second buffer.
///
/// Large output is sent in pieces, each with its own deadline. A client that reads steadily therefore does not time
/// out, however large the output is.
///
/// Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "runtime/io/network.hpp"
#include "runtime/perimeter/buffer_pool.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/deadline_list.hpp"

namespace lockstep {

class Outbox {
  static DeadlineLink& deadline_of(Connection& connection) { return connection.output.deadline_; }

 public:
  using SendDeadlines = DeadlineList<deadline_of>;
  static constexpr std::size_t piece_bytes = 1U << 20;

  Outbox(io::Network& network, std::size_t max_output_bytes, std::int64_t send_timeout_ns)
      : network_(network), max_output_bytes_(max_output_bytes), deadlines_(send_timeout_ns) {}

  /// Returns the buffer to which the caller appends output for the connection. The next flush() sends that output and
  /// invalidates the reference.
  [[nodiscard]] std::string& open(Connection& connection) {
    if (!connection.output.awaits_flush_) add_to_flush(connection);
    return connection.output.next_;
  }

  /// Sends the buffered output of up to 128 connections, and stops after 1 MiB. That bounds the work of TLS and of the
  /// kernel in one poll.
  void flush(std::int64_t now_ns);
  /// Returns true if flush() has something to send.
  [[nodiscard]] bool has_output() const { return !to_flush_.empty(); }
  /// Handles a send completion.
  void sent(Connection& connection);

  /// Reclaims the buffers of a closing connection, except the one that a send in flight may still be reading.
  void discard(Connection& connection);
  /// Reclaims the buffers of a connection that is about to be released.
  void forget(Connection& connection);

  /// Returns the pool of this thread's buffers, which input uses too.
  [[nodiscard]] BufferPool& buffers() { return buffers_; }
  [[nodiscard]] const SendDeadlines& deadlines() const { return deadlines_; }
  [[nodiscard]] std::size_t max_output_bytes() const { return max_output_bytes_; }
  [[nodiscard]] std::uint64_t bytes_sent() const { return bytes_sent_; }

 private:
  void add_to_flush(Connection& connection);
  [[nodiscard]] std::size_t send_piece(Connection& connection, std::int64_t now_ns);

  io::Network& network_;
  std::size_t max_output_bytes_;
  SendDeadlines deadlines_;
  std::uint64_t bytes_sent_ = 0;
  std::vector<Connection*> to_flush_;
  BufferPool buffers_;
};

}  // namespace lockstep
