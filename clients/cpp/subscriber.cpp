// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/subscriber.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <utility>

namespace lockstep::client {
namespace {

/// Flow control limit per subscription: the bytes of events that may be in transit or not yet read by the application.
constexpr std::int64_t window_bytes = 256 * 1024;
constexpr std::size_t max_subscriptions = 4096;
/// Every node accepts this much JSON in a frame.
constexpr std::size_t max_json_target_bytes = 4096;
/// Extra time to wait before a silent connection counts as dead. While a stream has no events, the node sends only
/// periodic heartbeats, so this time must exceed the longest interval between them.
constexpr std::chrono::seconds heartbeat_allowance{3};
/// How long subscriptions wait for the replacement of an expired token.
constexpr std::chrono::seconds token_allowance{10};

}  // namespace

std::optional<SubscriptionStart> parse_subscription_start(std::string_view text) {
  if (text == "end") return StreamStart::end;
  if (text == "oldest") return StreamStart::oldest;
  return StreamPosition::parse(text);
}

Subscriber::Subscriber(Channel::Shared& shared)
    : shared_(shared), channel_(shared, [this](const Response& response) { on_response(response); }) {
  channel_.session().add_capabilities(wire::capability_watches);
}

ClientResult<std::uint64_t> Subscriber::add(wire::FrameHeader header, std::span<const std::byte> target,
                                            const SubscriptionStart& start, Instant now) {
  if (channel_.has_failed()) return std::unexpected(channel_.error());
  if (subscriptions_.size() == max_subscriptions)
    return std::unexpected(
        make_error(ClientError::Kind::misuse, "the client has 4,096 subscriptions; create another client for more"));
  const std::size_t key_bytes = (header.flags & wire::flag_string_key) != 0 ? header.key : 0;
  const std::size_t limit_bytes = shared_.uses_json ? max_json_target_bytes : wire::max_watch_query_bytes;
  if (target.size() - key_bytes > limit_bytes)
    return std::unexpected(make_error(ClientError::Kind::misuse,
                                      fmt::format("a watch or a subscription may have at most {} bytes", limit_bytes)));
  header.request = ++last_id_;
  Subscription& added = subscriptions_[last_id_];
  added.header = header;
  added.target.assign(target.begin(), target.end());
  if (const auto* position = std::get_if<StreamPosition>(&start))
    added.from.position = *position;
  else
    added.from.start = std::get<StreamStart>(start);
  start_deadlines_.push_back({last_id_, deadline_after(now, shared_.options.request_timeout)});
  if (channel_.is_ready()) send_subscribe(added);
  return last_id_;
}

void Subscriber::unsubscribe(std::uint64_t id) {
  if (subscriptions_.erase(id) != 0 && channel_.is_ready())
    channel_.session().send_once({.kind = wire::FrameKind::unsubscribe, .request = id}, {});
  std::erase_if(items_, [&](const SubscriptionItem& item) { return item.subscription == id; });
}

std::optional<SubscriptionItem> Subscriber::next_item() {
  std::optional<SubscriptionItem> item = take_front(items_);
  if (!item || item->kind != SubscriptionItem::Kind::event) return item;
  const auto found = subscriptions_.find(item->subscription);
  if (found == subscriptions_.end()) return item;
  Subscription& subscription = found->second;
  if (subscription.is_watch()) {
    subscription.read_result(*item);
  } else {
    subscription.unread_bytes -= static_cast<std::int64_t>(sizeof(wire::StreamItem) + item->message.payload().size());
    send_credit(subscription);
  }
  return item;
}

bool Subscriber::is_starting(std::uint64_t id) const {
  const auto found = subscriptions_.find(id);
  return found != subscriptions_.end() && !found->second.has_started;
}

SubscriptionItem Subscriber::take_first_item(std::uint64_t id) {
  const auto found = std::ranges::find(items_, id, &SubscriptionItem::subscription);
  SubscriptionItem first = std::move(*found);
  items_.erase(found);
  return first;
}

void Subscriber::Subscription::read_result(SubscriptionItem& item) {
  item.position = from.position;
  item.message = Reply(0, result->message_type(), result->payload());
  has_unread_result = false;
}

void Subscriber::process(Instant now) {
  now_ = now;
  const std::uint64_t handshakes = channel_.handshakes();
  const bool has_read = channel_.process(now, !empty());
  if (channel_.handshakes() != handshakes && channel_.is_ready()) {
    limited_.clear();
    for (auto next = subscriptions_.begin(); next != subscriptions_.end();) {
      Subscription& subscription = next->second;
      ++next;  // send_subscribe() may end the subscription.
      send_subscribe(subscription);
    }
  }
  if (now >= resend_deadline()) resend_limited();

  if (empty() || !channel_.lacks_token(now))
    token_deadline_ = Instant::max();
  else if (token_deadline_ == Instant::max())
    token_deadline_ = now + token_allowance;
  const bool is_hopeless = channel_.has_failed() || channel_.has_no_compatible_node() || now >= token_deadline_;
  while (is_hopeless && !empty()) end(subscriptions_.begin()->first, channel_.error());
  end_late_starts();
  if (empty()) token_deadline_ = Instant::max();

  if (!expects_items())
    silence_deadline_ = Instant::max();
  else if (has_read || silence_deadline_ == Instant::max())
    silence_deadline_ = deadline_after(now + heartbeat_allowance, shared_.options.silence_timeout);
  else if (now >= silence_deadline_)
    channel_.session().fail_over("timed out waiting for an event or a heartbeat");
}

void Subscriber::end_late_starts() {
  for (; !start_deadlines_.empty(); start_deadlines_.pop_front()) {
    const auto [id, at] = start_deadlines_.front();
    if (!is_starting(id)) continue;
    if (at > now_) return;
    if (channel_.is_ready()) channel_.session().send_once({.kind = wire::FrameKind::unsubscribe, .request = id}, {});
    end(id, channel_.error());
  }
}

Instant Subscriber::deadline() const {
  const Instant start_by = start_deadlines_.empty() ? Instant::max() : start_deadlines_.front().at;
  return std::min({channel_.deadline(!empty()), silence_deadline_, token_deadline_, resend_deadline(), start_by});
}

Instant Subscriber::resend_deadline() const {
  return limited_.empty() || !channel_.is_ready() ? Instant::max() : resend_at_;
}

void Subscriber::resend_limited() {
  for (int resent = 0; resent != limited_frames_per_wait && !limited_.empty(); ++resent) {
    const auto found = subscriptions_.find(limited_.extract(limited_.begin()).value());
    if (found != subscriptions_.end()) send_subscribe(found->second);
  }
  resend_at_ = now_ + limited_for_;
}

/// Returns true if the node should be sending events or heartbeats. It sends neither for a subscription that has used
/// up its flow control credit.
bool Subscriber::expects_items() const {
  return channel_.is_ready() &&
         std::ranges::any_of(subscriptions_, [](const auto& entry) { return entry.second.credit_bytes > 0; });
}

void Subscriber::send_subscribe(Subscription& subscription) {
  if (subscription.is_watch() && (channel_.session().node().capabilities & wire::capability_watches) == 0)
    return end(subscription.header.request,
               {.kind = ClientError::Kind::rejected,
                .code = wire::WireError::unsupported,
                .message = "the node does not serve live queries; upgrade it to lockstep 0.4 or later"});
  subscription.credit_bytes = std::max<std::int64_t>(window_bytes - subscription.unread_bytes, 0);
  subscription.from.credit_bytes = static_cast<std::uint32_t>(subscription.credit_bytes);
  const auto interval_ms = std::clamp<std::int64_t>(shared_.options.watch_interval.count(), 0, UINT32_MAX);
  const wire::Watch watch{subscription.from.position, static_cast<std::uint32_t>(interval_ms),
                          subscription.from.credit_bytes};
  const std::span<const std::byte> start =
      subscription.is_watch() ? std::as_bytes(std::span(&watch, 1)) : std::as_bytes(std::span(&subscription.from, 1));
  std::vector<std::byte> payload(start.size() + subscription.target.size());
  std::ranges::copy(subscription.target, std::ranges::copy(start, payload.begin()).out);
  channel_.session().send_once(subscription.header, payload);
}

/// Allows the node to send more events, once at least half of the flow control window is free.
void Subscriber::send_credit(Subscription& subscription) {
  const std::int64_t free_bytes = window_bytes - subscription.unread_bytes - subscription.credit_bytes;
  if (free_bytes < window_bytes / 2 || !channel_.is_ready() || limited_.contains(subscription.header.request)) return;
  subscription.credit_bytes += free_bytes;
  const wire::Credit credit{static_cast<std::uint32_t>(free_bytes)};
  channel_.session().send_once({.kind = wire::FrameKind::credit, .request = subscription.header.request},
                               std::as_bytes(std::span(&credit, 1)));
}

void Subscriber::on_response(const Response& response) {
  const auto found = subscriptions_.find(response.request);
  if (found == subscriptions_.end() || !channel_.is_ready()) return;
  if (response.kind == Response::Kind::stream_item && response.payload.size() >= sizeof(wire::StreamItem))
    return on_item(found->second, response);
  if (response.kind == Response::Kind::reply) return on_refusal(found->second, response);
  if (is_node_state(response.error.code)) return channel_.session().leave_node(response.to_error());
  if (response.error.code != wire::WireError::rate_limited) return end(response.request, response.to_error());

  found->second.credit_bytes = 0;
  limited_.insert(response.request);
  limited_for_ = response.retry_after();
  resend_at_ = now_ + limited_for_;
}

void Subscriber::on_item(Subscription& subscription, const Response& response) {
  using Kind = SubscriptionItem::Kind;
  wire::StreamItem item;
  std::memcpy(&item, response.payload.data(), sizeof item);
  const std::uint64_t id = response.request;
  // Every subscription begins with a `start` item, which gives a position to resume from. The node's first item may be
  // a warning that events were dropped (gap) or that the requested position is invalid (reset). In that case, `start`
  // keeps the requested position, so that a subscriber that resumes from it cannot miss the warning. A watch starts
  // only once its query has run.
  if (item.kind != StreamItemKind::heartbeat)
    report_start(subscription, subscription.from.position);
  else if (!subscription.is_watch())
    report_start(subscription, item.position);
  subscription.from = {.position = item.position};
  if (item.kind == StreamItemKind::gap) items_.push_back({id, Kind::gap, item.position});
  if (item.kind == StreamItemKind::reset) items_.push_back({id, Kind::reset, item.position});
  if (item.kind != StreamItemKind::event) return;
  subscription.credit_bytes -= std::ssize(response.payload);
  Reply message(0, response.message_type, response.payload.subspan(sizeof item));
  if (subscription.is_watch()) return on_result(subscription, std::move(message));
  subscription.unread_bytes += std::ssize(response.payload);
  items_.push_back({id, Kind::event, item.position, std::move(message)});
}

void Subscriber::on_result(Subscription& watch, Reply result) {
  send_credit(watch);
  // The first result after a reconnect may repeat the last one.
  if (watch.result && watch.result->message_type() == result.message_type() &&
      std::ranges::equal(watch.result->payload(), result.payload()))
    return;
  watch.result = std::move(result);
  if (!watch.has_unread_result) items_.push_back({watch.header.request, SubscriptionItem::Kind::event});
  watch.has_unread_result = true;
}

void Subscriber::on_refusal(Subscription& watch, const Response& response) {
  report_start(watch, watch.from.position);
  end(response.request, make_error(ClientError::Kind::rejected, "the actor refused the query"));
  items_.back().message = Reply(0, response.message_type, response.payload, true);
}

void Subscriber::report_start(Subscription& subscription, const StreamPosition& position) {
  if (!subscription.has_started)
    items_.push_back({subscription.header.request, SubscriptionItem::Kind::start, position});
  subscription.has_started = true;
}

void Subscriber::end(std::uint64_t id, ClientError error) {
  Subscription& subscription = subscriptions_.at(id);
  for (auto item = items_.rbegin(); subscription.has_unread_result; ++item)
    if (item->subscription == id && item->kind == SubscriptionItem::Kind::event) subscription.read_result(*item);
  items_.push_back({id, SubscriptionItem::Kind::failed, subscription.from.position, {}, std::move(error)});
  subscriptions_.erase(id);
}

}  // namespace lockstep::client
