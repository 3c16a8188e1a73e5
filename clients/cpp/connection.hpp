// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Does the socket I/O and timekeeping for a Session, and keeps each response until collect(). Not thread-safe.

#include <chrono>
#include <cstdint>
#include <expected>
#include <optional>
#include <string>
#include <unordered_map>
#include <vector>

#include "clients/cpp/session.hpp"
#include "clients/cpp/socket.hpp"
#include "lockstep/client.hpp"

namespace lockstep {

class Client::Connection {
 public:
  explicit Connection(const ClientOptions& options);

  /// Makes the initial connection, trying each node once.
  [[nodiscard]] ClientResult<void> open();
  [[nodiscard]] ClientResult<std::uint64_t> queue(const wire::FrameHeader& header, std::span<const std::byte> payload);
  [[nodiscard]] ClientResult<void> flush();
  [[nodiscard]] ClientResult<Reply> collect(std::uint64_t request);
  [[nodiscard]] ClientResult<Reply> collect_any(std::uint64_t* failed);
  void abandon(std::uint64_t request);
  /// Asks the node to close the session, without blocking, and disconnects.
  void close_session();

  [[nodiscard]] std::size_t in_flight() const { return session_.pending().size() + arrived_.size(); }
  [[nodiscard]] const wire::HelloOk& node() const { return session_.node(); }
  [[nodiscard]] MessageBuilder& builder() { return *builder_; }

 private:
  [[nodiscard]] ClientResult<void> connect(client::Instant deadline);
  [[nodiscard]] std::expected<void, std::string> dial(const client::ConnectAttempt& attempt);
  [[nodiscard]] ClientResult<void> poll(client::Instant deadline);
  [[nodiscard]] bool transfer(client::Instant deadline);

  std::vector<NodeAddress> nodes_;
  std::vector<HostResolver> resolvers_;  ///< One for each of `nodes_`.
  std::chrono::milliseconds request_timeout_;
  client::Session session_;
  std::expected<client::TlsContext, std::string> tls_;
  std::optional<client::ClientSocket> socket_;  ///< Set while the session is connected.
  std::optional<MessageBuilder> builder_;
  std::unordered_map<std::uint64_t, ClientResult<Reply>> arrived_;
};

}  // namespace lockstep
