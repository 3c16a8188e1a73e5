// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Sends the requests and queries of a client, and produces one completion for each. Not thread-safe.

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <optional>
#include <span>

#include "clients/cpp/channel.hpp"
#include "lockstep/async_client.hpp"

namespace lockstep::client {

class RequestChannel {
 public:
  explicit RequestChannel(Channel::Shared& shared);
  ~RequestChannel() { close(); }

  /// Asks the node to end the session, and disconnects.
  void close() { channel_.close(std::chrono::steady_clock::now()); }

  [[nodiscard]] ClientResult<std::uint64_t> send(const wire::FrameHeader& header, std::span<const std::byte> payload,
                                                 Instant now);
  void abandon(std::uint64_t request);
  [[nodiscard]] std::optional<AsyncClient::Completion> next_completion() { return take_front(completions_); }
  [[nodiscard]] bool has_completion() const { return !completions_.empty(); }

  void process(Instant now);
  /// Returns the time by which process() must be called again.
  [[nodiscard]] Instant deadline() const;

  [[nodiscard]] std::size_t in_flight() const { return session().pending().size() + completions_.size(); }
  [[nodiscard]] bool is_flushed() const {
    return session().output().empty() && (channel_.is_ready() || session().pending().empty());
  }
  [[nodiscard]] Channel& channel() { return channel_; }
  [[nodiscard]] const Channel& channel() const { return channel_; }
  [[nodiscard]] const Session& session() const { return channel_.session(); }

 private:
  struct Timeout {
    std::uint64_t request = 0;
    Instant at;
  };

  [[nodiscard]] bool needs_channel() const {
    return !session().pending().empty() || channel_.awaits_first_handshake() || session().needs_heartbeats();
  }
  [[nodiscard]] Instant silence_deadline() const;
  [[nodiscard]] ClientError failure_of(std::uint64_t request) const;
  void process_channel(Instant now);
  void on_response(const Response& response);
  void give_up(std::span<const std::uint64_t> requests);

  const ClientOptions& options_;
  Channel channel_;
  std::deque<Timeout> timeouts_;  ///< In order of time.
  std::deque<AsyncClient::Completion> completions_;
  /// How many nodes in a row the client has left because they sent nothing. Each such failover lengthens the wait on
  /// the next node, so that a slow query can eventually finish.
  int silent_failovers_ = 0;
};

}  // namespace lockstep::client
