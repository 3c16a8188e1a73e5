// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A bank client that randomly duplicates and reorders requests, disconnects, and resumes its session. Each request
/// deposits 1 into a private account, so the balance counts executions. Retries must return the original reply.
/// Subclasses can supply other workloads.

#include <algorithm>
#include <cstring>
#include <map>
#include <random>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "bank.hpp"
#include "lockstep/detail/encode.hpp"
#include "lockstep/wire.hpp"
#include "runtime/testing/fake_network.hpp"

namespace lockstep::testing {

class SimulatedClient {
 public:
  SimulatedClient(std::uint64_t account, std::uint64_t seed) : account_(account), random_(seed) {}
  virtual ~SimulatedClient() = default;

  /// Performs one random step. Reads before reconnecting, because missing a final no_session error would make the
  /// client retry an expired session forever.
  void act(FakeNetwork& network) {
    read(network);
    if (!connected_ || !network.is_open(connection_)) return connect(network);
    if (!handshake_done_) return;
    switch (below(8)) {
      case 0:
        if (below(4) == 0) cut(network);
        return;
      case 1:
        return send_again(network);
      case 2:
      case 3:
        return;
      default:
        if (next_ - oldest() < 40) send(network, *outstanding_.insert(next_++).first);
    }
  }
  /// Retries pending requests without creating new ones.
  void finish(FakeNetwork& network) {
    read(network);
    if (!connected_ || !network.is_open(connection_)) return connect(network);
    if (handshake_done_ && below(4) == 0) send_again(network);
  }
  /// Marks the connection as lost.
  void node_lost() { connected_ = handshake_done_ = false; }
  void read(FakeNetwork& network) {
    if (!connected_) return;  // A restarted node may have reused the connection id.
    input_ += network.client_reads(connection_);
    while (input_.size() >= sizeof(wire::FrameHeader)) {
      wire::FrameHeader header;
      std::memcpy(&header, input_.data(), sizeof header);
      if (input_.size() < sizeof header + header.length) return;
      take(header, input_.substr(sizeof header, header.length));
      input_.erase(0, sizeof header + header.length);
    }
  }

  [[nodiscard]] bool all_replied() const { return outstanding_.empty(); }
  [[nodiscard]] std::uint64_t account() const { return account_; }
  [[nodiscard]] std::uint64_t replied() const { return replies_.size(); }
  [[nodiscard]] std::uint64_t sent() const { return next_ - 1; }
  [[nodiscard]] std::uint64_t unknown() const { return unknown_; }
  [[nodiscard]] std::uint64_t resumed() const { return resumed_; }
  /// Returns the first violation (inconsistent replies, a duplicate balance or a rejection), or an empty string.
  [[nodiscard]] const std::string& violation() const { return violation_; }

 protected:
  /// Sets the target and type in `header` and returns the payload. Must produce the same request on every retry.
  virtual std::span<const std::byte> compose(wire::FrameHeader& header, std::uint64_t /*number*/) {
    header.message_type = message_id<bank::Deposit>;
    header.actor_type = name_id(bank::Branch::name);
    header.key = account_ % bank::branches;
    return builder_.encode<bank::Deposit>(account_, std::int64_t{1});
  }
  /// Handles the first reply to each request.
  virtual void on_first_reply(std::uint64_t number, std::int64_t value) {
    if (!balances_.emplace(value, number).second) report_violation("two deposits returned the same balance");
  }

  std::uint64_t below(std::uint64_t bound) { return random_() % bound; }
  void report_violation(std::string text) {
    if (violation_.empty()) violation_ = std::move(text);
  }
  MessageBuilder& builder() { return builder_; }

 private:
  [[nodiscard]] std::uint64_t oldest() const { return outstanding_.empty() ? next_ : *outstanding_.begin(); }

  void connect(FakeNetwork& network) {
    if (below(3) != 0) return;
    connection_ = network.connect();
    connected_ = true;
    handshake_done_ = false;
    input_.clear();
    wire::Hello hello;
    hello.capabilities = wire::capability_sessions;
    hello.resume_session = session_;
    hello.resume_secret = secret_;
    wire::FrameHeader header;
    header.kind = wire::FrameKind::hello;
    write(network, header, {reinterpret_cast<const char*>(&hello), sizeof hello});
  }
  void cut(FakeNetwork& network) {
    network.client_closes(connection_);
    node_lost();
  }

