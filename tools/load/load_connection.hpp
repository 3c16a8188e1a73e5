// SPDX-License-Identifier: Apache-2.0
#pragma once

/// One load generator connection. Drives a client::Session and tracks the scheduled time of each in-flight request. It
/// never reconnects: after a disconnect, unanswered requests are reported as lost. Not thread-safe.

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "clients/cpp/session.hpp"
#include "clients/cpp/socket.hpp"
#include "tools/load/load.hpp"

namespace lockstep {

class LoadConnection {
 public:
  /// Finds the leader and opens `options.connections` sessions with it. Waits up to 10 s for an election.
  [[nodiscard]] static Result<std::vector<LoadConnection>> open_all(const LoadOptions& options);

  [[nodiscard]] bool can_send() const {
    return !is_closed() && in_flight_ < depth_ && session_.can_request() &&
           planned_ns_[slot(session_.pending().next_number())] == unused;
  }
  void send(const LoadRequest& request, std::int64_t planned_ns);
  /// Writes buffered output without blocking. Returns false if some remains.
  bool flush();
  /// Closes the session if no requests are in flight.
  void send_goodbye();

  struct Reply {
    std::int64_t planned_ns = 0;
    bool is_reply = false;
    wire::ErrorBody error;  ///< The node's error response. Valid only if is_reply is false.
    std::string_view text;  ///< Error message.
  };
  /// Reads available bytes. Call next_reply() to parse them.
  void receive();
  [[nodiscard]] std::optional<Reply> next_reply();

  [[nodiscard]] std::uint32_t in_flight() const { return in_flight_; }
  [[nodiscard]] int descriptor() const { return socket_.descriptor(); }
  /// Returns true if the connection has closed. reason() gives the cause.
  [[nodiscard]] bool is_closed() const { return !session_.is_connected(); }
  [[nodiscard]] const std::string& reason() const { return session_.error().message; }

 private:
  struct Search;
  [[nodiscard]] static Result<LoadConnection> open_on_leader(const LoadOptions& options, Search& search);
  [[nodiscard]] static Result<LoadConnection> open(const LoadOptions& options, Search& search);
  explicit LoadConnection(client::ClientSocket socket) : socket_(std::move(socket)) {}
  [[nodiscard]] Result<void> handshake(client::Deadline deadline, std::uint32_t depth);
  [[nodiscard]] std::size_t slot(std::uint64_t request) const { return request & (planned_ns_.size() - 1); }

  static constexpr std::int64_t unused = INT64_MIN;

  client::ClientSocket socket_;
  client::Session session_;
  std::uint32_t depth_ = 0;
  std::uint32_t in_flight_ = 0;
  std::vector<std::int64_t> planned_ns_;  ///< Scheduled send time of each in-flight request, indexed by slot().
};

}  // namespace lockstep
