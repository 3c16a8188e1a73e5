// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Buffers output per connection and sends it at the end of each poll iteration. A connection has at most one send in
/// flight; further output collects in a second buffer. Buffers are pooled, so memory scales with traffic rather than
/// connection count.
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
#include "runtime/perimeter/connection.hpp"

namespace lockstep {

class Outbox {
 public:
  using SendDeadlines = DeadlineList<&Connection::send_deadline>;
  static constexpr std::size_t piece_bytes = 1U << 20;

  Outbox(io::Network& network, std::size_t max_output_bytes, std::int64_t send_timeout_ns)
      : network_(network), max_output_bytes_(max_output_bytes), deadlines_(send_timeout_ns) {}

  /// Returns the buffer to which the caller appends output for the connection. The next flush() sends that output and
  /// invalidates the reference.
  [[nodiscard]] std::string& open(Connection& connection) {
    if (!connection.dirty) mark(connection);
    return connection.output;
  }

  /// Sends the buffered output of up to 128 connections, and stops after 1 MiB. That bounds the work of TLS and of the
  /// kernel in one poll.
  void flush(std::int64_t now_ns);
  /// Returns true if flush() has something to send.
  [[nodiscard]] bool has_output() const { return !dirty_.empty(); }
  /// Handles a send completion.
  void sent(Connection& connection);

  /// Gives memory to an empty buffer, from the pool if possible.
  void provide_buffer(std::string& buffer);
  void release_buffer(std::string& buffer);
  /// Reclaims the buffers of a closing connection, except `outgoing`, which a send in flight may still be reading.
  void discard(Connection& connection);
  /// Reclaims the buffers of a connection that is about to be released.
  void forget(Connection& connection);

  [[nodiscard]] const SendDeadlines& deadlines() const { return deadlines_; }
  [[nodiscard]] std::size_t max_output_bytes() const { return max_output_bytes_; }
  [[nodiscard]] std::uint64_t bytes_sent() const { return bytes_sent_; }

 private:
  void mark(Connection& connection);
  [[nodiscard]] std::size_t send_piece(Connection& connection, std::int64_t now_ns);

  io::Network& network_;
  std::size_t max_output_bytes_;
  SendDeadlines deadlines_;
  std::uint64_t bytes_sent_ = 0;
  std::vector<Connection*> dirty_;
  std::vector<std::string> spare_;
  std::size_t spare_bytes_ = 0;
};

}  // namespace lockstep
