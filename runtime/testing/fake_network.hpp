// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The simulated io::Network. The remote end of a connection is either the test, acting as a client, or another
/// FakeNetwork on the same PeerFabric. Events are delivered by poll() in deterministic order. Single-threaded.

#include <array>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <random>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/clock.hpp"
#include "runtime/io/network.hpp"

namespace lockstep::testing {

class PeerFabric;
struct FakeSocket;

class FakeNetwork final : public io::Network {
 public:
  /// Creates a network that accepts only the test's clients. See also PeerFabric::plug_in().
  FakeNetwork() = default;
  FakeNetwork(PeerFabric& fabric, std::uint32_t node) : fabric_(&fabric), node_(node) {}

  // Client side, called by the test. Data arrives at the next poll(), unless the connection is paused.

  io::ConnectionId connect(std::uint32_t listener = 0);
  void client_sends(io::ConnectionId id, std::string_view bytes);
  /// Returns and clears the bytes that the client has received.
  [[nodiscard]] std::string client_reads(io::ConnectionId id);
  void client_closes(io::ConnectionId id);
  /// Sets the remote address that endpoints() reports for all connections.
  void set_client_host(std::string host) { client_host_ = std::move(host); }
  /// Sets the maximum size of a `received` event.
  void set_chunk_bytes(std::size_t bytes) { chunk_bytes_ = bytes; }
  /// While `reading` is false, sends to the client do not complete.
  void set_reading(io::ConnectionId id, bool reading);
  [[nodiscard]] bool is_open(io::ConnectionId id) const { return find(id) != nullptr; }
  [[nodiscard]] bool is_paused(io::ConnectionId id) const;
  /// Returns false if poll() would report nothing, so that a sleeping thread would not be woken.
  [[nodiscard]] bool may_have_events() const;
  [[nodiscard]] bool is_listening() const { return listening_; }
  [[nodiscard]] std::size_t open_count() const { return sockets_.size(); }

  /// Makes socket_of() return a real socket, through which a node can offer shared memory and wake its client.
  void use_real_socket(std::function<int()> get_socket) { get_socket_ = std::move(get_socket); }

  /// Forgets the test's connections, when the node that served them has gone.
  void drop_clients();
  /// Adds a socket. The low 32 bits of its connection id are the first unused number at or after `slot`.
  std::shared_ptr<FakeSocket> open_socket(std::uint32_t slot);

  [[nodiscard]] Result<io::Endpoint> listen(const io::Endpoint& at) override { return at; }
  [[nodiscard]] Result<io::ConnectionId> connect(const io::Endpoint& to) override;
  void stop_listening() override { listening_ = false; }
  [[nodiscard]] std::span<const io::NetworkEvent> poll() override;
  void send(io::ConnectionId id, std::span<const std::byte> bytes) override;
  std::size_t try_send(io::ConnectionId id, const io::SendParts& parts) override;
  void pause(io::ConnectionId id) override;
  void resume(io::ConnectionId id) override;
  void close(io::ConnectionId id) override;
  io::Endpoints endpoints(io::ConnectionId) override { return {{}, {.host = client_host_}}; }
  int socket_of(io::ConnectionId) override { return get_socket_ ? get_socket_() : -1; }

 private:
  [[nodiscard]] FakeSocket* find(io::ConnectionId id) const;
  /// Like find(), but asserts that the node does not use a client connection after it has closed.
  [[nodiscard]] FakeSocket* checked(io::ConnectionId id) const;
  void poll_client(FakeSocket& socket);
  void poll_peer(FakeSocket& socket);
  void emit(io::NetworkEventKind kind, FakeSocket& socket);
  /// Delivers up to chunk_bytes_ of the socket's oldest pending data as a `received` event.
  void receive(FakeSocket& socket);

  PeerFabric* fabric_ = nullptr;
  std::uint32_t node_ = 0;
  std::vector<std::shared_ptr<FakeSocket>> sockets_;  ///< Ordered by the low 32 bits of the connection id.
  std::map<io::ConnectionId, std::string> to_client_;
  std::vector<io::NetworkEvent> accepted_;  ///< New connections that the next poll() will report.
  std::vector<io::NetworkEvent> events_;
  std::deque<std::string> received_;  ///< Buffers that the entries of events_ point into.
  std::size_t chunk_bytes_ = SIZE_MAX;
  std::uint64_t generation_ = 0;
  bool listening_ = true;
  std::string client_host_ = io::Endpoint{}.host;
  std::function<int()> get_socket_;
};

/// The links between FakeNetworks, in simulated time. Each chunk arrives after a seeded random delay. A partition holds
/// back data, connection attempts and close notifications. As with TCP, a live connection never loses, duplicates or
/// reorders bytes, but data on an old connection may arrive late or never.
class PeerFabric {
 public:
  using Node = std::uint32_t;

