// SPDX-License-Identifier: Apache-2.0
#pragma once

/// One load generator connection. Tracks the scheduled time of each in-flight request. Request numbers are consecutive
/// and stay within the node's reply window. Not thread-safe.

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "clients/cpp/frame_reader.hpp"
#include "clients/cpp/socket.hpp"
#include "tools/load/load.hpp"

namespace lockstep {

class LoadConnection {
 public:
  [[nodiscard]] static Result<LoadConnection> open(const LoadOptions& options);

  [[nodiscard]] bool can_send() const {
    return !fatal_error_ && in_flight_ < depth_ && next_ - oldest_ < window_ && planned_ns_[slot(next_)] == unused;
  }
  void send(const LoadRequest& request, std::int64_t planned_ns);
  /// Writes buffered output without blocking. Returns false if some remains.
  bool flush();
  /// Closes the session if no requests are in flight.
  void send_goodbye();

  struct Reply {
    std::int64_t planned_ns = 0;
    bool is_reply = false;
    wire::ErrorBody error;  ///< Set if is_reply is false.
    std::string_view text;  ///< Error message.
  };
  /// Reads available bytes. Call next_reply() to parse them.
  void receive();
  [[nodiscard]] std::optional<Reply> next_reply();

  [[nodiscard]] std::uint32_t in_flight() const { return in_flight_; }
  [[nodiscard]] int descriptor() const { return socket_.descriptor(); }
  /// Returns true if the connection has closed. reason() gives the cause.
  [[nodiscard]] bool is_closed() const { return fatal_error_.has_value(); }
  [[nodiscard]] const std::string& reason() const { return *fatal_error_; }

 private:
  explicit LoadConnection(client::ClientSocket socket) : socket_(std::move(socket)) {}
  [[nodiscard]] Result<void> send_handshake(client::Deadline deadline, std::uint32_t depth);
  [[nodiscard]] std::size_t slot(std::uint64_t request) const { return request & (planned_ns_.size() - 1); }
  void append(const wire::FrameHeader& header, std::span<const std::byte> payload);

  static constexpr std::int64_t unused = INT64_MIN;

  client::ClientSocket socket_;
  client::FrameReader reader_;
  std::string output_;
  std::size_t written_ = 0;
  std::uint32_t depth_ = 0;
  std::uint32_t window_ = 0;  ///< The node's reply_window.
  std::uint32_t in_flight_ = 0;
  std::uint64_t next_ = 1;
  std::uint64_t oldest_ = 1;  ///< Oldest in-flight request, or next_ if none.
  std::vector<std::int64_t> planned_ns_;
  std::optional<std::string> fatal_error_;
};

}  // namespace lockstep
