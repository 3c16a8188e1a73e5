// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A client's session and its current socket. After a disconnect, it reconnects, resumes the session and resends
/// pending requests with their original numbers. The node deduplicates them. Not thread-safe.
///
///     dial ──▶ hello(session, secret) ─┬─ hello_ok ───▶ resend pending requests
///                                      └─ no_session ─▶ fail pending requests as unknown ──▶ hello(new session)
///
/// The first request opens the session. Queries do not need one.

#include <chrono>
#include <cstdint>
#include <optional>
#include <string>
#include <unordered_map>
#include <vector>

#include "clients/cpp/frame_reader.hpp"
#include "clients/cpp/pending_requests.hpp"
#include "clients/cpp/socket.hpp"
#include "lockstep/client.hpp"

namespace lockstep {

class Client::Connection {
 public:
  using Deadline = client::Deadline;

  explicit Connection(const ClientOptions& options);

  /// Makes the initial connection, trying each node once.
  [[nodiscard]] ClientResult<void> open();
  [[nodiscard]] ClientResult<std::uint64_t> queue(wire::FrameHeader header, std::span<const std::byte> payload);
  [[nodiscard]] ClientResult<void> flush();
  [[nodiscard]] ClientResult<Reply> collect(std::uint64_t request);
  [[nodiscard]] ClientResult<Reply> collect_any(std::uint64_t* failed);
  void abandon(std::uint64_t request);
  void send_goodbye();

  [[nodiscard]] std::size_t in_flight() const { return outstanding_.size() + arrived_.size(); }
  [[nodiscard]] const wire::HelloOk& node() const { return node_; }
  [[nodiscard]] MessageBuilder& builder() { return *builder_; }

 private:
  [[nodiscard]] Deadline request_deadline() const;
  [[nodiscard]] ClientResult<void> poll_io(bool wait, Deadline deadline);
  [[nodiscard]] ClientResult<void> wait_for_window(Deadline deadline);
  [[nodiscard]] ClientResult<void> reconnect(Deadline deadline);
  [[nodiscard]] bool dial(Deadline deadline, Deadline handshake_deadline);
  [[nodiscard]] bool dial_each(Deadline deadline, Deadline handshake_deadline);
  [[nodiscard]] bool send_handshake(Deadline deadline);
  [[nodiscard]] ClientResult<void> open_session(Deadline deadline);
  [[nodiscard]] Deadline silence_deadline(Deadline deadline) const;
  void fail_over();
  void renew_idle_session();
  [[nodiscard]] bool write_some();
  [[nodiscard]] bool read_some();
  void take(const client::Frame& frame);
  void take_error(const client::Frame& frame);
  void redirect_to_next();
  void disconnect(std::string reason);
  void expire_session();
  void end(ClientError error);
  [[nodiscard]] ClientResult<Reply> take_result(std::uint64_t request);

  ClientOptions options_;
  std::vector<NodeAddress> nodes_;
  std::size_t node_index_ = 0;  ///< Index of the current node, or the next to try.
  std::optional<client::ClientSocket> socket_;
  client::FrameReader reader_;
  std::string output_;
  std::size_t written_ = 0;         ///< Bytes of output_ already sent.
  bool handshake_done_ = false;     ///< Applies to the current socket.
  bool asked_for_session_ = false;  ///< Applies to the current socket.
  bool needs_session_ = false;      ///< Set by a request, cleared on idle close.
  std::string disconnect_reason_;
  std::size_t redirects_ = 0;  ///< Count of not_leader errors since the last reply.
  std::chrono::steady_clock::time_point first_redirect_at_;
  std::chrono::steady_clock::time_point silent_since_;  ///< Start of the silence timeout.
  bool awaiting_reply_ = false;                         ///< A sent frame still needs a reply.

  wire::HelloOk node_;         ///< Latest handshake reply.
  std::uint64_t session_ = 0;  ///< Session to resume, or 0 for a new one.
  std::optional<MessageBuilder> builder_;
  std::uint64_t last_request_ = 0;
  std::chrono::steady_clock::time_point last_request_at_;  ///< Queries do not update this.
  client::PendingRequests outstanding_;
  std::unordered_map<std::uint64_t, ClientResult<Reply>> arrived_;
  std::optional<ClientError> fatal_error_;  ///< Returned by all later calls.
};

}  // namespace lockstep