  void send(FakeNetwork& network, std::uint64_t number) {
    wire::FrameHeader header;
    const std::span<const std::byte> payload = compose(header, number);
    header.kind = wire::FrameKind::request;
    header.request = number;
    header.ack_distance = static_cast<std::uint16_t>(number - std::min(number, oldest()));
    write(network, header, {reinterpret_cast<const char*>(payload.data()), payload.size()});
  }
  /// Resends each pending request up to twice, in random order.
  void send_again(FakeNetwork& network) {
    std::vector<std::uint64_t> numbers(outstanding_.begin(), outstanding_.end());
    std::ranges::shuffle(numbers, random_);
    for (const std::uint64_t number : numbers) {
      for (std::uint64_t copies = below(3); copies > 0; --copies) send(network, number);
    }
  }
  static void write(FakeNetwork& network, io::ConnectionId to, wire::FrameHeader header, std::string_view payload) {
    header.length = static_cast<std::uint32_t>(payload.size());
    std::string bytes(reinterpret_cast<const char*>(&header), sizeof header);
    network.client_sends(to, bytes.append(payload));
  }
  void write(FakeNetwork& network, const wire::FrameHeader& header, std::string_view payload) {
    write(network, connection_, header, payload);
  }

  void take(const wire::FrameHeader& header, const std::string& payload) {
    switch (header.kind) {
      case wire::FrameKind::hello_ok: {
        wire::HelloOk ok;
        std::memcpy(&ok, payload.data(), sizeof ok);
        if (session_ != 0) ++resumed_;
        if (session_ != 0 && ok.session != session_) report_violation("the node resumed the wrong session");
        session_ = ok.session;
        secret_ = ok.session_secret;
        handshake_done_ = true;
        return;
      }
      case wire::FrameKind::reply:
        return take_reply(header.request, payload);
      case wire::FrameKind::error: {
        wire::ErrorBody body;
        std::memcpy(&body, payload.data(), sizeof body);
        return take_error(header.request, body.code);
      }
      default:
        return;
    }
  }
  void take_reply(std::uint64_t number, const std::string& payload) {
    // Ignore replies from an expired session. The expiry error can overtake them because it comes from another
    // executor.
    if (number < first_) return;
    alignas(16) std::byte aligned[256];
    std::memcpy(aligned, payload.data(), payload.size());
    const std::int64_t balance = decode<bank::Balance>(aligned).amount();
    const auto [first, is_new] = replies_.try_emplace(number, balance);
    outstanding_.erase(number);
    if (!is_new && first->second != balance) report_violation("a retry returned a different reply");
    if (is_new) on_first_reply(number, balance);
  }
  void take_error(std::uint64_t number, wire::WireError code) {
    if (number == 0 && code == wire::WireError::no_session) {
      // Pending requests now have unknown outcomes. Start a new session.
      unknown_ += outstanding_.size();
      outstanding_.clear();
      first_ = next_;
      session_ = secret_ = 0;
      return;
    }
    if (number == 0) return;  // Connection-level error, such as overload.
    // A delayed duplicate is rejected as stale once its reply has been acknowledged.
    if (code == wire::WireError::stale && replies_.contains(number)) return;
    report_violation("request rejected with error " + std::to_string(static_cast<unsigned>(code)));
  }

  std::uint64_t account_;
  std::mt19937_64 random_;
  MessageBuilder builder_{1024};
  io::ConnectionId connection_{};
  bool connected_ = false;
  bool handshake_done_ = false;
  std::string input_;
  std::uint64_t session_ = 0;
  std::uint64_t secret_ = 0;
  std::uint64_t first_ = 1;  ///< First request number of the current session.
  std::uint64_t next_ = 1;
  std::set<std::uint64_t> outstanding_;             ///< Pending request numbers.
  std::map<std::uint64_t, std::int64_t> replies_;   ///< Request number to balance.
  std::map<std::int64_t, std::uint64_t> balances_;  ///< Balance to request number.
  std::uint64_t unknown_ = 0;
  std::uint64_t resumed_ = 0;
  std::string violation_;
};

}  // namespace lockstep::testing
