// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/forwarder.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <iterator>
#include <utility>

#include "base/log.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/core/principals.hpp"
#include "runtime/io/sockets.hpp"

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
/// Each forwarded connection costs the leader a TLS handshake. This bounds those that one thread can cause at once.
constexpr std::size_t max_handshakes = 8;

constexpr std::string_view native_protocol = "native";

std::span<const std::byte> bytes_of(const std::string& text) {
  return std::as_bytes(std::span(text));
}

std::string_view text_of(const io::NetworkEvent& event) {
  return {reinterpret_cast<const char*>(event.data.data()), event.data.size()};
}

void note_input(ConnectionHolder& holder, std::size_t bytes, std::int64_t now_ns) {
  holder.usage.uses += holder.kind == ConnectionKind::stranger ? uses_of_input(bytes) : 1;
  holder.usage.last_use_ns = now_ns;
}

/// Each use group has its own few places in the queue, so a flood from many addresses cannot fill those of another.
TurnTaker turn_taker_of(const SlotHolder& usage) {
  constexpr std::uint64_t places_per_group = 32;
  return {use_group(usage.uses) * places_per_group + usage.source % places_per_group};
}

std::unique_ptr<io::TlsNetwork> member_tls(io::Network& sockets, const Forwarder::Options& options) {
  if (!options.credentials) return nullptr;
  return std::make_unique<io::TlsNetwork>(sockets, *options.credentials, io::TlsNetwork::Coverage::chosen);
}

}  // namespace

Forwarder::Forwarder(io::Network& network, const Now& now, const Options& options)
    : sockets_(network),
      tls_(member_tls(network, options)),
      network_(tls_ != nullptr ? *tls_ : network),
      now_(now),
      options_(options),
      slots_({.max_connections = options.max_connections, .reserved_connections = options.max_connections / 2}) {}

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
  const auto found = forwarded_.find(id);
  return found != forwarded_.end() ? found->second.origin : network_.endpoints(id);
}

void Forwarder::note_identified(io::ConnectionId id, Principal principal) {
  const auto found = forwarded_.find(id);
  if (found == forwarded_.end()) return;

  found->second.client = principal;
  name_client(id, found->second);
}

/// Tells the follower who its client is, once that is known and no send is in flight.
void Forwarder::name_client(io::ConnectionId id, Forwarded& connection) {
  if (!connection.client || connection.is_client_known || !connection.sending.empty()) return;

  connection.is_client_known = true;
  connection.sending = forwarded_client_line(*connection.client);
  network_.send(id, bytes_of(connection.sending));
}

void Forwarder::send(io::ConnectionId id, std::span<const std::byte> bytes) {
  const auto found = forwarded_.find(id);
  if (found == forwarded_.end() || found->second.is_unwrapped()) return network_.send(id, bytes);

  Forwarded& connection = found->second;
  if (connection.is_client_known) {
    connection.delayed = bytes;
    return;
  }

  connection.sending = forwarded_size_line(bytes.size());
  connection.sending.append(reinterpret_cast<const char*>(bytes.data()), bytes.size());
  network_.send(id, bytes_of(connection.sending));
}

std::size_t Forwarder::try_send(io::ConnectionId id, const io::SendParts& parts) {
  const auto found = forwarded_.find(id);
  const bool is_plain = found == forwarded_.end() || (tls_ == nullptr && found->second.is_unwrapped());
  return is_plain ? sockets_.try_send(id, parts) : 0;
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
  connect_waiting();
  start_next_handshake();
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
  if (found == by_socket_.end()) return pass_on(event);

  wants_poll_ = true;
  const LinkRef link = found->second;
  const bool is_client = event.connection == link->client.id;
  Socket& socket = is_client ? link->client : link->leader;
  switch (event.kind) {
    case io::NetworkEventKind::received:
      note_input(link->holder, event.data.size(), now_.steady_ns);
      return is_client ? on_client_input(link, text_of(event)) : on_leader_input(*link, text_of(event));
    case io::NetworkEventKind::sent:
      socket.sending.clear();
      socket.send_by_ns = INT64_MAX;
      end_handshake(*link);
      return copy(*link);
    case io::NetworkEventKind::connected:
      return on_connected(*link);
    case io::NetworkEventKind::closed:
      return on_closed(link, socket, event.error == EPROTO ? text_of(event) : "");
    case io::NetworkEventKind::accepted:
      return;
  }
}

