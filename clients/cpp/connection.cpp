// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/connection.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <thread>
#include <tuple>
#include <utility>

namespace lockstep {
namespace {

using client::Frame;
using Kind = ClientError::Kind;
using std::chrono::steady_clock;

/// send() flushes automatically once this many bytes are queued.
constexpr std::size_t flush_bytes = 64 * 1024;

/// Caps the payload limit advertised by the node.
constexpr std::uint32_t largest_message_bytes = 64U << 20U;

/// Bounds for the reconnect backoff, which is 1/8 of the outage so far. This keeps failover fast and limits retries
/// during long outages.
constexpr std::chrono::milliseconds shortest_pause{5};
constexpr std::chrono::milliseconds longest_pause{250};

ClientError error_of(Kind kind, std::string message) {
  return {kind, {}, TrapKind::none, std::move(message)};
}

Kind kind_of(wire::WireError code) {
  if (code == wire::WireError::trapped) return Kind::trapped;
  if (code == wire::WireError::halted) return Kind::unknown;
  return code == wire::WireError::reply_lost ? Kind::reply_lost : Kind::rejected;
}

ClientError error_of(const Frame& frame) {
  wire::ErrorBody body;
  if (frame.payload.size() < sizeof body) return error_of(Kind::closed, "node sent a malformed error frame");
  std::memcpy(&body, frame.payload.data(), sizeof body);
  const auto text = frame.payload.subspan(sizeof body);
  ClientError error = error_of(kind_of(body.code), {reinterpret_cast<const char*>(text.data()), text.size()});
  error.code = body.code;
  if (error.kind == Kind::trapped) error.trap = static_cast<TrapKind>(body.detail);
  if (error.code == wire::WireError::not_leader && body.detail != 0)
    error.message += fmt::format("; the leader is node {}", body.detail);
  return error;
}

}  // namespace

Client::Connection::Connection(const ClientOptions& options) : options_(options) {
  nodes_.push_back({options.host, options.port});
  nodes_.insert(nodes_.end(), options.others.begin(), options.others.end());
}

Client::Connection::Deadline Client::Connection::request_deadline() const {
  return steady_clock::now() + options_.request_timeout;
}

ClientResult<void> Client::Connection::open() {
  if (dial_each(steady_clock::now() + options_.connect_timeout, {})) return {};
  if (!fatal_error_) return std::unexpected(error_of(Kind::unreachable, disconnect_reason_));
  ClientError error = *fatal_error_;
  if (error.kind == Kind::closed) error.kind = Kind::unreachable;
  return std::unexpected(std::move(error));
}

/// Tries each node once and keeps the first working connection. The handshake may exceed a node's share of the timeout,
/// up to `handshake_deadline`, because resuming a session requires a commit.
bool Client::Connection::dial_each(Deadline deadline, Deadline handshake_deadline) {
  for (std::size_t tries = 0; tries < nodes_.size() && !fatal_error_; ++tries) {
    // Split the remaining time evenly among the untried nodes.
    const auto now = steady_clock::now();
    const Deadline share = now + (deadline - now) / static_cast<int>(nodes_.size() - tries);
    if (dial(share, std::max(share, std::min(handshake_deadline, now + options_.silence_timeout)))) return true;
    node_index_ = (node_index_ + 1) % nodes_.size();
  }
  return false;
}

/// Connects, performs the handshake and requeues pending requests. On failure, sets disconnect_reason_ or fatal_error_.
bool Client::Connection::dial(Deadline deadline, Deadline handshake_deadline) {
  const NodeAddress& node = nodes_[node_index_];
  auto socket = client::ClientSocket::connect(node.host, node.port, deadline);
  if (!socket) {
    disconnect_reason_ = std::move(socket.error());
    return false;
  }
  socket_.emplace(std::move(*socket));
  reader_ = client::FrameReader();
  output_.clear();
  written_ = 0;
  if (!send_handshake(handshake_deadline)) {
    if (socket_) disconnect("timed out");
    disconnect_reason_ = fmt::format("handshake with {}:{} failed: {}", node.host, node.port, disconnect_reason_);
    return false;
  }
  if (!builder_) builder_.emplace(std::min(node_.max_payload_bytes, largest_message_bytes));
  outstanding_.append_to(output_);
  silent_since_ = steady_clock::now();
  return true;
}

bool Client::Connection::send_handshake(Deadline deadline) {
  handshake_done_ = false;
  asked_for_session_ = needs_session_;
  wire::Hello hello;
  hello.capabilities = wire::capability_queries;
  if (asked_for_session_) hello.capabilities |= wire::capability_sessions;
  hello.resume_session = session_;
  hello.resume_secret = session_ == 0 ? 0 : node_.session_secret;
  wire::FrameHeader header;
  header.kind = wire::FrameKind::hello;
  client::append_frame(output_, header, std::as_bytes(std::span(&hello, 1)));
  while (!handshake_done_) {
    const bool wrote = write_some();
    const bool read = read_some();
    if (fatal_error_ || !socket_) return false;
    if (!handshake_done_ && !wrote && !read && !socket_->wait(written_ != output_.size(), deadline)) return false;
  }
  session_ = node_.session;
  return true;
}

/// Requests a session. A halted node grants none and reports the error in its reply to the request.
ClientResult<void> Client::Connection::open_session(Deadline deadline) {
  needs_session_ = true;
  while (!socket_ || !asked_for_session_) {
    if (!socket_) {
      if (auto back = reconnect(deadline); !back) return back;
      continue;
    }
    silent_since_ = steady_clock::now();
    if (send_handshake(silence_deadline(deadline))) continue;
    if (fatal_error_) return std::unexpected(*fatal_error_);
    if (socket_) fail_over();
  }
  return {};
}

/// Returns the time at which to stop waiting for the current node.
Client::Connection::Deadline Client::Connection::silence_deadline(Deadline deadline) const {
  return nodes_.size() == 1 ? deadline : std::min(deadline, silent_since_ + options_.silence_timeout);
}

void Client::Connection::fail_over() {
  disconnect(
      fmt::format("timed out waiting for a reply from {}:{}", nodes_[node_index_].host, nodes_[node_index_].port));
  node_index_ = (node_index_ + 1) % nodes_.size();
}

ClientResult<void> Client::Connection::reconnect(Deadline deadline) {
  const auto began = redirects_ == 0 ? steady_clock::now() : first_redirect_at_;
  // If every node replied not_leader, back off before the next round.
  bool waits = redirects_ != 0 && redirects_ % nodes_.size() == 0;
  while (true) {
    if (!std::exchange(waits, false) &&
        dial_each(std::min(deadline, steady_clock::now() + options_.connect_timeout), deadline))
      return {};
    if (fatal_error_) return std::unexpected(*fatal_error_);
    const auto now = steady_clock::now();
    const auto pause = std::clamp<steady_clock::duration>((now - began) / 8, shortest_pause, longest_pause);
    if (now + pause >= deadline) break;
    std::this_thread::sleep_for(pause);
  }
  const bool has_requests = outstanding_.distance(last_request_ + 1) != 0;
  return std::unexpected(error_of(
      Kind::closed, disconnect_reason_ + (has_requests ? "; pending requests may or may not have executed" : "")));
}

ClientResult<std::uint64_t> Client::Connection::queue(wire::FrameHeader header, std::span<const std::byte> payload) {
  if (fatal_error_) return std::unexpected(*fatal_error_);
  const Deadline deadline = request_deadline();
  renew_idle_session();
  header.request = last_request_ + 1;
  if (header.kind == wire::FrameKind::request) {
    last_request_at_ = steady_clock::now();
    if (session_ == 0)
      if (auto open = open_session(deadline); !open) return std::unexpected(open.error());
    if (auto open = wait_for_window(deadline); !open) return std::unexpected(open.error());
    header.ack_distance = static_cast<std::uint16_t>(outstanding_.distance(header.request));
  }
  ++last_request_;
  if (outstanding_.empty()) awaiting_reply_ = false;
  outstanding_.add(header, payload);
  if (socket_) client::append_frame(output_, header, payload);
  // The request is already pending. Reporting a flush error would make the caller retry under a new number and execute
  // it twice.
  if (socket_ && output_.size() - written_ >= flush_bytes) std::ignore = flush();
  return header.request;
}

/// Waits until the next request number is within reply_window of the oldest pending request.
ClientResult<void> Client::Connection::wait_for_window(Deadline deadline) {
  const std::uint64_t window = std::max(node_.reply_window, 1U);
  while (outstanding_.distance(last_request_ + 1) >= window)
    if (auto polled = poll_io(true, deadline); !polled) return polled;
  return {};
}

/// Closes an idle session before it expires. Otherwise the next request could race with the expiry and have an unknown
/// outcome.
void Client::Connection::renew_idle_session() {
  if (!socket_ || !outstanding_.empty() || session_ == 0) return;
  if (steady_clock::now() - last_request_at_ < std::chrono::milliseconds(node_.session_expiry_ms / 2)) return;
  send_goodbye();
  disconnect("the session was idle");
  session_ = 0;
  needs_session_ = false;
}

ClientResult<void> Client::Connection::flush() {
  const Deadline deadline = request_deadline();
  while (!socket_ || written_ != output_.size())
    if (auto polled = poll_io(false, deadline); !polled) return polled;
  return {};
}

/// Performs one round of I/O, waiting if the socket is not ready. Always reads as well as writes, to avoid deadlock
/// under backpressure.
ClientResult<void> Client::Connection::poll_io(bool wait, Deadline deadline) {
  if (fatal_error_) return std::unexpected(*fatal_error_);
  if (!socket_) return reconnect(deadline);
  const bool wrote = write_some();
  const bool read = read_some();
  if (fatal_error_) return std::unexpected(*fatal_error_);
  if (wrote || read || !socket_) return {};
  if (!wait && written_ == output_.size()) return {};
  if (socket_->wait(written_ != output_.size(), silence_deadline(deadline))) return {};
  if (steady_clock::now() >= deadline)
    return std::unexpected(error_of(Kind::timeout, "request timed out; it may or may not have executed"));
  fail_over();
  return {};
}

bool Client::Connection::write_some() {
  if (!socket_ || written_ == output_.size()) return false;
  const auto wrote = socket_->write(std::as_bytes(std::span(output_)).subspan(written_));
  if (!wrote) {
    disconnect(wrote.error());
    return false;
  }
  if (*wrote != 0 && !std::exchange(awaiting_reply_, true)) silent_since_ = steady_clock::now();
  written_ += *wrote;
  if (written_ == output_.size()) {
    output_.clear();
    written_ = 0;
  }
  return *wrote != 0;
}

bool Client::Connection::read_some() {
  if (!socket_) return false;
  const auto got = socket_->read(reader_.space());
  if (!got) {
    disconnect(got.error());
    return false;
  }
  if (*got != 0) silent_since_ = steady_clock::now();
  reader_.added(*got);
  while (socket_ && !fatal_error_) {
    const auto frame = reader_.next();
    if (!frame) break;
    take(*frame);
  }
  return *got != 0;
}

void Client::Connection::take(const Frame& frame) {
  const std::uint64_t request = frame.header.request;
  if (request != 0) redirects_ = 0;
  switch (frame.header.kind) {
    case wire::FrameKind::hello_ok:
      if (!handshake_done_ && frame.payload.size() >= sizeof node_) {
        std::memcpy(&node_, frame.payload.data(), sizeof node_);
        handshake_done_ = node_.magic == wire::protocol_magic;
      }
      if (!handshake_done_) end(error_of(Kind::unreachable, "server is not a lockstep node"));
      return;
    case wire::FrameKind::reply:
      if (outstanding_.erase(request))
        arrived_.emplace(request, Reply(request, frame.header.message_type, frame.payload));
      return;
    case wire::FrameKind::error:
      return take_error(frame);
    case wire::FrameKind::goodbye:
      return disconnect("the node is stopping");
    case wire::FrameKind::hello:
    case wire::FrameKind::request:
    case wire::FrameKind::query:
      break;
  }
  end(error_of(Kind::closed, "node sent an unexpected frame kind"));
}

void Client::Connection::take_error(const Frame& frame) {
  ClientError error = error_of(frame);
  const std::uint64_t request = frame.header.request;
  if (request != 0) {
    if (outstanding_.erase(request)) arrived_.emplace(request, std::unexpected(std::move(error)));
  } else if (error.code == wire::WireError::no_session) {
    expire_session();
    disconnect(std::move(error.message));
  } else if (error.code == wire::WireError::not_leader) {
    if (handshake_done_) redirect_to_next();
    disconnect(std::move(error.message));
  } else if (error.code == wire::WireError::overload || error.code == wire::WireError::stopping) {
    disconnect(std::move(error.message));
  } else {
    end(std::move(error));
  }
}

/// Selects the next node after a not_leader error. Followers accept a handshake without a session, so this error can
/// arrive later.
void Client::Connection::redirect_to_next() {
  if (redirects_++ == 0) first_redirect_at_ = steady_clock::now();
  node_index_ = (node_index_ + 1) % nodes_.size();
}

void Client::Connection::disconnect(std::string reason) {
  socket_.reset();
  disconnect_reason_ = std::move(reason);
}

/// Fails pending requests after session expiry. They may have executed, so they must not be resent in a new session.
void Client::Connection::expire_session() {
  session_ = 0;
  for (const std::uint64_t request : outstanding_.take_requests())
    arrived_.emplace(
        request,
        std::unexpected(error_of(
            Kind::unknown, "session expired before the reply arrived; the request may or may not have executed")));
}

/// Records the first fatal error.
void Client::Connection::end(ClientError error) {
  if (!fatal_error_) fatal_error_ = std::move(error);
}

ClientResult<Reply> Client::Connection::take_result(std::uint64_t request) {
  auto node_handle = arrived_.extract(request);
  return std::move(node_handle.mapped());
}

ClientResult<Reply> Client::Connection::collect(std::uint64_t request) {
  const Deadline deadline = request_deadline();
  while (!arrived_.contains(request)) {
    if (!outstanding_.contains(request))
      return std::unexpected(error_of(Kind::misuse, fmt::format("request {} is not in flight", request)));
    if (const auto polled = poll_io(true, deadline); !polled) return std::unexpected(polled.error());
  }
  return take_result(request);
}

ClientResult<Reply> Client::Connection::collect_any(std::uint64_t* failed) {
  if (failed != nullptr) *failed = 0;
  if (in_flight() == 0) return std::unexpected(error_of(Kind::misuse, "no request is in flight"));
  const Deadline deadline = request_deadline();
  while (arrived_.empty())
    if (const auto polled = poll_io(true, deadline); !polled) return std::unexpected(polled.error());
  const std::uint64_t request = arrived_.begin()->first;
  ClientResult<Reply> response = take_result(request);
  if (!response && failed != nullptr) *failed = request;
  return response;
}

void Client::Connection::abandon(std::uint64_t request) {
  outstanding_.erase(request);
  arrived_.erase(request);
}

void Client::Connection::send_goodbye() {
  if (fatal_error_ || !socket_ || !handshake_done_) return;
  wire::FrameHeader header;
  header.kind = wire::FrameKind::goodbye;
  client::append_frame(output_, header, {});
  [[maybe_unused]] const bool wrote = write_some();
}

}  // namespace lockstep
