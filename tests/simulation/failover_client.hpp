// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Connects a production client::Session to simulated members. The session finds the leader by itself, and retries
/// after a failure. Not thread-safe.

#include <chrono>
#include <cstdint>
#include <optional>
#include <random>
#include <span>
#include <string>
#include <utility>

#include "clients/cpp/session.hpp"
#include "tests/simulation/simulated_connection.hpp"
#include "tests/simulator/simulated_members.hpp"

namespace lockstep::testing {

class FailoverClient {
 public:
  /// A client without a token is anonymous.
  FailoverClient(SimulatedMembers& members, std::uint64_t seed, std::string token = {})
      : members_(members), random_(seed), token_(std::move(token)) {}
  virtual ~FailoverClient() = default;

  /// Returns true if the client can send.
  bool poll() {
    session_.prepare_request(now());
    if (!session_.is_connected()) {
      connect();
      return false;
    }
    read();
    if (session_.state() == State::handshaking && now() > handshake_by_) fail_over();
    if (session_.state() != State::ready) return false;
    write_all(session_, network(), connection_, now());
    if (!session_.pending().empty() && now() > session_.silence_deadline()) fail_over();
    return session_.state() == State::ready && session_.can_request() && session_.pending().window_used() < 50;
  }
  /// Reads the member's last responses. Call before its process ends.
  void on_member_end(std::uint32_t member) {
    if (!session_.is_connected() || member != member_) return;
    read();
    if (session_.is_connected()) session_.on_disconnected("the member has ended");
  }
  [[nodiscard]] bool is_idle() const { return session_.pending().empty(); }

 protected:
  /// Queues a request or query, and returns its number.
  std::uint64_t send(const wire::FrameHeader& header, std::span<const std::byte> payload) {
    return session_.send(header, payload);
  }
  /// Handles the first response to each request or query.
  virtual void on_response(const client::Response& response) = 0;

 private:
  using State = client::Session::State;
  static constexpr std::chrono::milliseconds timeout{300};

  [[nodiscard]] FakeNetwork& network() const { return members_.at(member_).network(perimeter_); }
  [[nodiscard]] client::Instant now() const {
    return client::Instant(std::chrono::nanoseconds(members_.clock().steady_ns()));
  }
  void connect() {
    if (session_.state() == State::failed) {
      session_ = client::Session({members_.size(), timeout, timeout});
      attempt_.reset();
    }
    if (!attempt_) attempt_ = session_.next_attempt(now(), client::Instant::max());
    if (!attempt_ || now() < attempt_->start_at) return;
    member_ = static_cast<std::uint32_t>(attempt_->node);
    handshake_by_ = std::exchange(attempt_, std::nullopt)->handshake_by;
    if (!members_.is_up(member_)) return session_.on_disconnected("the member is down");
    perimeter_ = random_();
    connection_ = network().connect();
    session_.set_token(token_);
    session_.on_connected();
    write_all(session_, network(), connection_, now());
  }
  void fail_over() {
    network().client_closes(connection_);
    session_.fail_over("timed out");
  }
  void read() {
    read_all(session_, network(), connection_, now(), [this](const client::Response& response) {
      if (response.was_pending) on_response(response);
    });
  }

  SimulatedMembers& members_;
  std::mt19937_64 random_;
  std::string token_;
  client::Session session_{{members_.size(), timeout, timeout}};
  std::optional<client::ConnectAttempt> attempt_;
  client::Instant handshake_by_;
  std::uint32_t member_ = 0;
  std::uint64_t perimeter_ = 0;
  io::ConnectionId connection_{};
};

}  // namespace lockstep::testing