/// Takes an event of a connection that this member serves.
void Forwarder::pass_on(const io::NetworkEvent& event) {
  if (event.kind == io::NetworkEventKind::closed) forwarded_.erase(event.connection);
  const auto found = event.kind == io::NetworkEventKind::sent ? forwarded_.find(event.connection) : forwarded_.end();
  if (found == forwarded_.end() || found->second.is_unwrapped()) return events_.push_back(event);

  Forwarded& connection = found->second;
  std::string().swap(connection.sending);
  wants_poll_ = true;
  if (!connection.is_client_known) {
    events_.push_back(event);
    name_client(event.connection, connection);
  } else if (!connection.delayed.empty()) {
    network_.send(event.connection, std::exchange(connection.delayed, {}));
  }
}

void Forwarder::accept(const io::NetworkEvent& event) {
  const Listener& listener = listeners_[event.listener];
  if (listener.is_local) return events_.push_back(event);

  wants_poll_ = true;
  find_route();  // A leader that has restarted has a new key.
  if (route_ == Route::here && listener.protocol != native_protocol) return events_.push_back(event);

  const std::string address = address_group(network_.endpoints(event.connection).remote.host);
  ++last_serial_;
  links_.push_back({.stage = Stage::new_client,
                    .client = {.id = event.connection},
                    .listener = event.listener,
                    .holder = {{.id = last_serial_,
                                .source = siphash13(options_.key, bytes_of(address)),
                                .last_use_ns = now_.steady_ns}},
                    .wait_until_ns = now_.steady_ns + options_.max_wait_ns});
  by_socket_.emplace(event.connection, std::prev(links_.end()));
  take_slot(links_.back(), ConnectionKind::stranger);
}

void Forwarder::on_client_input(LinkRef link, std::string_view bytes) {
  link->leader.queued += bytes;

  if (link->stage != Stage::new_client) return copy(*link);
  if (listeners_[link->listener].protocol == native_protocol) return read_header(link);
  dispatch_new(link);
}

void Forwarder::on_leader_input(Link& link, std::string_view bytes) {
  if (!link.replies.decode(bytes, link.client.queued)) {
    warn(
        fmt::format("closed a forwarded connection, because node {} did not answer as a member; check that no other "
                    "process listens on its native port",
                    link.leader_id));
    return close(link);
  }

  const std::optional<Principal> client = link.replies.client();
  if (client && link.has_slot && link.holder.kind == ConnectionKind::stranger) {
    if (*client != anonymous) link.holder.usage.source = *client;
    link.holder.usage.uses = 1;
    link.holder.usage.is_reserved = has_reserve(*client);
    link.leader.ends_with_reset = false;
    take_slot(link, ConnectionKind::identified);
  }
  copy(link);
}

void Forwarder::on_connected(Link& link) {
  if (!link.leader.is_open()) return;

  if (tls_ != nullptr) {
    const ForwardingHeader greeting{std::string(ForwardingHeader::tls_protocol), {}};
    tls_->start_server(link.leader.id, bytes_of(greeting.encode(link.leader_key)));
    link.uses_tls = true;
  }

  const ForwardingHeader header{listeners_[link.listener].protocol, network_.endpoints(link.client.id)};
  link.leader.queued.insert(0, header.encode(link.leader_key));
  link.leader.ends_with_reset = true;
  link.stage = Stage::forwarding;
  link.leader_seen_ns = now_.steady_ns;
  copy(link);
}

void Forwarder::on_closed(LinkRef link, Socket& socket, std::string_view tls_error) {
  if (!tls_error.empty()) warn(fmt::format("closed a forwarded connection: {}", tls_error));
  if (tls_ != nullptr) tls_->forget(socket.id);  // The session may have started after poll() saw the close.

  by_socket_.erase(std::exchange(socket.id, io::ConnectionId::none));
  socket.is_closing = false;
  socket.send_by_ns = INT64_MAX;
  if (&socket == &link->leader) end_handshake(*link);

  if (link->client.id == io::ConnectionId::none && link->leader.id == io::ConnectionId::none) return erase(link);
  if (link->stage == Stage::forwarding) return copy(*link);
  if (!link->client.is_open()) return close(*link);
  note_failed_attempt(*link);
}

