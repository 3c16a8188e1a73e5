// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/session.hpp"

#include <fmt/format.h>

#include <cstring>
#include <utility>

namespace lockstep::client {
namespace {

using wire::FrameKind;
using wire::WireError;

/// Decodes a reply, stream_item or error frame.
Response decode_response(const Frame& frame) {
  Response response{.is_refusal = (frame.header.flags & wire::flag_refused) != 0,
                    .request = frame.header.request,
                    .seq = frame.header.key,
                    .message_type = frame.header.message_type,
                    .payload = frame.payload};
  if (frame.header.kind == FrameKind::stream_item) response.kind = Response::Kind::stream_item;
  if (frame.header.kind != FrameKind::error) return response;
  response.kind = Response::Kind::error;
  if (frame.payload.size() < sizeof response.error) return response;
  std::memcpy(&response.error, frame.payload.data(), sizeof response.error);
  const auto text = frame.payload.subspan(sizeof response.error);
  response.text = {reinterpret_cast<const char*>(text.data()), text.size()};
  return response;
}

/// Returns a string member of an error that is JSON, as with capability_json. `start` has the form "NAME":". Escape
/// sequences other than those of a quote and a backslash stay as they are.
std::optional<std::string> json_member(std::string_view text, std::string_view start) {
  if (!text.starts_with('{') || !text.contains(start)) return std::nullopt;
  text.remove_prefix(text.find(start) + start.size());
  std::string value;
  for (; !text.empty() && text.front() != '"'; text.remove_prefix(1)) {
    if (text.starts_with(R"(\")") || text.starts_with(R"(\\)")) text.remove_prefix(1);
    value += text.front();
  }
  return value;
}

ClientError::Kind kind_of(WireError code) {
  if (code == WireError::trapped) return ClientError::Kind::trapped;
  if (code == WireError::incomplete) return ClientError::Kind::incomplete;
  if (code == WireError::pending) return ClientError::Kind::unknown;
  return code == WireError::reply_lost ? ClientError::Kind::reply_lost : ClientError::Kind::rejected;
}

}  // namespace

ClientError make_error(ClientError::Kind kind, std::string message) {
  return {.kind = kind, .message = std::move(message)};
}

ClientError Response::to_error() const {
  if (kind == Kind::expired)
    return make_error(ClientError::Kind::unknown,
                      "session expired before the reply arrived; the request may or may not have executed");
  if (kind == Kind::too_large) return make_error(ClientError::Kind::misuse, "message exceeds the node's payload limit");
  if (error.code == WireError{}) return make_error(ClientError::Kind::closed, "node sent a malformed error frame");
  ClientError result{.kind = kind_of(error.code), .code = error.code, .seq = seq};
  result.message = json_member(text, R"("message":")").value_or(std::string(text));
  // A reply that the node cannot convert to JSON has the code of a rejection.
  const std::string executed = json_member(text, R"("executed":")").value_or("no");
  if (result.kind == ClientError::Kind::rejected && executed != "no")
    result.kind = executed == "yes" ? ClientError::Kind::reply_lost : ClientError::Kind::unknown;
  if (error.code == WireError::rate_limited) result.retry_after = retry_after();
  if (spans_upgrade && result.kind == ClientError::Kind::rejected) {
    result.kind = ClientError::Kind::unknown;
    result.message += "; the request may have executed before the node was upgraded";
  }
  if (wire::reports_trap(error.code)) {
    result.trap = static_cast<TrapKind>(error.detail);
    result.message += fmt::format(" (trap {}: {})", trap_name(result.trap), trap_text(result.trap));
  }
  if (error.code == WireError::not_leader && error.detail != 0)
    result.message += fmt::format("; the leader is node {}", error.detail);
  // A node that knows why there is no leader has another text.
  if (error.code == WireError::not_leader && result.message.ends_with("is not the leader"))
    result.message +=
        " and knows of no leader; check with `lockstep cluster status` that a majority of the voters is running and "
        "connected";
  return result;
}

void Session::prepare_request(Instant now) {
  needs_session_ = true;
  last_request_at_ = now;
  if (id_ == 0) last_heartbeat_at_ = now;
  if (state_ != State::ready || session_requested_) return;
  silent_since_ = now;
  send_hello(State::opening_session, now);
}

std::uint64_t Session::send(const wire::FrameHeader& header, std::span<const std::byte> payload) {
  if (pending_.empty() && !has_abandoned_) awaiting_reply_ = false;
  const std::uint64_t number = pending_.add(header, payload);
  transmit();
  return number;
}

void Session::abandon(std::uint64_t request) {
  has_abandoned_ |= pending_.erase(request);
  transmit();
}

/// Appends the unsent messages to the output buffer, in order. Stops at a request that would exceed the limit on
/// requests in flight.
void Session::transmit() {
  if (reason_to_leave_) [[unlikely]]
    return;
  for (; first_unsent_ != pending_.next_number() && is_established() && !is_held(first_unsent_); ++first_unsent_) {
    if (!pending_.contains(first_unsent_)) continue;
    if (pending_.payload_bytes(first_unsent_) > payload_limit_)
      drop(first_unsent_, Response::Kind::too_large);
    else
      send_attempt(first_unsent_);
  }
}

void Session::send_attempt(std::uint64_t number) {
  pending_.append_to(output_, number);
  if (id_ != 0) pending_.count_attempt(number);
}

void Session::drop(std::uint64_t request, Response::Kind why) {
  pending_.erase(request);
  dropped_.push_back({.kind = why, .request = request});
}

/// Handles the error for a pending message. Returns true if the message stays pending, and will be sent again.
bool Session::keep_for_retry(const Response& response) {
  const WireError code = response.error.code;
  const std::uint64_t number = response.request;
  // The rate limit says nothing about an earlier attempt.
  if (code == WireError::rate_limited && pending_.attempts(number) > 1) {
    defer(number, response.retry_after());
    return true;
  }

  if (code == WireError::overload) {
    if ((capabilities_ & wire::capability_rate_limits) == 0) return false;
    rejection_ = response.to_error();
    pending_.withdraw_attempt(number);
    defer(number, search_.overload_pause(silent_since_));
    return true;
  }

  // A node that was halted during the handshake has granted no session.
  const bool lacks_session = code == WireError::no_session && id_ == 0;
  if (!is_node_state(code) && !lacks_session) return false;
  rejection_ = response.to_error();
  if (is_connected()) reason_to_leave_ = rejection_;
  return true;
}

/// Keeps a message pending for resend_limited().
void Session::defer(std::uint64_t number, Instant::duration pause) {
  if (!is_connected()) return;  // The next handshake resends it.
  limited_.insert(number);
  limited_for_ = pause;
  resend_at_ = silent_since_ + limited_for_;  // on_read() set silent_since_ when the error arrived.
}

/// Leaves the node once it has answered the stale queries, which even a halted node serves.
void Session::leave_if_drained() {
  if (!pending_.has_stale_query_before(first_unsent_)) leave_node(*reason_to_leave_);
}

void Session::resend_limited(Instant now) {
  for (int resent = 0; resent != limited_frames_per_wait && !limited_.empty(); ++resent) {
    const std::uint64_t number = limited_.extract(limited_.begin()).value();
    if (pending_.contains(number)) send_attempt(number);
  }
  resend_at_ = limited_.empty() ? now : now + limited_for_;
  transmit();
}

std::optional<Response> Session::next_response() {
  while (dropped_.empty()) {
    const auto frame = reader_.next();
    // A node may accept the handshake and then immediately send an error. So report the handshake to the leader search
    // as a success only after all received frames have been read.
    if (!frame && is_established()) search_.on_handshake();
    if (!frame && reason_to_leave_) [[unlikely]]
      leave_if_drained();
    if (!frame || state_ == State::failed) return std::nullopt;
    const wire::FrameHeader& header = frame->header;
    if (header.kind == FrameKind::reply || header.kind == FrameKind::stream_item ||
        (header.kind == FrameKind::error && header.request != 0)) {
      Response response = decode_response(*frame);
      if (header.kind == FrameKind::error && pending_.contains(header.request)) [[unlikely]] {
        if (keep_for_retry(response)) continue;
        // This error says nothing about an earlier attempt.
        if (response.error.code == WireError::no_session && pending_.attempts(header.request) > 1)
          response.kind = Response::Kind::expired;
      }
      response.spans_upgrade = header.request < first_request_of_release_ && may_have_run(header.request);
      response.was_pending = pending_.erase(header.request);
      if (response.was_pending || header.kind != FrameKind::error) search_.on_reply();
      transmit();
      return response;
    }
    if (is_connected()) on_control_frame(*frame);
  }
  const Response response = dropped_.back();
  dropped_.pop_back();
  return response;
}

bool Session::is_idle(Instant now) const {
  return state_ == State::ready && id_ != 0 && pending_.empty() && !needs_heartbeats() &&
         now - last_request_at_ >= std::chrono::milliseconds(node_.session_expiry_ms / 2);
}

Instant Session::heartbeat_deadline() const {
  if (!needs_heartbeats() || state_ != State::ready) return Instant::max();
  return last_heartbeat_at_ + std::chrono::milliseconds(node_.session_expiry_ms / 3);
}

void Session::send_heartbeat(Instant now) {
  last_heartbeat_at_ = now;
  if (awaits_heartbeat_) return fail_over("timed out waiting for the reply to a heartbeat");
  awaits_heartbeat_ = true;
  send_hello(State::ready, now);
}

void Session::close() {
  if (state_ == State::ready) append_frame(output_, {.kind = FrameKind::goodbye}, {});
  id_ = 0;
  needs_session_ = false;
}

std::optional<ConnectAttempt> Session::next_attempt(Instant now, Instant deadline) {
  if (state_ == State::disconnected && needs_token()) {
    state_ = State::failed;
    error_.message += no_newer_token;
  }
  if (state_ == State::failed) return std::nullopt;
  // A new leader waits one idle time for this client, which must not spend it on a frozen node.
  const Instant::duration heartbeat = std::chrono::milliseconds(node_.session_expiry_ms / 3);
  search_.limit_attempts(needs_heartbeats() ? std::max(heartbeat, 2 * fastest_handshake_) : Instant::duration::max());
  search_.keep_session(id_ != 0 ? 3 * heartbeat : Instant::duration::max());
  const auto attempt = search_.next(now, deadline);
  if (attempt) attempt_at_ = attempt->start_at;
  return attempt;
}

void Session::on_connected() {
  reader_.clear();
  hellos_.clear();
  token_ = next_token_;
  has_token_expired_ = false;
  is_node_incompatible_ = false;
  send_hello(State::handshaking, attempt_at_);
}

void Session::on_disconnected(std::string reason) {
  is_node_incompatible_ = false;
  if (is_established() && !search_.is_active()) search_.on_loss(silent_since_);
  end_connection(State::disconnected, make_error(ClientError::Kind::closed, std::move(reason)));
}

void Session::fail_over(std::string reason) {
  if (!search_.is_active()) search_.skip_node();
  end_connection(State::disconnected, make_error(ClientError::Kind::closed, std::move(reason)));
}

void Session::leave_node(ClientError cause) {
  if (!search_.is_active()) search_.on_redirect(silent_since_);
  rejection_ = cause;
  end_connection(State::disconnected, std::move(cause));
}

/// Disconnects from a node that this client cannot use. Other members may already run a later version.
void Session::reject_node(std::string reason) {
  on_disconnected(std::move(reason));
  is_node_incompatible_ = true;
}

void Session::on_written(std::size_t bytes, Instant now) {
  if (bytes != 0 && !awaiting_reply_) {
    awaiting_reply_ = true;
    silent_since_ = now;
  }
  written_ += bytes;
  if (written_ != output_.size()) return;
  output_.clear();
  written_ = 0;
}

void Session::on_read(std::size_t bytes, Instant now) {
  if (bytes == 0) return;
  silent_since_ = now;
  has_abandoned_ = awaits_heartbeat_ = false;
  reader_.added(bytes);
}

void Session::send_hello(State next, Instant now) {
  hellos_.push_back(now);
  wire::Hello hello{
      .capabilities = capabilities_, .resume_session = id_, .resume_secret = id_ == 0 ? 0 : node_.session_secret};
  if (needs_session_) hello.capabilities |= wire::capability_sessions;
  if (expiry_ms_ != 0) hello.capabilities |= wire::capability_heartbeats;
  hello.session_expiry_ms = expiry_ms_;
  hello.cluster_tag = cluster_tag_;
  hello.token_bytes = static_cast<std::uint32_t>(token_.size());
  const std::string payload = std::string(reinterpret_cast<const char*>(&hello), sizeof hello) + token_;
  append_frame(output_, {.kind = FrameKind::hello}, std::as_bytes(std::span(payload)));
  session_requested_ = needs_session_;
  state_ = next;
}

void Session::on_control_frame(const Frame& frame) {
  switch (frame.header.kind) {
    case FrameKind::hello_ok:
      return on_hello_ok(frame.payload);
    case FrameKind::members:
      members_.assign(reinterpret_cast<const char*>(frame.payload.data()), frame.payload.size());
      return;
    case FrameKind::error:
      rejection_ = decode_response(frame).to_error();
      return on_connection_error(*rejection_);
    case FrameKind::goodbye:
      return on_connection_error({.code = WireError::stopping, .message = "the node is stopping"});
    default:
      return end_connection(State::failed, make_error(ClientError::Kind::closed, "node sent an unexpected frame kind"));
  }
}

void Session::on_hello_ok(std::span<const std::byte> payload) {
  if (hellos_.empty()) return;
  const Instant sent_at = hellos_.front();
  hellos_.erase(hellos_.begin());
  if (state_ == State::ready) {  // The reply to a heartbeat.
    confirmed_until_ = sent_at + std::chrono::milliseconds(node_.session_expiry_ms);
    if (pending_.empty()) search_.on_reply();
    awaiting_reply_ = awaiting_reply_ && !pending_.empty();
    return;
  }
  const std::uint64_t previous_schema = node_.schema_id;
  wire::HelloOk node{.magic = 0};
  if (payload.size() >= offsetof(wire::HelloOk, cluster_tag))
    std::memcpy(&node, payload.data(), std::min(payload.size(), sizeof node));
  if (node.magic != wire::protocol_magic)
    return end_connection(State::failed, make_error(ClientError::Kind::unreachable, "server is not a lockstep node"));
  if (cluster_tag_ != 0 && node.cluster_tag != cluster_tag_)
    return on_connection_error({.code = WireError::wrong_cluster, .message = "the node belongs to another cluster"});
  node_ = node;
  cluster_tag_ = node_.cluster_tag;
  id_ = node_.session;
  confirmed_until_ = sent_at + std::chrono::milliseconds(node_.session_expiry_ms);
  if (state_ == State::handshaking) fastest_handshake_ = std::min(fastest_handshake_, silent_since_ - sent_at);
  if (node_.schema_id != previous_schema) first_request_of_release_ = first_unsent_;
  if (node_.release < min_release_)
    return reject_node("the node runs release " + std::to_string(node_.release) + ", but this client needs release " +
                       std::to_string(min_release_) + "; upgrade the nodes first");
  const bool uses_json = (capabilities_ & wire::capability_json) != 0;
  if (uses_json && (node_.capabilities & wire::capability_json) == 0)
    return reject_node("the node does not accept JSON payloads; upgrade it to lockstep 0.4 or later");
  payload_limit_ = uses_json ? 2 * std::uint64_t{node_.max_payload_bytes} + 4096 : node_.max_payload_bytes;
  if (std::exchange(state_, State::ready) == State::handshaking) {
    for (const std::uint64_t number : pending_.numbers())
      if (was_sent(number)) send_attempt(number);
  }
  transmit();
  if (needs_session_ && !session_requested_) send_hello(State::opening_session, silent_since_);
}

void Session::on_connection_error(ClientError cause) {
  switch (cause.code) {
    case WireError::no_session:
      // A request that may have executed must not be resent in a new session. The other messages stay pending.
      id_ = 0;
      for (const std::uint64_t number : pending_.numbers())
        if (may_have_run(number)) drop(number, Response::Kind::expired);
      break;
    case WireError::not_leader:
    case WireError::halted:
    case WireError::behind:
      // Use silent_since_ as the current time: on_read() set it when this error arrived.
      if (state_ == State::ready && !search_.is_active()) search_.on_redirect(silent_since_);
      break;
    case WireError::overload:
      if (state_ == State::ready && !search_.is_active()) search_.on_overload(silent_since_);
      break;
    case WireError::rate_limited:
      search_.on_rate_limit(silent_since_ + cause.retry_after);
      break;
    case WireError::unauthenticated:
      // A token that the node accepted at first has been revoked. Like an expired token, it may have a successor.
      if ((state_ == State::handshaking && !is_token_cached_) || token_.empty())
        return end_connection(State::failed, std::move(cause));
      [[fallthrough]];
    case WireError::token_expired:
      has_token_expired_ = true;
      break;
    case WireError::stopping:
      if (is_established() && !search_.is_active()) search_.on_loss(silent_since_);
      break;
    case WireError::wrong_cluster:
      is_node_incompatible_ = true;
      break;
    case WireError::session_moved:  // The node has handled the hello of an abandoned connection late.
      break;
    default:
      return end_connection(State::failed, std::move(cause));
  }
  end_connection(State::disconnected, std::move(cause));
}

/// Resets the connection. Moves to the next node if the handshake failed; otherwise the same node is retried first.
void Session::end_connection(State next, ClientError cause) {
  if (search_.is_active()) search_.skip_node();
  state_ = next;
  error_ = std::move(cause);
  reason_to_leave_.reset();
  limited_.clear();
  resend_at_ = {};
  output_.clear();
  written_ = 0;
}

}  // namespace lockstep::client
