// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/channel.hpp"

#include <fmt/format.h>
#include <sys/epoll.h>

#include <algorithm>
#include <cerrno>
#include <random>
#include <string>
#include <system_error>
#include <vector>

#include "base/text.hpp"
#include "clients/cpp/socket.hpp"

namespace lockstep::client {

std::optional<NodeAddress> parse_host_and_port(std::string_view text) {
  const std::size_t colon = text.rfind(':');
  if (colon == std::string_view::npos) return std::nullopt;
  std::string_view host = text.substr(0, colon);
  if (host.starts_with('[') && host.ends_with(']')) host = host.substr(1, host.size() - 2);
  const auto port = parse_decimal<std::uint16_t>(text.substr(colon + 1));
  if (!port) return std::nullopt;
  return NodeAddress{std::string(host), *port};
}

NodeList::NodeList(const NodeAddress& first, std::span<const NodeAddress> others) {
  add(first);
  for (const NodeAddress& address : others) add(address);
}

void NodeList::learn(std::string_view members) {
  constexpr std::size_t max_nodes = 256;
  while (members.contains('\n') && size() < max_nodes) {
    const std::string_view line = members.substr(0, members.find('\n'));
    members.remove_prefix(line.size() + 1);
    if (const auto address = parse_host_and_port(line); address && !is_local(address->host)) add(*address);
  }
}

void NodeList::add(const NodeAddress& address) {
  if (std::ranges::contains(nodes_, address, &Node::address)) return;
  nodes_.push_back({address, HostResolver(address.host)});
  if (!is_local(address.host)) nodes_.back().resolver.refresh();
}

/// Leaves a request time for several attempts.
static std::chrono::milliseconds longest_pause_of(const ClientOptions& options) {
  using namespace std::chrono_literals;
  return std::clamp(options.request_timeout / 4, 1'000ms, 2'500ms);
}

Channel::Channel(Shared& shared, OnResponse on_response)
    : shared_(shared),
      on_response_(std::move(on_response)),
      session_({shared.nodes.size(), shared.options.connect_timeout, shared.options.silence_timeout,
                longest_pause_of(shared.options), std::random_device()()},
               shared.options.min_release),
      tokens_(shared.options.security, std::random_device()()) {
  session_.add_capabilities(wire::capability_rate_limits);
  if (shared.uses_json) session_.add_capabilities(wire::capability_json);
  session_.set_expiry_ms(
      static_cast<std::uint32_t>(std::clamp<std::int64_t>(shared.options.session_timeout.count(), 0, UINT32_MAX)));
  if (shared.options.discover) session_.discover_members();
}

bool Channel::process(Instant now, bool is_needed) {
  if (shared_.cluster_tag != 0) session_.expect_cluster(shared_.cluster_tag);
  if (has_no_compatible_node()) incompatible_nodes_.clear();
  deliver_responses();
  if (!socket_ && !attempt_ && is_needed && now >= tokens_.ready_at()) plan_attempt(now);
  if (!socket_ && attempt_ && now >= attempt_->start_at) dial(now);
  if (!socket_) return false;
  const bool has_read = transfer(now);
  if (session_.state() == Session::State::handshaking) {
    if (now >= attempt_->handshake_by) {
      ++silent_handshakes_;
      session_.on_disconnected("timed out");
    }
  } else if (attempt_ && session_.is_connected()) {
    attempt_.reset();
    ++handshakes_;
    tokens_.on_accepted();
    silent_handshakes_ = 0;
    foreign_nodes_.clear();
    incompatible_nodes_.clear();
  }
  if (session_.is_connected())
    watch(socket_->descriptor(), EPOLLIN | (socket_->wants_write(is_write_blocked_) ? std::uint32_t{EPOLLOUT} : 0U));
  else
    drop_socket();
  return has_read;
}

Instant Channel::deadline(bool is_needed) const {
  if (socket_) {
    const bool can_write = !session_.output().empty() && !is_write_blocked_;
    if (can_write || has_more_input_ || shared_.options.spin || !session_.is_connected()) return {};
    return attempt_ ? attempt_->handshake_by : Instant::max();
  }
  if (connector_) return connector_->deadline();
  if (attempt_) return attempt_->start_at;
  return is_needed && !has_failed() ? tokens_.ready_at() : Instant::max();
}

void Channel::close(Instant now) {
  if (!socket_) return;
  session_.close();
  write_some(session_, *socket_, now);
  if (session_.is_connected()) session_.on_disconnected("the client closed the session");
  drop_socket();
}

ClientError Channel::error() const {
  if (has_failed()) return session_.error();
  if (const auto& rejection = tokens_.rejection())
    return {.code = rejection->code, .message = rejection->message + no_newer_token};

  const std::string text = problems();
  ClientError error =
      make_error(ClientError::Kind::closed, text.empty() ? "timed out waiting for a reply from the node" : text);
  for (const auto& [node, rejection] : rejections_)
    if (is_node_state(rejection.code) && error.code != wire::WireError::halted) error.code = rejection.code;
  if (2 * foreign_nodes_.size() > 1 + shared_.options.others.size()) error.code = wire::WireError::wrong_cluster;
  return error;
}

ClientError Channel::connect_error() const {
  ClientError failure = error();
  if (failure.code == wire::WireError::token_expired) failure.kind = ClientError::Kind::rejected;
  if (failure.kind == ClientError::Kind::closed) failure.kind = ClientError::Kind::unreachable;
  return failure;
}

std::string Channel::problems() const {
  std::vector<std::string_view> texts;
  for (const auto& [node, rejection] : rejections_) texts.push_back(rejection.message);
  for (const auto& [node, text] : errors_) texts.push_back(text);
  return join(texts, "; ", [](std::string_view text) { return std::string(text); });
}

/// Gives the session the token for its next attempt. Returns false if the attempt must wait for another token.
bool Channel::prepare_token(Instant now) {
  constexpr int first_handshake_retries = 5;
  const bool has_function = static_cast<bool>(shared_.options.security.current_token);
  const auto unix_time = std::chrono::floor<std::chrono::seconds>(std::chrono::system_clock::now().time_since_epoch());
  const bool is_fresh = tokens_.refresh(now, unix_time);
  const bool is_worth_trying = tokens_.is_worth_trying(now);
  if (session_.needs_token() && is_worth_trying) session_.retry_token();
  session_.set_token(tokens_.token(), /*is_cached=*/has_function && (!is_fresh || tokens_.was_accepted()));
  // The next handshake decides about a cached token that was unknown to a node.
  const bool is_undecided = !tokens_.was_accepted() && error().code == wire::WireError::unauthenticated;
  const bool needs_another = has_function && lacks_token(now) && !is_undecided;
  shared_.lacks_token |= needs_another;
  has_given_up_ |= needs_another || tokens_.retries() > first_handshake_retries;
  return is_worth_trying || !has_function;  // The session fails if its constant token has expired.
}

void Channel::plan_attempt(Instant now) {
  if (has_failed() || !prepare_token(now)) return;
  attempt_ = session_.next_attempt(now, Instant::max());
  // The only node may just be slow, so each timeout gives it more time.
  constexpr int max_extensions = 4;
  if (attempt_ && shared_.nodes.size() == 1)
    attempt_->handshake_by += shared_.options.silence_timeout * std::min(silent_handshakes_, max_extensions);
}

void Channel::dial(Instant now) {
  node_ = attempt_->node;
  auto& [address, resolver] = shared_.nodes[node_];
  if (!connector_) connector_.emplace(resolver, address.port, now, attempt_->connect_by);
  unwatch();
  auto outcome = connector_->process(now);
  if (!outcome) return watch(connector_->descriptor(), EPOLLOUT);
  connector_.reset();
  if (*outcome) {
    socket_.emplace(std::move(**outcome)).start_tls(shared_.tls, address.host);
    if (shared_.options.spin) socket_->start_spinning();
    return session_.on_connected();
  }
  errors_[node_] = outcome->error();
  incompatible_nodes_.erase(node_);
  session_.on_disconnected(outcome->error());
  attempt_.reset();
}

/// Reads first and then writes, because a response can allow queued requests to be sent. Returns true if any bytes
/// arrived.
bool Channel::transfer(Instant now) {
  constexpr int max_reads = 16;  // Keeps a fast sender from occupying the caller's event loop.
  int reads = 0;
  for (; reads != max_reads && read_some(session_, *socket_, now); ++reads) deliver_responses();
  has_more_input_ = reads == max_reads;
  while (write_some(session_, *socket_, now)) {
  }
  is_write_blocked_ = !session_.output().empty();
  return reads != 0;
}

void Channel::deliver_responses() {
  while (const auto response = session_.next_response()) {
    if (response->kind != Response::Kind::error) {
      errors_.clear();
      rejections_.clear();
    }
    on_response_(*response);
  }
  record_rejection();
  if (shared_.cluster_tag == 0) shared_.cluster_tag = session_.cluster_tag();
  shared_.nodes.learn(session_.take_members());
  session_.set_nodes(shared_.nodes.size());
}

void Channel::record_rejection() {
  std::optional<ClientError> rejection = session_.take_rejection();
  if (!rejection) return;
  const auto& [host, port] = shared_.nodes[node_].address;
  rejection->message = fmt::format("{} answered: {}", address_text(host, port), rejection->message);
  rejections_[node_] = std::move(*rejection);
}

void Channel::drop_socket() {
  if (session_.needs_token()) tokens_.on_rejected(session_.error(), /*is_handshake=*/attempt_.has_value());
  if (session_.error().code == wire::WireError::wrong_cluster && node_ <= shared_.options.others.size())
    foreign_nodes_.insert(node_);
  const auto& [host, port] = shared_.nodes[node_].address;
  errors_[node_] = fmt::format("{} {} failed: {}", attempt_ ? "handshake with" : "connection to",
                               address_text(host, port), session_.error().message);
  const auto rejection = rejections_.find(node_);
  if (rejection != rejections_.end() && rejection->second.code == session_.error().code) errors_.erase(node_);

  // After a handshake has succeeded, the TLS settings are known to be right, and a node's operator may repair it.
  if (session_.is_node_incompatible() || (handshakes_ == 0 && socket_->has_tls_mismatch()))
    incompatible_nodes_.insert(node_);
  else
    incompatible_nodes_.erase(node_);
  has_given_up_ |= has_no_compatible_node();

  unwatch();
  socket_.reset();
  attempt_.reset();
}

void Channel::watch(int descriptor, std::uint32_t events) {
  if (descriptor < 0 || (descriptor == watched_ && events == watched_events_)) return;
  epoll_event event{events, {}};
  if (::epoll_ctl(shared_.epoll.get(), descriptor == watched_ ? EPOLL_CTL_MOD : EPOLL_CTL_ADD, descriptor, &event) != 0)
    return session_.on_disconnected("cannot watch the socket: " + std::generic_category().message(errno));
  watched_ = descriptor;
  watched_events_ = events;
}

/// Removes the socket from the epoll set. close() alone would leave it there if a child process has a copy of the
/// descriptor.
void Channel::unwatch() {
  if (watched_ >= 0) ::epoll_ctl(shared_.epoll.get(), EPOLL_CTL_DEL, std::exchange(watched_, -1), nullptr);
}

}  // namespace lockstep::client
