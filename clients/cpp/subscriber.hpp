// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps the subscriptions and watches of a client, and resumes them after a reconnect. They use a separate
/// connection from requests, so that events do not delay replies and can come from a follower. Not thread-safe.

#include <chrono>
#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <set>
#include <span>
#include <string_view>
#include <vector>

#include "clients/cpp/channel.hpp"

namespace lockstep::client {

/// Parses "end", "oldest" or a position.
[[nodiscard]] std::optional<SubscriptionStart> parse_subscription_start(std::string_view text);

class Subscriber {
 public:
  explicit Subscriber(Channel::Shared& shared);

  /// Starts a subscription or a watch, and returns its number. `target` is the part of the frame's payload that follows
  /// the wire::Subscribe or wire::Watch. The subscription fails unless it starts within the request timeout.
  [[nodiscard]] ClientResult<std::uint64_t> add(wire::FrameHeader header, std::span<const std::byte> target,
                                                const SubscriptionStart& start, Instant now);
  void unsubscribe(std::uint64_t id);
  [[nodiscard]] std::optional<SubscriptionItem> next_item();
  /// Returns true if the subscription has had no item yet.
  [[nodiscard]] bool is_starting(std::uint64_t id) const;
  /// Removes and returns the `start` or `failed` item with which a subscription begins. That item must be unread.
  [[nodiscard]] SubscriptionItem take_first_item(std::uint64_t id);

  void process(Instant now);
  /// Returns the time by which process() must be called again.
  [[nodiscard]] Instant deadline() const;

  [[nodiscard]] bool empty() const { return subscriptions_.empty(); }
  [[nodiscard]] bool has_item() const { return !items_.empty(); }
  [[nodiscard]] Channel& channel() { return channel_; }
  [[nodiscard]] const Channel& channel() const { return channel_; }

 private:
  struct Subscription {
    wire::FrameHeader header;
    std::vector<std::byte> target;
    wire::Subscribe from = {};      ///< Where to resume after a reconnect.
    std::int64_t credit_bytes = 0;  ///< Bytes of events that the node may still send on this connection.
    std::int64_t unread_bytes = 0;
    bool has_started = false;
    std::optional<Reply> result;  ///< The latest result of a watch.
    /// items_ holds one empty event of this watch, which gets the latest result when the application reads it.
    bool has_unread_result = false;

    [[nodiscard]] bool is_watch() const { return header.kind == wire::FrameKind::watch; }
    void read_result(SubscriptionItem& item);
  };

  struct StartDeadline {
    std::uint64_t id = 0;
    Instant at;
  };

  void end_late_starts();
  void send_subscribe(Subscription& subscription);
  void send_credit(Subscription& subscription);
  void on_response(const Response& response);
  void on_item(Subscription& subscription, const Response& response);
  void on_result(Subscription& watch, Reply result);
  void on_refusal(Subscription& watch, const Response& response);
  void report_start(Subscription& subscription, const StreamPosition& position);
  void resend_limited();
  [[nodiscard]] Instant resend_deadline() const;
  void end(std::uint64_t id, ClientError error);
  [[nodiscard]] bool expects_items() const;

  const Channel::Shared& shared_;
  Channel channel_;
  std::map<std::uint64_t, Subscription> subscriptions_;
  std::deque<SubscriptionItem> items_;
  std::deque<StartDeadline> start_deadlines_;  ///< In order of time.
  std::uint64_t last_id_ = 0;
  Instant now_;  ///< The argument of process().
  Instant silence_deadline_ = Instant::max();
  Instant token_deadline_ = Instant::max();
  std::set<std::uint64_t> limited_;  ///< The subscriptions that the node's rate limit has rejected on this connection.
  std::chrono::milliseconds limited_for_{0};
  Instant resend_at_;
};

}  // namespace lockstep::client