// Slots.

void Forwarder::take_slot(Link& link, ConnectionKind kind) {
  free_slot(link);

  if (slots_.is_full_for(kind)) {
    std::vector<ConnectionHolder> holders;
    for (const Link& each : links_)
      if (each.has_slot) holders.push_back(each.holder);

    const std::vector<std::uint64_t> victims = slots_.choose_victims(kind, holders);
    for (Link& each : links_)
      if (std::ranges::binary_search(victims, each.holder.usage.id)) close(each);
  }

  link.holder.kind = kind;
  link.has_slot = true;
  slots_.add(kind);
}

void Forwarder::free_slot(Link& link) {
  if (std::exchange(link.has_slot, false)) slots_.remove(link.holder.kind);
}

// New connections.

/// Takes the ForwardingHeader from the start of the input, if there is one.
void Forwarder::read_header(LinkRef link) {
  if (!link->client.is_open() || link->awaits_hello) return close(*link);

  std::string& input = link->leader.queued;
  const std::size_t compared = std::min(input.size(), ForwardingHeader::prefix.size());
  if (!ForwardingHeader::prefix.starts_with(std::string_view(input).substr(0, compared))) return dispatch_new(link);

  const std::size_t newline = std::string_view(input).substr(0, ForwardingHeader::max_bytes).find('\n');
  if (newline == std::string_view::npos && input.size() < ForwardingHeader::max_bytes) return;

  const auto header = ForwardingHeader::decode(std::string_view(input).substr(0, newline), options_.key);
  if (!header)
    return reject_header(*link, fmt::format("closed a forwarded connection from {}, because its header is not for this "
                                            "member; that is normal just after a restart",
                                            network_.endpoints(link->client.id).remote.host));

  input.erase(0, newline + 1);
  follow_header(link, *header);
}

void Forwarder::follow_header(LinkRef link, const ForwardingHeader& header) {
  if (tls_ != nullptr && !link->uses_tls) {
    if (header.protocol != ForwardingHeader::tls_protocol || !link->leader.queued.empty())
      return reject_header(*link, "closed a forwarded connection, because it does not use the members' TLS");

    link->uses_tls = true;
    link->awaits_hello = true;
    return greeted_.push_back(link->client.id);
  }

  const auto listener = std::ranges::find_if(
      listeners_, [&](const Listener& each) { return !each.is_local && each.protocol == header.protocol; });
  if (listener == listeners_.end())
    return reject_header(*link, fmt::format("a follower forwarded a client of the protocol {}, which this member does "
                                            "not serve; enable the same client ports on all members",
                                            header.protocol));

  link->listener = static_cast<std::uint32_t>(listener - listeners_.begin());
  link->origin = header.endpoints;
  dispatch_new(link);
}

/// The leader starts one handshake in each poll, so that its clients keep about half of the thread's time.
void Forwarder::start_next_handshake() {
  while (!greeted_.empty()) {
    const auto found = by_socket_.find(greeted_.front());
    greeted_.pop_front();
    if (found == by_socket_.end() || !found->second->client.is_open()) continue;

    found->second->awaits_hello = false;
    tls_->start_client(found->first);
    wants_poll_ = true;
    return;
  }
}

void Forwarder::reject_header(Link& link, const std::string& warning) {
  warn(warning);
  link.leader.queued.clear();
  close(link);
}

/// Dispatches a connection that has spoken, or has been silent for long.
void Forwarder::dispatch_new(LinkRef link) {
  if (link->uses_tls && !link->origin) return close(*link);  // The follower has not finished its handshake.

  link->wait_until_ns = now_.steady_ns + options_.max_wait_ns;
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

  const bool is_due = link->leader_id != leader_ || now_.steady_ns >= link->attempt_ns;
  const bool may_connect = route_ == Route::to_leader && !link->origin && is_due;
  if (may_connect && !link->turn.is_queued()) to_connect_.push(*link, turn_taker_of(link->holder.usage));
  next_check_ns_ = std::min(next_check_ns_, now_.steady_ns + waiting_check_interval_ns);
  copy(*link);
}

