// SPDX-License-Identifier: Apache-2.0
#include "runtime/testing/fake_network.hpp"

#include <algorithm>

#include "lockstep/detail/assert.hpp"

namespace lockstep::testing {

/// One end of a connection.
struct FakeSocket {
  struct Chunk {
    std::int64_t at_ns = 0;
    std::string bytes;
  };

  io::ConnectionId id{};
  std::uint32_t node = 0;
  std::uint32_t listener = 0;
  FakeSocket* remote = nullptr;  ///< The other end of the connection, or null if that is a test client.
  std::deque<Chunk> inbox;
  std::size_t inbox_bytes = 0;
  std::string_view sending;
  std::int64_t established_at_ns = INT64_MAX;
  std::int64_t stalled_until_ns = 0;
  std::int64_t keepalive_fails_at_ns = INT64_MAX;  ///< Set if this end has not been told of a reset.
  bool outbound = false;
  bool established = false;
  bool open = true;
  bool paused = false;
  bool client_reading = true;
  bool closing = false;      ///< The next poll() reports `closed`.
  bool peer_gone = false;    ///< poll() reports `closed` after delivering the remaining data in the inbox.
  bool drops_input = false;  ///< New incoming data is dropped.
};

io::ConnectionId FakeNetwork::connect(std::uint32_t listener) {
  const io::ConnectionId id = open_socket(0)->id;
  // A member's first listener is its peer port.
  if (fabric_ != nullptr) ++listener;
  accepted_.push_back({.kind = io::NetworkEventKind::accepted, .listener = listener, .connection = id});
  return id;
}

void FakeNetwork::client_sends(io::ConnectionId id, std::string_view bytes) {
  FakeSocket* const socket = find(id);
  if (socket == nullptr || bytes.empty()) return;
  if (socket->inbox.empty()) socket->inbox.emplace_back();
  socket->inbox.back().bytes.append(bytes);
  socket->inbox_bytes += bytes.size();
}

std::string FakeNetwork::client_reads(io::ConnectionId id) {
  auto unread = to_client_.extract(id);
  return unread ? std::move(unread.mapped()) : std::string();
}

void FakeNetwork::client_closes(io::ConnectionId id) {
  if (is_open(id)) close(id);
}

void FakeNetwork::set_reading(io::ConnectionId id, bool reading) {
  checked(id)->client_reading = reading;
}

bool FakeNetwork::is_paused(io::ConnectionId id) const {
  return checked(id)->paused;
}

void FakeNetwork::drop_clients() {
  std::erase_if(sockets_, [](const auto& socket) { return socket->remote == nullptr; });
  accepted_.clear();
  to_client_.clear();
  listening_ = true;
}

std::shared_ptr<FakeSocket> FakeNetwork::open_socket(std::uint32_t slot) {
  const auto slot_of = [](const auto& each) { return static_cast<std::uint32_t>(each->id); };
  auto at = std::ranges::lower_bound(sockets_, slot, {}, slot_of);
  for (; at != sockets_.end() && slot_of(*at) == slot; ++at) ++slot;
  auto socket = *sockets_.insert(at, std::make_shared<FakeSocket>());
  socket->id = io::ConnectionId{++generation_ << 32U | slot};
  socket->node = node_;
  return socket;
}

Result<io::ConnectionId> FakeNetwork::connect(const io::Endpoint& to) {
  if (fabric_ != nullptr) return fabric_->connect(node_, to);
  return fail(ErrorCode::unsupported, "cannot connect to " + to.text() + ": this FakeNetwork has no PeerFabric");
}

bool FakeNetwork::may_have_events() const {
  return !accepted_.empty() || std::ranges::any_of(sockets_, [this](const auto& socket) {
    if (socket->remote != nullptr && fabric_->now_ns() >= socket->keepalive_fails_at_ns) return true;

    const bool is_connecting = socket->remote != nullptr && !socket->established;
    const bool has_input = !socket->paused && (socket->inbox_bytes != 0 || socket->peer_gone);
    return socket->closing || !socket->sending.empty() || is_connecting || has_input;
  });
}

std::span<const io::NetworkEvent> FakeNetwork::poll() {
  if (!events_.empty()) {
    events_.clear();
    received_.clear();
  }
  if (!accepted_.empty()) events_.swap(accepted_);
  bool any_closed = false;
  for (const auto& each : sockets_) {
    FakeSocket& socket = *each;
    if (socket.open) socket.remote == nullptr ? poll_client(socket) : poll_peer(socket);
    any_closed = any_closed || !socket.open;
  }
  if (any_closed) std::erase_if(sockets_, [](const auto& socket) { return !socket->open; });
  return events_;
}

void FakeNetwork::send(io::ConnectionId id, std::span<const std::byte> bytes) {
  FakeSocket* const socket = checked(id);
  if (socket == nullptr) return;
  LOCKSTEP_ASSERT(socket->sending.empty() && !bytes.empty(), "send requires data and no other send in flight");
  socket->sending = {reinterpret_cast<const char*>(bytes.data()), bytes.size()};
  if (socket->remote != nullptr) fabric_->transmit(*socket->remote, socket->sending);
}

std::size_t FakeNetwork::try_send(io::ConnectionId id, const io::SendParts& parts) {
  FakeSocket* const socket = checked(id);
  if (socket == nullptr || socket->remote == nullptr) return 0;
  LOCKSTEP_ASSERT(socket->sending.empty(), "a connection must have at most one send in flight");
  return fabric_->transmit_some(*socket->remote, parts);
}

void FakeNetwork::pause(io::ConnectionId id) {
  if (FakeSocket* const socket = checked(id)) socket->paused = true;
}

void FakeNetwork::resume(io::ConnectionId id) {
  if (FakeSocket* const socket = checked(id)) socket->paused = false;
}

void FakeNetwork::close(io::ConnectionId id) {
  // Allow closing an already closed connection if the last poll() reported it. The node may not have seen that event
  // yet.
  if (!is_open(id) && std::ranges::count(events_, id, &io::NetworkEvent::connection) != 0) return;
  if (FakeSocket* const socket = checked(id)) socket->closing = true;
}

FakeSocket* FakeNetwork::find(io::ConnectionId id) const {
  for (const auto& socket : sockets_)
    if (socket->id == id && socket->open) return socket.get();
  return nullptr;
}

FakeSocket* FakeNetwork::checked(io::ConnectionId id) const {
  FakeSocket* const socket = find(id);
  LOCKSTEP_ASSERT(socket != nullptr || fabric_ != nullptr, "connection must be open");
  return socket;
}

void FakeNetwork::poll_client(FakeSocket& socket) {
  if (!socket.sending.empty() && socket.client_reading) {
    to_client_[socket.id].append(socket.sending);
    emit(io::NetworkEventKind::sent, socket);
  }
  if (socket.closing) return emit(io::NetworkEventKind::closed, socket);
  if (!socket.paused && socket.inbox_bytes != 0) receive(socket);
}

void FakeNetwork::poll_peer(FakeSocket& socket) {
  FakeSocket& remote = *socket.remote;
  if (socket.closing) {
    remote.peer_gone = true;
    return emit(io::NetworkEventKind::closed, socket);
  }
  if (!socket.sending.empty() && (!remote.open || remote.drops_input || remote.inbox_bytes <= fabric_->window_bytes()))
    emit(io::NetworkEventKind::sent, socket);
  const std::int64_t now_ns = fabric_->now_ns();
  if (now_ns >= socket.keepalive_fails_at_ns) socket.peer_gone = true;
  if (socket.paused || fabric_->is_cut(remote.node, node_) || now_ns < socket.stalled_until_ns) return;
  if (!socket.established && socket.outbound && !fabric_->is_up(remote.node)) {
    remote.open = false;
    socket.peer_gone = true;
  }
  if (!socket.established && socket.established_at_ns <= now_ns) {
    socket.established = true;
    emit(socket.outbound ? io::NetworkEventKind::connected : io::NetworkEventKind::accepted, socket);
    if (!socket.outbound) remote.established_at_ns = fabric_->arrival_ns();
  }
  while (socket.established && !socket.inbox.empty() && socket.inbox.front().at_ns <= now_ns) receive(socket);
  if (socket.peer_gone && socket.inbox.empty()) emit(io::NetworkEventKind::closed, socket);
}

void FakeNetwork::emit(io::NetworkEventKind kind, FakeSocket& socket) {
  if (kind == io::NetworkEventKind::sent) socket.sending = {};
  if (kind == io::NetworkEventKind::closed) socket.open = false;
  events_.push_back({.kind = kind, .listener = socket.listener, .connection = socket.id});
}

void FakeNetwork::receive(FakeSocket& socket) {
  std::string& oldest = socket.inbox.front().bytes;
  if (oldest.size() > chunk_bytes_) {
    received_.push_back(oldest.substr(0, chunk_bytes_));
    oldest.erase(0, chunk_bytes_);
  } else {
    received_.push_back(std::move(oldest));
    socket.inbox.pop_front();
  }
  const auto data = std::as_bytes(std::span(received_.back()));
  socket.inbox_bytes -= data.size();
  events_.push_back({.kind = io::NetworkEventKind::received, .connection = socket.id, .data = data});
}

FakeNetwork& PeerFabric::plug_in(Node node, const std::string& address) {
  std::erase_if(addresses_, [&](const auto& entry) { return entry.second == node; });
  addresses_[address] = node;
  up_.insert(node);
  return network(node);
}

void PeerFabric::unplug(Node node, bool notify_peers) {
  up_.erase(node);
  network(node).drop_clients();
  for (const SocketPair& connection : connections_)
    for (const auto& socket : connection) {
      if (socket->node != node) continue;
      socket->open = false;
      // A crashed node cannot retransmit data held back by a partition.
      if (is_cut(node, socket->remote->node)) socket->remote->inbox.clear();
      if (notify_peers) socket->remote->peer_gone = true;
    }
}

void PeerFabric::reset_all() {
  for (const SocketPair& connection : connections_)
    for (const auto& socket : connection) socket->peer_gone = true;
}

void PeerFabric::stall_one(std::int64_t for_ns) {
  if (const SocketPair* ends = random_connection()) (*ends)[random_() % 2]->stalled_until_ns = now_ns() + for_ns;
}

io::ConnectionId PeerFabric::connect(Node from, const io::Endpoint& to) {
  const auto dialer = network(from).open_socket(++last_slot_);
  constexpr Node nobody = UINT32_MAX;  // This node is never up.
  const bool is_native = native_ports_.contains(to.text());
  const std::map<std::string, Node>& ports = is_native ? native_ports_ : addresses_;
  const auto listener = ports.find(to.text());
  const auto acceptor = network(listener == ports.end() ? nobody : listener->second).open_socket(++last_slot_);
  acceptor->listener = is_native ? 1 : 0;
  dialer->outbound = true;
  dialer->remote = acceptor.get();
  acceptor->remote = dialer.get();
  acceptor->established_at_ns = arrival_ns();
  connections_.push_back({dialer, acceptor});
  return dialer->id;
}

void PeerFabric::transmit(FakeSocket& to, std::string_view data) {
  bytes_ += data.size();
  std::int64_t at_ns = arrival_ns();
  if (to.drops_input || !to.open) return;
  if (!to.inbox.empty()) at_ns = std::max(at_ns, to.inbox.back().at_ns);
  to.inbox_bytes += data.size();
  if (const auto found = wires_.find({to.remote->node, to.node}); found != wires_.end()) {
    constexpr std::size_t packet_bytes = 1460;
    Wire& wire = found->second;
    wire.bytes += data.size();
    wire.busy_until_ns = std::max(wire.busy_until_ns, now_ns());
    for (std::size_t sent = 0; sent < data.size(); sent += packet_bytes) {
      const std::string_view packet = data.substr(sent, packet_bytes);
      if (wire.link.bytes_per_second != 0)
        wire.busy_until_ns += static_cast<std::int64_t>(packet.size() * 1'000'000'000 / wire.link.bytes_per_second);
      to.inbox.push_back({std::max(at_ns, wire.busy_until_ns + wire.link.one_way_ns), std::string(packet)});
    }
    return;
  }
  // Split at a random byte to exercise frame reassembly.
  const std::size_t first = data.size() < 2 ? data.size() : 1 + random_() % (data.size() - 1);
  to.inbox.push_back({at_ns, std::string(data.substr(0, first))});
  if (first != data.size()) to.inbox.push_back({at_ns, std::string(data.substr(first))});
}

std::size_t PeerFabric::transmit_some(FakeSocket& to, const io::SendParts& parts) {
  std::size_t limit = window_bytes_ - std::min(window_bytes_, to.inbox_bytes);
  std::size_t sent = 0;
  for (const std::span<const std::byte> part : parts) {
    if (random_() % 8 == 0) limit = std::min<std::size_t>(limit, sent + random_() % (part.size() + 1));
    const std::size_t bytes = std::min(part.size(), limit - sent);
    if (bytes != 0) transmit(to, {reinterpret_cast<const char*>(part.data()), bytes});
    sent += bytes;
  }
  return sent;
}

std::int64_t PeerFabric::arrival_ns() {
  return now_ns() + 1000 * static_cast<std::int64_t>(20 + random_() % delay_us_);
}

PeerFabric::SocketPair* PeerFabric::random_connection() {
  std::erase_if(connections_, [](const SocketPair& ends) { return !ends[0]->open && !ends[1]->open; });
  return connections_.empty() ? nullptr : &connections_[random_() % connections_.size()];
}

void PeerFabric::reset_random(bool truncate) {
  const SocketPair* const ends = random_connection();
  if (ends == nullptr) return;

  // A forwarded connection has only TCP's keepalive, which is shortened here. Peers must notice a reset by themselves.
  constexpr std::int64_t keepalive_ns = 3'000'000'000;
  const bool is_forwarded = (*ends)[1]->listener != 0;

  const std::uint64_t unaware_side = random_() % 3;
  for (const std::size_t side : {0U, 1U}) {
    FakeSocket& socket = *(*ends)[side];
    if (side != unaware_side) socket.peer_gone = true;
    if (side == unaware_side && is_forwarded) socket.keepalive_fails_at_ns = now_ns() + keepalive_ns;
    if (truncate) socket.drops_input = true;
    if (!truncate || socket.inbox.empty()) continue;
    socket.inbox.resize(1 + random_() % socket.inbox.size());
    std::string& last = socket.inbox.back().bytes;
    last.resize(random_() % (last.size() + 1));
    if (last.empty()) socket.inbox.pop_back();
  }
}

}  // namespace lockstep::testing
