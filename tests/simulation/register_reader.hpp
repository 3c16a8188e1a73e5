// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Queries shared registers, one at a time, and records the results for linearizability checking. It uses the leader
/// search, backoff and timeouts of the production client::Session. It is not notified of leader changes, so it can
/// expose stale reads from a deposed leader.

#include <chrono>
#include <optional>
#include <random>
#include <vector>

#include "clients/cpp/session.hpp"
#include "tests/simulation/register_client.hpp"
#include "tests/simulation/simulated_connection.hpp"
#include "tests/simulator/simulated_members.hpp"

namespace lockstep::testing {

class RegisterReader {
 public:
  RegisterReader(SimulatedMembers& members, std::uint64_t seed) : members_(members), random_(seed) {}

  /// Connects if needed and reads replies. Then, at random, sends a query or switches to another member.
  void act() {
    if (!session_.is_connected()) return connect();
    read();
    if (session_.state() == State::handshaking && now() > handshake_by_) return fail_over();
    if (session_.state() != State::ready) return;
    if (session_.pending().empty() && below(4) == 0) below(50) == 0 ? fail_over() : send_query();
    write_all(session_, network(), connection_, now());
    if (!session_.pending().empty() && now() > session_.silence_deadline()) fail_over();
  }
  /// Reads replies sent before the crash, then drops the connection.
  void on_member_crash(std::uint32_t member) {
    if (!session_.is_connected() || member != member_) return;
    read();
    if (session_.is_connected()) session_.on_disconnected("the member crashed");
  }
  [[nodiscard]] std::uint64_t replied() const { return replied_.size(); }
  void report(RegisterHistory& history) const {
    for (const RegisterHistory::Operation& read : replied_) history.add(read);
  }

 private:
  using State = client::Session::State;
  static constexpr std::chrono::milliseconds timeout{300};

  std::uint64_t below(std::uint64_t bound) { return random_() % bound; }
  [[nodiscard]] std::int64_t now_ns() const { return members_.clock().steady_ns(); }
  [[nodiscard]] FakeNetwork& network() const { return members_.at(member_).network(perimeter_); }
  [[nodiscard]] client::Instant now() const { return client::Instant(std::chrono::nanoseconds(now_ns())); }

  void connect() {
    // A session's list of nodes is fixed, so start a new session when a member has joined.
    if (nodes_ != members_.size() || session_.state() == State::failed) {
      nodes_ = members_.size();
      session_ = client::Session({nodes_, timeout, timeout});
      attempt_.reset();
    }
    if (!attempt_) attempt_ = session_.next_attempt(now(), client::Instant::max());
    if (!attempt_ || now() < attempt_->start_at) return;
    member_ = static_cast<std::uint32_t>(attempt_->node);
    handshake_by_ = attempt_->handshake_by;
    attempt_.reset();
    if (!members_.is_up(member_)) return session_.on_disconnected("the member is down");
    ++perimeter_;
    connection_ = network().connect();
    session_.on_connected();
    write_all(session_, network(), connection_, now());
  }
  void fail_over() {
    network().client_closes(connection_);
    session_.fail_over("timed out");
  }
  void send_query() {
    query_ = {.key = below(RegisterClient::registers), .begin_ns = now_ns()};
    session_.send({.kind = wire::FrameKind::query,
                   .message_type = message_id<bank::GetTotal>,
                   .actor_type = name_id(Register::name),
                   .key = query_.key},
                  builder_.encode<bank::GetTotal>());
  }
  void read() {
    read_all(session_, network(), connection_, now(), [this](const client::Response& response) {
      // Before the first write the actor does not exist and the query fails. Treat that as reading 0.
      const bool unwritten = response.error.code == wire::WireError::trapped;
      if (response.kind != client::Response::Kind::reply && !unwritten) return;
      query_.value = unwritten ? 0 : amount_of(response);
      query_.end_ns = now_ns();
      replied_.push_back(query_);
    });
  }

  SimulatedMembers& members_;
  std::mt19937_64 random_;
  MessageBuilder builder_{1024};
  client::Session session_;
  std::size_t nodes_ = 0;
  std::optional<client::ConnectAttempt> attempt_;  ///< The next connection attempt, waiting for its start time.
  client::Instant handshake_by_;
  std::uint32_t member_ = 0;
  std::uint64_t perimeter_ = 0;
  io::ConnectionId connection_{};
  RegisterHistory::Operation query_;  ///< The latest query.
  std::vector<RegisterHistory::Operation> replied_;
};

}  // namespace lockstep::testing