void Forwarder::connect_waiting() {
  while (!to_connect_.empty() && handshakes_ < max_handshakes) {
    Link& link = to_connect_.front();
    to_connect_.remove(link);
    to_connect_.change_client();
    if (route_ == Route::to_leader && link.client.is_open()) connect_to_leader(by_socket_.at(link.client.id));
  }
}

void Forwarder::end_handshake(Link& link) {
  if (std::exchange(link.is_in_handshake, false)) --handshakes_;
}

void Forwarder::connect_to_leader(LinkRef link) {
  const HostAddresses& hosts = leader_host_->addresses();
  if (!hosts && leader_host_->is_refreshing()) return;

  link->leader_id = leader_;
  if (!hosts) return note_failed_attempt(*link);

  const Result<io::ConnectionId> id = network_.connect({(*hosts)[failed_attempts_ % hosts->size()], leader_port_});
  if (!id) return note_failed_attempt(*link);

  link->is_in_handshake = tls_ != nullptr;
  if (link->is_in_handshake) ++handshakes_;

  link->leader_key = leader_key_;
  link->stage = Stage::connecting;
  link->leader.id = *id;
  link->attempt_ns = now_.steady_ns + connect_timeout_ns;
  by_socket_.emplace(*id, link);
  wants_poll_ = true;
}

/// The leader has received nothing, so the connection can wait for another attempt.
void Forwarder::note_failed_attempt(Link& link) {
  link.stage = Stage::waiting;
  link.attempt_ns = now_.steady_ns + retry_interval_ns;
  next_check_ns_ = std::min(next_check_ns_, now_.steady_ns + waiting_check_interval_ns);
  ++failed_attempts_;
  if (leader_host_) leader_host_->refresh();
}

void Forwarder::serve_here(LinkRef link) {
  LOCKSTEP_ASSERT(link->stage == Stage::waiting && link->leader.id == io::ConnectionId::none,
                  "a connection must not reach both the leader and this member");
  const io::ConnectionId id = link->client.id;
  if (link->origin) forwarded_.emplace(id, Forwarded{*link->origin});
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
  if (link.uses_tls && link.has_slot) bytes += io::TlsNetwork::memory_bytes(false, link.leader.sending.size());

  memory_bytes_ += bytes - std::exchange(link.memory_bytes, bytes);
  if (memory_bytes_ > options_.max_memory_bytes) close_largest();
}

void Forwarder::close_largest() {
  std::size_t identified_bytes = 0;
  for (const Link& link : links_)
    if (link.holder.kind == ConnectionKind::identified) identified_bytes += link.memory_bytes;

  const bool spares_identified = must_strangers_yield(identified_bytes, options_.max_memory_bytes);
  Link& largest = *std::ranges::max_element(links_, {}, [&](const Link& link) {
    return spares_identified && link.holder.kind == ConnectionKind::identified ? 0 : link.memory_bytes;
  });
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
    case Stage::new_client:
      if (now_ns >= link->wait_until_ns) dispatch_new(link);
      return;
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
  if (socket.ends_with_reset)
    if (const int descriptor = sockets_.socket_of(socket.id); descriptor >= 0) io::reset_connection(descriptor);
  network_.close(socket.id);
  wants_poll_ = true;
}

void Forwarder::close(Link& link) {
  free_slot(link);
  close(link.client);
  close(link.leader);
}

void Forwarder::erase(LinkRef link) {
  memory_bytes_ -= link->memory_bytes;
  free_slot(*link);
  if (link->turn.is_queued()) to_connect_.remove(*link);
  links_.erase(link);
}

void Forwarder::warn(const std::string& text) {
  if (now_.steady_ns < next_warning_ns_) return;

  next_warning_ns_ = now_.steady_ns + warning_interval_ns;
  log(LogLevel::warning, "node", "{}", text);
}

}  // namespace lockstep
