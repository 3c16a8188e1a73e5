// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Queries shared registers, one at a time, and records the results for linearizability checking. It connects to a
/// random member and does not follow leader changes, so it can expose stale reads from a deposed leader. It switches
/// members after a rejection or timeout.

#include <cstring>
#include <optional>
#include <random>
#include <string>
#include <vector>

#include "tests/simulation/register_client.hpp"
#include "tools/sim/simulated_members.hpp"

namespace lockstep::testing {

class RegisterReader {
 public:
  RegisterReader(SimulatedMembers& members, std::uint64_t seed) : members_(members), random_(seed) {}

  /// Performs one random step.
  void act() {
    if (!at_) return go_to(static_cast<std::uint32_t>(below(members_.size())));
    read();
    if (!at_) return;
    if (asked_ && now_ns() > asked_->begin_ns + longest_wait_ns) return leave();
    if (!asked_ && below(4) == 0) below(50) == 0 ? leave() : ask();
  }
  /// Reads replies sent before the crash, then drops the connection.
  void on_member_crash(std::uint32_t member) {
    if (at_ == member) read();
    if (at_ == member) forget();
  }
  [[nodiscard]] std::uint64_t replied() const { return replied_.size(); }
  void report(RegisterHistory& history) const {
    for (const RegisterHistory::Operation& read : replied_) history.add(read);
  }

 private:
  static constexpr std::int64_t longest_wait_ns = 300'000'000;

  std::uint64_t below(std::uint64_t bound) { return random_() % bound; }
  [[nodiscard]] std::int64_t now_ns() const { return members_.clock().steady_ns(); }
  [[nodiscard]] FakeNetwork& network() const { return members_.at(*at_).network(); }

  void go_to(std::uint32_t member) {
    if (!members_.is_up(member)) return;
    at_ = member;
    connection_ = network().connect();
    const wire::Hello hello{.capabilities = wire::capability_queries};
    wire::FrameHeader header;
    header.kind = wire::FrameKind::hello;
    send(header, std::as_bytes(std::span(&hello, 1)));
  }
  void leave() {
    network().client_closes(connection_);
    forget();
  }
  void forget() {
    at_.reset();
    asked_.reset();
    input_.clear();
  }

  void ask() {
    asked_ = RegisterHistory::Operation{.key = below(RegisterClient::registers), .begin_ns = now_ns()};
    wire::FrameHeader header;
    header.kind = wire::FrameKind::query;
    header.request = ++last_query_;
    header.actor_type = name_id(Register::name);
    header.message_type = message_id<bank::GetTotal>;
    header.key = asked_->key;
    send(header, builder_.encode<bank::GetTotal>());
  }
  void send(wire::FrameHeader header, std::span<const std::byte> payload) {
    header.length = static_cast<std::uint32_t>(payload.size());
    std::string bytes(reinterpret_cast<const char*>(&header), sizeof header);
    network().client_sends(connection_, bytes.append(reinterpret_cast<const char*>(payload.data()), payload.size()));
  }

  void read() {
    input_ += network().client_reads(connection_);
    while (at_ && input_.size() >= sizeof(wire::FrameHeader)) {
      wire::FrameHeader header;
      std::memcpy(&header, input_.data(), sizeof header);
      if (input_.size() < sizeof header + header.length) break;
      const std::string payload = input_.substr(sizeof header, header.length);
      input_.erase(0, sizeof header + header.length);
      take(header, payload);
    }
    if (at_ && !network().is_open(connection_)) forget();
  }
  void take(const wire::FrameHeader& header, const std::string& payload) {
    if (header.kind == wire::FrameKind::hello_ok) return;
    if (header.kind == wire::FrameKind::reply) {
      alignas(16) std::byte aligned[256];
      std::memcpy(aligned, payload.data(), payload.size());
      return note(decode<bank::Balance>(aligned).amount());
    }
    wire::ErrorBody body;
    std::memcpy(&body, payload.data(), sizeof body);
    if (header.request == 0) return leave();
    if (body.code == wire::WireError::trapped) note(0);  // The actor does not exist before the first write.
  }
  void note(std::int64_t value) {
    asked_->value = value;
    asked_->end_ns = now_ns();
    replied_.push_back(*asked_);
    asked_.reset();
  }

  SimulatedMembers& members_;
  std::mt19937_64 random_;
  MessageBuilder builder_{1024};
  std::optional<std::uint32_t> at_;  ///< Connected member.
  io::ConnectionId connection_{};
  std::string input_;
  std::uint64_t last_query_ = 0;
  std::optional<RegisterHistory::Operation> asked_;
  std::vector<RegisterHistory::Operation> replied_;
};

}  // namespace lockstep::testing