  PeerFabric(ManualClock& clock, std::uint64_t seed) : clock_(clock), random_(seed) {}

  /// Returns the network of a starting node that listens at `address`.
  FakeNetwork& plug_in(Node node, const std::string& address);
  /// Lets other nodes connect to a member's native port, which is its second listener.
  void add_native_port(Node node, const std::string& address) { native_ports_[address] = node; }
  /// Closes the connections of a crashed node. Peers are optionally left unaware, as after a power failure.
  void unplug(Node node, bool notify_peers = true);
  /// Blocks traffic in one direction.
  void cut(Node from, Node to) { cuts_.insert({from, to}); }
  void heal() { cuts_.clear(); }
  /// Resets a random connection on both sides, or on one side without notifying the other.
  void reset_one() { reset_random(false); }
  /// Like reset_one(), but also truncates the in-flight data at a random byte.
  void tear_one() { reset_random(true); }
  /// Resets all connections on both sides, as a firewall does that has lost its table.
  void reset_all();
  /// Stalls delivery at one end of a random connection.
  void stall_one(std::int64_t for_ns);
  void set_delay_us(std::uint64_t limit) { delay_us_ = limit; }
  struct Link {
    std::int64_t one_way_ns = 0;
    std::uint64_t bytes_per_second = 0;  ///< In each direction. 0 means unlimited.
  };
  /// Adds a fixed delay and a limit on bandwidth to the data between two nodes.
  void set_link(Node one, Node other, const Link& link) {
    wires_[{one, other}].link = wires_[{other, one}].link = link;
  }
  void reset_links() { wires_.clear(); }
  /// Returns the bytes sent in one direction since the first set_link() for these nodes.
  [[nodiscard]] std::uint64_t bytes_sent(Node from, Node to) const { return wires_.at({from, to}).bytes; }
  /// Sets the receive window. A send does not complete while more than this many bytes are undelivered.
  void set_window_bytes(std::size_t limit) { window_bytes_ = limit; }
  [[nodiscard]] std::uint64_t bytes() const { return bytes_; }

  // Called by FakeNetwork.

  [[nodiscard]] io::ConnectionId connect(Node from, const io::Endpoint& to);
  void transmit(FakeSocket& to, std::string_view data);
  /// Transmits all of `parts` or a random prefix, within the receive window. Returns the number of bytes.
  [[nodiscard]] std::size_t transmit_some(FakeSocket& to, const io::SendParts& parts);
  /// Returns a random arrival time for a packet that is sent now.
  [[nodiscard]] std::int64_t arrival_ns();
  [[nodiscard]] std::int64_t now_ns() const { return clock_.steady_ns(); }
  [[nodiscard]] std::size_t window_bytes() const { return window_bytes_; }
  [[nodiscard]] bool is_cut(Node from, Node to) const { return !cuts_.empty() && cuts_.contains({from, to}); }
  [[nodiscard]] bool is_up(Node node) const { return up_.contains(node); }

 private:
  using SocketPair = std::array<std::shared_ptr<FakeSocket>, 2>;

  struct Wire {
    Link link;
    std::int64_t busy_until_ns = 0;
    std::uint64_t bytes = 0;
  };

  FakeNetwork& network(Node node) { return networks_.try_emplace(node, *this, node).first->second; }
  /// Picks a random connection that is open on at least one side. Returns null if there is none.
  [[nodiscard]] SocketPair* random_connection();
  void reset_random(bool truncate);

  ManualClock& clock_;
  std::mt19937_64 random_;
  std::map<std::string, Node> addresses_;
  std::map<std::string, Node> native_ports_;
  std::map<Node, FakeNetwork> networks_;
  std::set<Node> up_;
  std::vector<SocketPair> connections_;
  std::set<std::pair<Node, Node>> cuts_;
  std::map<std::pair<Node, Node>, Wire> wires_;
  std::uint64_t delay_us_ = 300;
  std::size_t window_bytes_ = 1U << 20U;
  std::uint32_t last_slot_ = 0;
  std::uint64_t bytes_ = 0;
};

}  // namespace lockstep::testing
