// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A bank client that adds faults to the production client::Session: it duplicates, reorders and drops requests, and
/// disconnects at random. Each request deposits 1 into a private account, so the balance counts executions. Duplicates
/// must return the original reply. Subclasses can supply other workloads.

#include <algorithm>
#include <map>
#include <random>
#include <span>
#include <string>
#include <vector>

#include "bank.hpp"
#include "clients/cpp/session.hpp"
#include "lockstep/detail/encode.hpp"
#include "lockstep/wire.hpp"
#include "runtime/testing/fake_network.hpp"
#include "tests/simulation/simulated_connection.hpp"

namespace lockstep::testing {

class SimulatedClient {
 public:
  SimulatedClient(std::uint64_t account, std::uint64_t seed) : account_(account), random_(seed) {
    session_.prepare_request({});
  }
  virtual ~SimulatedClient() = default;

  /// Reads replies, then randomly sends a new request, resends pending ones, disconnects or does nothing.
  void act(FakeNetwork& network) {
    if (!poll(network)) return;
    switch (below(8)) {
      case 0:
        if (below(4) == 0) disconnect(network);
        return;
      case 1:
        return send_duplicates(network);
      case 2:
      case 3:
        return;
      default:
        if (session_.can_request() && session_.pending().window_used() < 40) send_request(network);
    }
  }
  /// Retries pending requests without creating new ones.
  void finish(FakeNetwork& network) {
    if (poll(network) && below(4) == 0) send_duplicates(network);
  }
  /// Marks the connection as lost.
  void node_lost() { session_.on_disconnected("simulated fault"); }
  void read(FakeNetwork& network) {
    const std::uint64_t resuming = is_ready() ? 0 : session_.id();
    const bool had_session = session_.id() != 0;
    const bool was_closed = !network.is_open(connection_);
    read_all(session_, network, connection_, {}, [this](const client::Response& response) { on_response(response); });
    const bool has_expired = had_session && session_.id() == 0;
    if (has_expired && was_closed) ++expiries_read_after_close_;
    if (resuming == 0 || !is_ready()) return;
    ++resumed_;
    if (session_.id() != resuming) report_violation("the node resumed the wrong session");
  }

  void disconnect(FakeNetwork& network) {
    network.client_closes(connection_);
    node_lost();
  }

  [[nodiscard]] bool is_connected() const { return session_.is_connected(); }
  [[nodiscard]] bool all_replied() const { return session_.pending().empty(); }
  [[nodiscard]] std::uint64_t account() const { return account_; }
  [[nodiscard]] std::uint64_t replied() const { return replies_.size(); }
  [[nodiscard]] std::uint64_t sent() const { return session_.pending().next_number() - 1; }
  [[nodiscard]] std::uint64_t unknown() const { return unknown_; }
  [[nodiscard]] std::uint64_t resumed() const { return resumed_; }
  /// Returns the number of replies to requests that the client had abandoned when its session expired.
  [[nodiscard]] std::uint64_t late_replies() const { return late_replies_; }
  /// Returns how often the client read that its session had expired from a connection that the node had closed.
  [[nodiscard]] std::uint64_t expiries_read_after_close() const { return expiries_read_after_close_; }
  /// Returns true if this client is disconnected, and `other` now uses the ID of its last connection.
  [[nodiscard]] bool has_lost_id_to(const SimulatedClient& other) const {
    return !session_.is_connected() && other.session_.is_connected() && connection_ == other.connection_;
  }
  /// Returns the first violation (inconsistent replies, a duplicate balance or a rejection), or an empty string.
  [[nodiscard]] const std::string& violation() const { return violation_; }

 protected:
  /// Builds the next request: sets the target actor and message type in `header` and returns the payload.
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
  [[nodiscard]] bool is_ready() const { return session_.state() == client::Session::State::ready; }

  /// Sends and receives pending bytes. If disconnected, reconnects with probability 1/3. Returns is_ready().
  bool poll(FakeNetwork& network) {
    read(network);
    if (!session_.is_connected() && below(3) == 0) {
      connection_ = network.connect();
      session_.on_connected();
    }
    // After a reconnect, the session resends its requests in order. Sometimes discard that output, so that the node
    // sees only the shuffled retries of send_duplicates().
    if (is_ready() && !session_.output().empty() && below(2) == 0) session_.on_written(session_.output().size(), {});
    write_all(session_, network, connection_);
    return is_ready();
  }
  void send_request(FakeNetwork& network) {
    wire::FrameHeader header{.kind = wire::FrameKind::request};
    const auto payload = compose(header, session_.pending().next_number());
    session_.send(header, payload);
    write_all(session_, network, connection_);
  }
  /// Sends up to two copies of each pending request, in random order.
  void send_duplicates(FakeNetwork& network) {
    std::vector<std::uint64_t> numbers = session_.pending().numbers();
    std::ranges::shuffle(numbers, random_);
    std::string frames;
    for (const std::uint64_t number : numbers)
      for (std::uint64_t copies = below(3); copies > 0; --copies) session_.pending().append_to(frames, number);
    if (!frames.empty()) network.client_sends(connection_, frames);
  }

  void on_response(const client::Response& response) {
    const auto original = replies_.find(response.request);
    const bool is_duplicate = original != replies_.end();
    switch (response.kind) {
      case client::Response::Kind::reply:
        if (is_duplicate && original->second != amount_of(response))
          report_violation("a retried request got a reply that differs from its first reply");
        if (response.request > sent()) report_violation("reply to a request that was never sent");
        if (!response.was_pending && !is_duplicate) ++late_replies_;
        // Ignore the reply if its request was already answered, or was abandoned when the session expired.
        if (!response.was_pending) return;
        replies_[response.request] = amount_of(response);
        return on_first_reply(response.request, replies_[response.request]);
      case client::Response::Kind::error:
        // The node rejects a late duplicate request as stale once this client has acknowledged the original reply.
        if (is_duplicate && response.error.code == wire::WireError::stale) return;
        return report_violation("request rejected with error " +
                                std::to_string(static_cast<unsigned>(response.error.code)));
      case client::Response::Kind::too_large:
      case client::Response::Kind::stream_item:
        return report_violation("unexpected kind of response to a deposit");
      case client::Response::Kind::expired:
        ++unknown_;
    }
  }

  std::uint64_t account_;
  std::mt19937_64 random_;
  MessageBuilder builder_{1024};
  io::ConnectionId connection_{};
  client::Session session_;
  std::map<std::uint64_t, std::int64_t> replies_;   ///< Balance returned for each request number.
  std::map<std::int64_t, std::uint64_t> balances_;  ///< Number of the request that returned each balance.
  std::uint64_t unknown_ = 0;
  std::uint64_t resumed_ = 0;
  std::uint64_t late_replies_ = 0;
  std::uint64_t expiries_read_after_close_ = 0;
  std::string violation_;
};

}  // namespace lockstep::testing
