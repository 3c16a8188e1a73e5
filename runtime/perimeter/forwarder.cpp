// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/forwarder.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <atomic>
#include <iterator>
#include <utility>

#include "base/log.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/io/sockets.hpp"
#include "runtime/perimeter/forwarding_header.hpp"

namespace lockstep {
namespace {

constexpr std::int64_t check_interval_ns = 100'000'000;
/// While a connection waits, nothing else wakes the thread when the leader or its address becomes known.
constexpr std::int64_t waiting_check_interval_ns = 10'000'000;
constexpr std::int64_t retry_interval_ns = 50'000'000;
constexpr std::int64_t connect_timeout_ns = 1'000'000'000;
constexpr std::int64_t warning_interval_ns = 60'000'000'000;
/// The time for the last replies on a connection that must close.
constexpr std::int64_t grace_ns = 250'000'000;

/// A socket is not read while this much of its input waits for the other socket.
constexpr std::size_t max_queued_bytes = 16U << 10U;
/// A follower sends its header at once. A connection that stays silent for this many newer ones is a client's.
constexpr std::size_t max_unidentified = 256;

constexpr std::string_view native_protocol = "native";

std::span<const std::byte> bytes_of(const std::string& text) {
  return std::as_bytes(std::span(text));
}

}  // namespace

Result<io::Endpoint> Forwarder::listen(const io::Endpoint& at) {
  const io::Endpoint bound = LOCKSTEP_TRY(network_.listen(at));
  listeners_.push_back({.is_local = at.is_local});
  return bound;
}

void Forwarder::stop_listening() {
  network_.stop_listening();
  for (Link& link : links_) close_soon(link);
}

io::Endpoints Forwarder::endpoints(io::ConnectionId id) {
  const auto origin = origins_.find(id);
  return origin != origins_.end() ? origin->second : network_.endpoints(id);
}

bool Forwarder::take_new_leader() {
  return std::exchange(has_new_leader_, false);
}

std::span<const io::NetworkEvent> Forwarder::poll() {
  events_.clear();
  delivered_.clear();
  wants_poll_ = false;

  follow_leader();
  for (const io::NetworkEvent& event : network_.poll()) take(event);
  if (now_.steady_ns >= deadline_ns()) check_all();
  return events_;
}

// The route.

void Forwarder::follow_leader() {
  // Relaxed, because both are only hints. The leader decides whether it accepts a request.
  const std::uint64_t leader = options_.leadership->leader.load(std::memory_order_relaxed);
  const bool is_sequencing = options_.leadership->sequencing.load(std::memory_order_relaxed);
  const bool has_route = route_ != Route::unknown || unknown_since_ns_;
  if (has_route && leader == leader_ && is_sequencing == is_sequencing_) return;

  leader_ = leader;
  is_sequencing_ = is_sequencing;
  if (leader_host_) leader_host_->refresh();
  find_route();
  next_check_ns_ = 0;
}

void Forwarder::find_route() {
  const Route before = std::exchange(route_, choose_route());
  if (route_ == Route::to_leader && before != Route::to_leader) has_new_leader_ = true;

  if (route_ != Route::unknown) {
    unknown_since_ns_.reset();
  } else if (!unknown_since_ns_) {
    unknown_since_ns_ = now_.steady_ns;
  }
}

/// Also takes the address of a leader to which this member forwards.
Forwarder::Route Forwarder::choose_route() {
  if (is_sequencing_) return Route::here;
  if (leader_ == 0 || leader_ == options_.self) return Route::unknown;

  const MemberDirectory& members = options_.leadership->members;
  const MemberAddresses leader = members.find(leader_);
  const Result<io::Endpoint> address = parse_endpoint(leader.native);
  if (!address) return Route::unknown;
  if (!members.find(options_.self).forwards_to(leader)) return Route::here;

  leader_key_ = *leader.forwarding_key;
  leader_port_ = address->port;
  if (!leader_host_ || leader_host_->host() != address->host) {
    leader_host_.emplace(address->host);
    leader_host_->refresh();
  }
  return Route::to_leader;
}

// Events.

void Forwarder::take(const io::NetworkEvent& event) {
  if (event.kind == io::NetworkEventKind::accepted) return accept(event);

  const auto found = by_socket_.find(event.connection);
  if (found == by_socket_.end()) {
    if (event.kind == io::NetworkEventKind::closed) origins_.erase(event.connection);
    return events_.push_back(event);
  }

  wants_poll_ = true;
  const LinkRef link = found->second;
  const bool is_client = event.connection == link->client.id;
  Socket& socket = is_client ? link->client : link->leader;
  switch (event.kind) {
    case io::NetworkEventKind::received:
      return on_received(link, is_client, event.data);
    case io::NetworkEventKind::sent:
      socket.sending.clear();
      socket.send_by_ns = INT64_MAX;
      return copy(*link);
    case io::NetworkEventKind::connected:
      return on_connected(*link);
    case io::NetworkEventKind::closed:
      return on_closed(link, socket);
    case io::NetworkEventKind::accepted:
      return;
  }
}

void Forwarder::accept(const io::NetworkEvent& event) {
  const Listener& listener = listeners_[event.listener];
  if (listener.is_local) return events_.push_back(event);

  wants_poll_ = true;
  find_route();  // A leader that has restarted has a new key.
  const std::string source = address_group(network_.endpoints(event.connection).remote.host);
  if (links_.size() >= options_.max_connections) {
    if (route_ != Route::to_leader) return events_.push_back(event);  // The perimeter applies its own limit.
    if (!make_room_for(source)) return network_.close(event.connection);
  }

  Sources::value_type& count = *sources_.try_emplace(source).first;
  ++count.second;
  links_.push_back({.client = {.id = event.connection},
                    .listener = event.listener,
                    .source = &count,
                    .wait_until_ns = now_.steady_ns + options_.max_wait_ns});
  const auto link = std::prev(links_.end());
  by_socket_.emplace(event.connection, link);
  if (listener.protocol != native_protocol) return dispatch(link);

  link->stage = Stage::identifying;
  newest_.push_back(event.connection);
  if (newest_.size() <= max_unidentified) return;
  const auto oldest = by_socket_.find(newest_.front());
  newest_.pop_front();
  if (oldest != by_socket_.end() && oldest->second->stage == Stage::identifying) dispatch(oldest->second);
}

/// Closes the newest link of the source that has the most. Returns false if `source` would then have more than that
/// one.
bool Forwarder::make_room_for(const std::string& source) {
  Link* victim = nullptr;
  for (Link& link : links_)
    if (link.client.is_open() && (victim == nullptr || link.source->second >= victim->source->second)) victim = &link;

  const auto own = sources_.find(source);
  const std::size_t own_links = own != sources_.end() ? own->second : 0;
  if (victim == nullptr || victim->source->second <= own_links + 1) return false;

  close(*victim);
  return true;
}

void Forwarder::on_received(LinkRef link, bool is_from_client, std::span<const std::byte> bytes) {
  Socket& to = is_from_client ? link->leader : link->client;
  to.queued.append(reinterpret_cast<const char*>(bytes.data()), bytes.size());

  if (link->stage == Stage::identifying) return identify(link);
  copy(*link);
}

void Forwarder::on_connected(Link& link) {
  if (!link.leader.is_open()) return;

  link.stage = Stage::forwarding;
  link.leader_seen_ns = now_.steady_ns;
  link.leader.queued.insert(0, std::exchange(link.header, {}));
  copy(link);
}

void Forwarder::on_closed(LinkRef link, Socket& socket) {
  by_socket_.erase(std::exchange(socket.id, io::ConnectionId::none));
  socket.is_closing = false;
  socket.send_by_ns = INT64_MAX;

  if (link->client.id == io::ConnectionId::none && link->leader.id == io::ConnectionId::none) return erase(link);
  if (link->stage == Stage::forwarding) return copy(*link);
  if (!link->client.is_open()) return close(*link);
  note_failed_attempt(*link);
}

// New connections.

/// Takes the ForwardingHeader from the start of the input, if there is one.
void Forwarder::identify(LinkRef link) {
  std::string& input = link->leader.queued;
  const std::size_t compared = std::min(input.size(), ForwardingHeader::prefix.size());
  if (!ForwardingHeader::prefix.starts_with(std::string_view(input).substr(0, compared))) return dispatch(link);

  const std::size_t newline = std::string_view(input).substr(0, ForwardingHeader::max_bytes).find('\n');
  if (newline == std::string_view::npos && input.size() < ForwardingHeader::max_bytes) return;

  const auto header = ForwardingHeader::decode(std::string_view(input).substr(0, newline), options_.key);
  const auto listener = std::ranges::find_if(
      listeners_, [&](const Listener& each) { return header && !each.is_local && each.protocol == header->protocol; });
  if (listener == listeners_.end()) {
    warn(header ? fmt::format("a follower forwarded a client of the protocol {}, which this member does not serve; "
                              "enable the same client ports on all members",
                              header->protocol)
                : fmt::format("closed a forwarded connection from {}, because its header is not for this member; "
                              "that is normal just after a restart",
                              link->source->first));
    input.clear();
    return close(*link);
  }

  input.erase(0, newline + 1);
  link->listener = static_cast<std::uint32_t>(listener - listeners_.begin());
  link->origin = header->endpoints;
  dispatch(link);
}

/// Serves a connection here, starts to forward it, or lets it wait.
void Forwarder::dispatch(LinkRef link) {
  link->stage = Stage::waiting;
  if (!link->client.is_open()) return;
  if (route_ == Route::here) return serve_here(link);

  // Without a leader, this member can explain that, and can serve stale reads.
  if (unknown_since_ns_ && now_.steady_ns >= std::min(link->wait_until_ns, *unknown_since_ns_ + options_.max_wait_ns))
    return serve_here(link);

  if (now_.steady_ns >= link->wait_until_ns) {
    if (!link->origin)
      warn(fmt::format("cannot forward clients to node {} at {}:{}; check that this member can reach that port",
                       leader_, leader_host_->host(), leader_port_));
    return close(*link);
  }

  if (route_ == Route::to_leader && !link->origin && now_.steady_ns >= link->attempt_ns) connect_to_leader(link);
  next_check_ns_ = std::min(next_check_ns_, now_.steady_ns + waiting_check_interval_ns);
  copy(*link);
}

void Forwarder::connect_to_leader(LinkRef link) {
  const HostAddresses& hosts = leader_host_->addresses();
  if (!hosts && leader_host_->is_refreshing()) return;
  if (!hosts) return note_failed_attempt(*link);

  const Result<io::ConnectionId> id = network_.connect({(*hosts)[failed_attempts_ % hosts->size()], leader_port_});
  if (!id) return note_failed_attempt(*link);

  const ForwardingHeader header{listeners_[link->listener].protocol, network_.endpoints(link->client.id)};
  link->header = header.encode(leader_key_);
  link->stage = Stage::connecting;
  link->leader.id = *id;
  link->leader_id = leader_;
  link->attempt_ns = now_.steady_ns + connect_timeout_ns;
  by_socket_.emplace(*id, link);
  wants_poll_ = true;
}

/// The leader has received nothing, so the connection can wait for another attempt.
void Forwarder::note_failed_attempt(Link& link) {
  link.stage = Stage::waiting;
  link.attempt_ns = now_.steady_ns + retry_interval_ns;
  ++failed_attempts_;
  if (leader_host_) leader_host_->refresh();
}

void Forwarder::serve_here(LinkRef link) {
  LOCKSTEP_ASSERT(link->stage == Stage::waiting && link->leader.id == io::ConnectionId::none,
                  "a connection must not reach both the leader and this member");
  const io::ConnectionId id = link->client.id;
  if (link->origin) origins_.emplace(id, *link->origin);
  if (link->client.is_paused) network_.resume(id);

  events_.push_back({.kind = io::NetworkEventKind::accepted, .listener = link->listener, .connection = id});
  if (!link->leader.queued.empty()) {
    const std::string& input = delivered_.emplace_back(std::move(link->leader.queued));
    events_.push_back({.kind = io::NetworkEventKind::received, .connection = id, .data = bytes_of(input)});
  }

  by_socket_.erase(id);
  erase(link);
}

// Copying.

/// Starts the sends that can start, and applies backpressure.
void Forwarder::copy(Link& link) {
  if (link.stage == Stage::forwarding) {
    send_queued(link.client, link.leader);
    send_queued(link.leader, link.client);
  }

  set_paused(link.client, link.leader.queued.size() >= max_queued_bytes || link.close_at_ns != INT64_MAX);
  set_paused(link.leader, link.client.queued.size() >= max_queued_bytes);
  measure(link);
}

void Forwarder::send_queued(Socket& from, Socket& to) {
  if (!to.is_open()) return to.queued.clear();
  if (!to.sending.empty()) return;
  if (to.queued.empty()) {
    if (from.id == io::ConnectionId::none) close(to);
    return;
  }

  std::swap(to.sending, to.queued);
  to.send_by_ns = now_.steady_ns + options_.send_timeout_ns;
  network_.send(to.id, bytes_of(to.sending));
}

void Forwarder::set_paused(Socket& socket, bool is_paused) {
  if (!socket.is_open() || std::exchange(socket.is_paused, is_paused) == is_paused) return;

  if (is_paused)
    network_.pause(socket.id);
  else
    network_.resume(socket.id);
}

void Forwarder::measure(Link& link) {
  std::size_t bytes = 0;
  for (Socket* const socket : {&link.client, &link.leader}) {
    const bool is_idle = socket->sending.empty() && socket->queued.empty();
    for (std::string* const buffer : {&socket->sending, &socket->queued}) {
      if (is_idle && buffer->capacity() > max_queued_bytes) buffer->shrink_to_fit();
      if (!socket->is_closing) bytes += buffer->capacity();
    }
  }

  memory_bytes_ += bytes - std::exchange(link.memory_bytes, bytes);
  if (memory_bytes_ > options_.max_memory_bytes) close_largest();
}

void Forwarder::close_largest() {
  Link& largest = *std::ranges::max_element(links_, {}, &Link::memory_bytes);
  memory_bytes_ -= std::exchange(largest.memory_bytes, 0);
  close(largest);
}

// Timeouts.

void Forwarder::check_all() {
  next_check_ns_ = now_.steady_ns + check_interval_ns;
  find_route();
  for (auto link = links_.begin(); link != links_.end();) check(link++);
}

void Forwarder::check(LinkRef link) {
  const std::int64_t now_ns = now_.steady_ns;
  if (now_ns >= std::min({link->close_at_ns, link->client.send_by_ns, link->leader.send_by_ns})) return close(*link);

  const bool has_leader = link->leader_id == leader_;
  switch (link->stage) {
    case Stage::identifying:
      if (now_ns < link->wait_until_ns) return;
      link->wait_until_ns = now_ns + options_.max_wait_ns;
      return dispatch(link);
    case Stage::waiting:
      return dispatch(link);
    case Stage::connecting:
      if (!has_leader || now_ns >= link->attempt_ns) close(link->leader);
      return;
    case Stage::forwarding:
      if (has_leader) link->leader_seen_ns = now_ns;
      if (!has_leader && leader_ != 0) close_soon(*link);
      if (!has_leader && now_ns >= link->leader_seen_ns + options_.max_wait_ns) close(*link);
      return;
  }
}

/// Takes no more requests, but lets the replies to the earlier ones through.
void Forwarder::close_soon(Link& link) {
  link.close_at_ns = std::min(link.close_at_ns, now_.steady_ns + grace_ns);
  set_paused(link.client, true);
}

void Forwarder::close(Socket& socket) {
  if (!socket.is_open()) return;

  socket.is_closing = true;
  network_.close(socket.id);
  wants_poll_ = true;
}

void Forwarder::close(Link& link) {
  close(link.client);
  close(link.leader);
}

void Forwarder::erase(LinkRef link) {
  memory_bytes_ -= link->memory_bytes;
  if (--link->source->second == 0) sources_.erase(sources_.find(link->source->first));
  links_.erase(link);
}

void Forwarder::warn(const std::string& text) {
  if (now_.steady_ns < next_warning_ns_) return;

  next_warning_ns_ = now_.steady_ns + warning_interval_ns;
  log(LogLevel::warning, "node", "{}", text);
}

}  // namespace lockstep
