// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/connection.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <thread>
#include <tuple>
#include <utility>

#include "base/error.hpp"
#include "clients/cpp/session_io.hpp"

namespace lockstep {
namespace {

using client::Instant;
using client::make_error;
using std::chrono::steady_clock;
using SessionState = client::Session::State;

/// send() flushes automatically once this many bytes are queued.
constexpr std::size_t flush_bytes = 64 * 1024;

/// Caps the payload limit advertised by the node.
constexpr std::uint32_t largest_message_bytes = 64U << 20U;

ClientResult<Reply> result_of(const client::Response& response) {
  if (response.kind != client::Response::Kind::reply) return std::unexpected(response.to_error());
  return Reply(response.request, response.message_type, response.payload);
}

}  // namespace

Client::Connection::Connection(const ClientOptions& options)
    : request_timeout_(options.request_timeout),
      session_({1 + options.others.size(), options.connect_timeout, options.silence_timeout}, options.min_release),
      tls_(client::TlsContext::create(options.security)) {
  session_.set_token(options.security.token);
  nodes_.push_back({options.host, options.port});
  nodes_.insert(nodes_.end(), options.others.begin(), options.others.end());
  for (const NodeAddress& address : nodes_) resolvers_.emplace_back(address.host).refresh();
}

ClientResult<void> Client::Connection::open() {
  if (!tls_) return std::unexpected(make_error(ClientError::Kind::misuse, tls_.error()));
  ClientResult<void> result = connect(Instant::max());
  if (result)
    builder_.emplace(std::min(node().max_payload_bytes, largest_message_bytes));
  else if (result.error().kind == ClientError::Kind::closed)
    result.error().kind = ClientError::Kind::unreachable;
  return result;
}

ClientResult<std::uint64_t> Client::Connection::queue(const wire::FrameHeader& header,
                                                      std::span<const std::byte> payload) {
  if (session_.state() == SessionState::failed) return std::unexpected(session_.error());
  const Instant now = steady_clock::now();
  if (session_.is_idle(now)) close_session();
  if (header.kind == wire::FrameKind::request) {
    session_.prepare_request(now);
    while (!session_.can_request()) LOCKSTEP_TRY(poll(now + request_timeout_));
  }
  const std::uint64_t number = session_.send(header, payload);
  // Ignore a flush error: the request is already queued and is resent on reconnect. Reporting the error would make the
  // caller retry under a new request number and execute it twice.
  if (session_.output().size() >= flush_bytes) std::ignore = flush();
  return number;
}

ClientResult<void> Client::Connection::flush() {
  const Instant deadline = steady_clock::now() + request_timeout_;
  while (!socket_ || !session_.output().empty()) LOCKSTEP_TRY(poll(deadline));
  return {};
}

ClientResult<Reply> Client::Connection::collect(std::uint64_t request) {
  const Instant deadline = steady_clock::now() + request_timeout_;
  while (session_.pending().contains(request)) LOCKSTEP_TRY(poll(deadline));
  if (auto entry = arrived_.extract(request)) return std::move(entry.mapped());
  return std::unexpected(make_error(ClientError::Kind::misuse, fmt::format("request {} is not in flight", request)));
}

ClientResult<Reply> Client::Connection::collect_any(std::uint64_t* failed) {
  if (failed != nullptr) *failed = 0;
  if (in_flight() == 0) return std::unexpected(make_error(ClientError::Kind::misuse, "no request is in flight"));
  const Instant deadline = steady_clock::now() + request_timeout_;
  while (arrived_.empty()) LOCKSTEP_TRY(poll(deadline));
  auto entry = arrived_.extract(arrived_.begin());
  if (!entry.mapped() && failed != nullptr) *failed = entry.key();
  return std::move(entry.mapped());
}

void Client::Connection::abandon(std::uint64_t request) {
  session_.abandon(request);
  arrived_.erase(request);
}

void Client::Connection::close_session() {
  if (!socket_) return;
  session_.close();
  client::write_some(session_, *socket_, steady_clock::now());
  if (session_.is_connected()) session_.on_disconnected("the client closed the session");
  socket_.reset();
}

ClientResult<void> Client::Connection::connect(Instant deadline) {
  std::string reason = session_.error().message;
  while (const auto attempt = session_.next_attempt(steady_clock::now(), deadline)) {
    std::this_thread::sleep_until(attempt->start_at);
    const auto dialed = dial(*attempt);
    if (dialed) return {};
    reason = dialed.error();
  }
  if (session_.state() == SessionState::failed) return std::unexpected(session_.error());
  if (session_.pending().window_used() != 0) reason += "; pending requests may or may not have executed";
  return std::unexpected(make_error(ClientError::Kind::closed, std::move(reason)));
}

/// Connects to one node and completes the handshake.
std::expected<void, std::string> Client::Connection::dial(const client::ConnectAttempt& attempt) {
  const auto& [host, port] = nodes_[attempt.node];
  auto socket = client::ClientSocket::connect(resolvers_[attempt.node], port, attempt.connect_by);
  if (!socket) {
    session_.on_disconnected(socket.error());
    return std::unexpected(socket.error());
  }
  socket_.emplace(std::move(*socket));
  socket_->start_tls(*tls_, host);
  session_.on_connected();
  while (session_.state() == SessionState::handshaking)
    if (!transfer(attempt.handshake_by)) session_.on_disconnected("timed out");
  if (session_.is_connected()) return {};
  socket_.reset();
  return std::unexpected(fmt::format("handshake with {}:{} failed: {}", host, port, session_.error().message));
}

/// Reconnects, transfers data or fails over, as the session requires.
ClientResult<void> Client::Connection::poll(Instant deadline) {
  if (!socket_) return connect(deadline);
  if (!transfer(std::min(deadline, session_.silence_deadline()))) {
    if (session_.state() == SessionState::ready && steady_clock::now() >= deadline)
      return std::unexpected(
          make_error(ClientError::Kind::timeout, "request timed out; it may or may not have executed"));
    const auto& [host, port] = nodes_[session_.node_index()];
    session_.fail_over(fmt::format("timed out waiting for a reply from {}:{}", host, port));
  }
  if (!session_.is_connected()) socket_.reset();
  if (session_.state() == SessionState::failed) return std::unexpected(session_.error());
  return {};
}

/// Reads and writes the socket once, or waits if neither is possible. Returns false on timeout. Writing without reading
/// could deadlock when the socket buffers are full.
bool Client::Connection::transfer(Instant deadline) {
  const Instant now = steady_clock::now();
  const bool wrote = client::write_some(session_, *socket_, now);
  const bool read = client::read_some(session_, *socket_, now);
  while (const auto response = session_.next_response())
    if (response->was_pending) arrived_.emplace(response->request, result_of(*response));
  return wrote || read || !session_.is_connected() || socket_->wait(!session_.output().empty(), deadline);
}

}  // namespace lockstep
