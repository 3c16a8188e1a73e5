// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/subscriber.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

namespace lockstep::client {
namespace {

/// Flow control limit per subscription: the bytes of events that may be in transit or not yet read by the application.
constexpr std::int64_t window_bytes = 256 * 1024;
constexpr std::size_t max_subscriptions = 4096;
/// Extra time to wait before a silent connection counts as dead. While a stream has no events, the node sends only
/// periodic heartbeats, so this time must exceed the longest interval between them.
constexpr std::chrono::seconds heartbeat_allowance{3};

}  // namespace

Subscriber::Subscriber(Link::Shared& shared)
    : silence_timeout_(shared.options.silence_timeout),
      link_(shared, [this](const Response& response) { on_response(response); }) {}

ClientResult<std::uint64_t> Subscriber::subscribe(const Address& actor, std::string_view stream,
                                                  const SubscriptionStart& start) {
  if (link_.has_failed()) return std::unexpected(link_.error());
  if (subscriptions_.size() == max_subscriptions)
    return std::unexpected(
        make_error(ClientError::Kind::misuse, "the client has 4,096 subscriptions; create another client for more"));
  Subscription& added = subscriptions_[++last_id_];
  added.header = {.kind = wire::FrameKind::subscribe, .request = last_id_, .message_type = name_id(stream)};
  added.actor = actor;
  if (const auto* position = std::get_if<StreamPosition>(&start))
    added.from.position = *position;
  else
    added.from.start = std::get<StreamStart>(start);
  if (link_.is_ready()) send_subscribe(added);
  return last_id_;
}

void Subscriber::unsubscribe(std::uint64_t id) {
  if (subscriptions_.erase(id) != 0 && link_.is_ready())
    link_.session().send_once({.kind = wire::FrameKind::unsubscribe, .request = id}, {});
  std::erase_if(items_, [&](const SubscriptionItem& item) { return item.subscription == id; });
}

std::optional<SubscriptionItem> Subscriber::next_item() {
  std::optional<SubscriptionItem> item = take_front(items_);
  if (!item || item->kind != SubscriptionItem::Kind::event) return item;
  if (const auto found = subscriptions_.find(item->subscription); found != subscriptions_.end()) {
    found->second.unread_bytes -= static_cast<std::int64_t>(sizeof(wire::StreamItem) + item->message.payload().size());
    send_credit(found->second);
  }
  return item;
}

void Subscriber::process(Instant now) {
  const std::uint64_t handshakes = link_.handshakes();
  const bool has_read = link_.process(now, !empty());
  if (link_.handshakes() != handshakes && link_.is_ready())
    for (auto& [id, subscription] : subscriptions_) send_subscribe(subscription);
  while (link_.has_failed() && !empty()) end(subscriptions_.begin()->first, link_.error());

  if (!expects_items())
    silence_deadline_ = Instant::max();
  else if (has_read || silence_deadline_ == Instant::max())
    silence_deadline_ = deadline_after(now + heartbeat_allowance, silence_timeout_);
  else if (now >= silence_deadline_)
    link_.session().fail_over("timed out waiting for an event or a heartbeat");
}

Instant Subscriber::deadline() const {
  return std::min(link_.deadline(!empty()), silence_deadline_);
}

/// Returns true if the node should be sending events or heartbeats. It sends neither for a subscription that has used
/// up its flow control credit.
bool Subscriber::expects_items() const {
  return link_.is_ready() &&
         std::ranges::any_of(subscriptions_, [](const auto& entry) { return entry.second.credit_bytes > 0; });
}

void Subscriber::send_subscribe(Subscription& subscription) {
  subscription.credit_bytes = std::max<std::int64_t>(window_bytes - subscription.unread_bytes, 0);
  subscription.from.credit_bytes = static_cast<std::uint32_t>(subscription.credit_bytes);
  std::vector<std::byte> scratch;
  const auto payload =
      address_frame(subscription.header, subscription.actor, std::as_bytes(std::span(&subscription.from, 1)), scratch);
  link_.session().send_once(subscription.header, payload);
}

/// Allows the node to send more events, once at least half of the flow control window is free.
void Subscriber::send_credit(Subscription& subscription) {
  const std::int64_t free_bytes = window_bytes - subscription.unread_bytes - subscription.credit_bytes;
  if (free_bytes < window_bytes / 2 || !link_.is_ready()) return;
  subscription.credit_bytes += free_bytes;
  const wire::Credit credit{static_cast<std::uint32_t>(free_bytes)};
  link_.session().send_once({.kind = wire::FrameKind::credit, .request = subscription.header.request},
                            std::as_bytes(std::span(&credit, 1)));
}

void Subscriber::on_response(const Response& response) {
  const auto found = subscriptions_.find(response.request);
  if (found == subscriptions_.end() || !link_.is_ready()) return;
  if (response.kind == Response::Kind::stream_item && response.payload.size() >= sizeof(wire::StreamItem))
    return on_item(found->second, response);
  switch (response.error.code) {
    case wire::WireError::not_leader:
    case wire::WireError::halted:
    case wire::WireError::behind:
    case wire::WireError::overload:
    case wire::WireError::stopping:
      return link_.session().leave_node(response.to_error().message);
    default:
      return end(response.request, response.to_error());
  }
}

void Subscriber::on_item(Subscription& subscription, const Response& response) {
  using Kind = SubscriptionItem::Kind;
  wire::StreamItem item;
  std::memcpy(&item, response.payload.data(), sizeof item);
  const std::uint64_t id = response.request;
  // Every subscription begins with a `start` item, which gives a position to resume from. The node's first item may be
  // a warning that events were dropped (gap) or that the requested position is invalid (reset). In that case, `start`
  // keeps the requested position, so that a subscriber that resumes from it cannot miss the warning.
  if (!subscription.has_started) {
    subscription.has_started = true;
    items_.push_back(
        {id, Kind::start, item.kind == StreamItemKind::heartbeat ? item.position : subscription.from.position});
  }
  subscription.from = {.position = item.position};
  if (item.kind == StreamItemKind::gap) items_.push_back({id, Kind::gap, item.position});
  if (item.kind == StreamItemKind::reset) items_.push_back({id, Kind::reset, item.position});
  if (item.kind != StreamItemKind::event) return;
  subscription.credit_bytes -= std::ssize(response.payload);
  subscription.unread_bytes += std::ssize(response.payload);
  items_.push_back(
      {id, Kind::event, item.position, Reply(0, response.message_type, response.payload.subspan(sizeof item))});
}

void Subscriber::end(std::uint64_t id, ClientError error) {
  items_.push_back({id, SubscriptionItem::Kind::failed, subscriptions_.at(id).from.position, {}, std::move(error)});
  subscriptions_.erase(id);
}

}  // namespace lockstep::client
