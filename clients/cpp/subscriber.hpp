// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps the subscriptions of an AsyncClient, and resumes them after a reconnect. Subscriptions use a separate
/// connection from requests, so that events do not delay replies and can come from a follower. Not thread-safe.

#include <chrono>
#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <string_view>

#include "clients/cpp/link.hpp"
#include "lockstep/address.hpp"

namespace lockstep::client {

class Subscriber {
 public:
  explicit Subscriber(Link::Shared& shared);

  [[nodiscard]] ClientResult<std::uint64_t> subscribe(const Address& actor, std::string_view stream,
                                                      const SubscriptionStart& start);
  void unsubscribe(std::uint64_t id);
  [[nodiscard]] std::optional<SubscriptionItem> next_item();

  void process(Instant now);
  /// Returns the time by which process() must be called again.
  [[nodiscard]] Instant deadline() const;

  [[nodiscard]] bool empty() const { return subscriptions_.empty(); }
  [[nodiscard]] const Link& link() const { return link_; }

 private:
  struct Subscription {
    wire::FrameHeader header;
    Address actor;
    wire::Subscribe from = {};      ///< Where to resume after a reconnect.
    std::int64_t credit_bytes = 0;  ///< Bytes of events that the node may still send on this connection.
    std::int64_t unread_bytes = 0;
    bool has_started = false;
  };

  void send_subscribe(Subscription& subscription);
  void send_credit(Subscription& subscription);
  void on_response(const Response& response);
  void on_item(Subscription& subscription, const Response& response);
  void end(std::uint64_t id, ClientError error);
  [[nodiscard]] bool expects_items() const;

  std::chrono::milliseconds silence_timeout_;
  Link link_;
  std::map<std::uint64_t, Subscription> subscriptions_;
  std::deque<SubscriptionItem> items_;
  std::uint64_t last_id_ = 0;
  Instant silence_deadline_ = Instant::max();
};

}  // namespace lockstep::client
