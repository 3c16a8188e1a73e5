// SPDX-License-Identifier: Apache-2.0
#include "tools/load/load_connection.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <chrono>
#include <thread>
#include <tuple>
#include <utility>

#include "clients/cpp/node_list.hpp"
#include "clients/cpp/session_io.hpp"

namespace lockstep {
namespace {

constexpr std::chrono::seconds connect_timeout{20};

/// Passed to client::Session as the current time, so its timeouts never fire. LoadWorker has its own reply timeout.
constexpr client::Instant no_time;

/// Classifies a failed handshake: `incompatible` for a protocol mismatch, `busy` for a retryable rejection.
Error handshake_error(const client::Session& session) {
  const ClientError& error = session.error();
  if (error.code == wire::WireError{}) {
    if (session.state() == client::Session::State::failed)
      return {ErrorCode::incompatible, "server is not a lockstep node"};
    return {ErrorCode::io, error.message};
  }
  if (error.code == wire::WireError::unauthenticated) return {ErrorCode::usage, error.message};
  const bool mismatch = error.code == wire::WireError::version || error.code == wire::WireError::malformed;
  return {mismatch ? ErrorCode::incompatible : ErrorCode::busy, "connection rejected: " + error.message};
}

}  // namespace

struct LoadConnection::Search {
  client::TlsContext tls;
  client::NodeList nodes;
  std::size_t node = 0;
  std::optional<Error> redirect = {};  ///< The latest not_leader error.
};

Result<std::vector<LoadConnection>> LoadConnection::open_all(const LoadOptions& options) {
  const auto tls = client::TlsContext::create(options.security);
  if (!tls) return fail(ErrorCode::usage, tls.error());
  Search search{*tls, client::NodeList({options.host, options.port}, options.others)};
  std::vector<LoadConnection> connections;
  while (connections.size() != options.connections)
    connections.push_back(LOCKSTEP_TRY(open_on_leader(options, search)));
  return connections;
}

/// Connects to the leader by trying each node in turn. If a node replies not_leader, an election may be in progress, so
/// the search repeats for up to 10 s.
Result<LoadConnection> LoadConnection::open_on_leader(const LoadOptions& options, Search& search) {
  const client::Deadline deadline = std::chrono::steady_clock::now() + std::chrono::seconds(10);
  search.redirect.reset();
  for (std::size_t tried = 1;; ++tried) {
    auto connection = open(options, search);
    if (connection || connection.error().code == ErrorCode::usage) return connection;
    search.node = (search.node + 1) % search.nodes.size();
    if (tried % search.nodes.size() != 0) continue;
    if (!search.redirect) return connection;
    if (std::chrono::steady_clock::now() >= deadline) return std::unexpected(*search.redirect);
    std::this_thread::sleep_for(std::chrono::milliseconds(50));
  }
}

Result<LoadConnection> LoadConnection::open(const LoadOptions& options, Search& search) {
  const auto& [host, port] = search.nodes[search.node].address;
  const client::Deadline deadline = std::chrono::steady_clock::now() + connect_timeout;
  auto socket = client::ClientSocket::connect(host, port, deadline);
  if (!socket) return fail(ErrorCode::io, std::move(socket.error()));
  socket->start_tls(search.tls, host);
  LoadConnection connection(std::move(*socket));
  connection.session_.set_token(options.security.token);
  if (options.discover) connection.session_.discover_members();
  const auto done = connection.handshake(deadline, options.depth);
  if (options.spin) connection.socket_.start_spinning();
  if (done) return connection;
  const Error error{done.error().code, fmt::format("handshake with {} failed: {}", client::address_text(host, port),
                                                   done.error().message)};
  if (connection.session_.error().code == wire::WireError::not_leader) search.redirect = error;
  search.nodes.learn(connection.session_.take_members());
  return std::unexpected(error);
}

Result<void> LoadConnection::handshake(client::Deadline deadline, std::uint32_t depth) {
  session_.prepare_request(no_time);
  session_.on_connected();
  while (session_.state() == client::Session::State::handshaking) {
    const bool has_output = !flush();
    if (!is_closed() && !socket_.wait(has_output, deadline))
      return fail(ErrorCode::io, fmt::format("no reply within {} s; check that the server is a lockstep node and that "
                                             "its disk is not full (see its log or /status)",
                                             connect_timeout.count()));
    receive();
    std::ignore = next_reply();
  }
  if (is_closed()) return std::unexpected(handshake_error(session_));
  const wire::HelloOk& node = session_.node();
  depth_ = std::max(1U, std::min({depth, node.max_in_flight, node.reply_window, std::uint32_t{UINT16_MAX} / 2}));
  planned_ns_.assign(std::bit_ceil(std::size_t{depth_} * 2), unused);
  return {};
}

void LoadConnection::send(const LoadRequest& request, std::int64_t planned_ns) {
  const wire::FrameHeader header{
      .kind = request.kind, .message_type = request.message_type, .actor_type = request.to.type, .key = request.to.key};
  planned_ns_[slot(session_.send(header, request.payload))] = planned_ns;
  ++in_flight_;
}

void LoadConnection::send_goodbye() {
  if (in_flight_ != 0) return;
  session_.close();
  flush();
}

bool LoadConnection::flush() {
  while (client::write_some(session_, socket_, no_time)) {
  }
  return session_.output().empty();
}

void LoadConnection::receive() {
  while (client::read_some(session_, socket_, no_time) && socket_.has_buffered_input()) {
  }
}

std::optional<LoadConnection::Reply> LoadConnection::next_reply() {
  while (const auto response = session_.next_response()) {
    // If the session expired, keep counting its requests as in flight, so that the run reports them as lost.
    if (!response->was_pending || response->kind == client::Response::Kind::expired) continue;
    --in_flight_;
    return Reply{.planned_ns = std::exchange(planned_ns_[slot(response->request)], unused),
                 .is_reply = response->kind == client::Response::Kind::reply,
                 .error = response->error,
                 .text = response->text};
  }
  return std::nullopt;
}

}  // namespace lockstep
