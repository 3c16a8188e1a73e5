// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Buffers output per connection and sends it at the end of each poll iteration. A connection has at most one send in
/// flight; further output collects in a second buffer. Buffers are pooled, so memory scales with traffic rather than
/// connection count.
///
/// A client with more than `max_output_bytes` unsent is disconnected, so a slow reader cannot stall the node.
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
  Outbox(io::Network& network, std::size_t max_output_bytes) : network_(network), max_output_bytes_(max_output_bytes) {}

  /// Returns the connection's output buffer, valid until flush().
  [[nodiscard]] std::string& open(Connection& connection) {
    if (!connection.dirty) mark(connection);
    return connection.output;
  }

  /// Sends buffered output. Connections over the output limit are added to `cut_off` instead.
  void flush(std::vector<Connection*>& cut_off);
  /// Handles a send completion.
  void sent(Connection& connection);

  /// Returns an empty buffer, from the pool if possible.
  [[nodiscard]] std::string take_buffer();
  void release_buffer(std::string& buffer);
  /// Reclaims the buffers of a connection that is about to be released.
  void forget(Connection& connection);

  [[nodiscard]] std::size_t max_output_bytes() const { return max_output_bytes_; }
  [[nodiscard]] std::uint64_t bytes_sent() const { return bytes_sent_; }

 private:
  void mark(Connection& connection);

  io::Network& network_;
  std::size_t max_output_bytes_;
  std::uint64_t bytes_sent_ = 0;
  std::vector<Connection*> dirty_;
  std::vector<std::string> spare_;
};

}  // namespace lockstep
