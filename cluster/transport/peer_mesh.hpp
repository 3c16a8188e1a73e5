// SPDX-License-Identifier: Apache-2.0
#pragma once

/// PeerMesh maintains one connection to each other member. PeerChannel implements the protocol.
///
/// * The node with the lower ID dials, and retries until it connects.
/// * A leader dials every peer, because a lagging peer's membership may not list the leader yet.
/// * A node without a leader dials every peer and admits any node with the key, because its membership may be stale.
/// * A follower whose leader has closed the connection dials it at once, to learn whether its process is gone.
/// * A peer is dialed at the address that it last advertised, and at those in the configuration and in the log.
/// * A removed member receives only a removal notice, after authentication.
/// * A peer that lacks the hash secret receives it after authentication, before any other frame.
/// * Messages to a disconnected or backlogged peer are dropped, which Raft tolerates.
/// * Silent connections time out, because a machine that loses power does not close them.
///
/// Runs on the thread that owns the Network.

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/error.hpp"
#include "base/eviction.hpp"
#include "base/host_resolver.hpp"
#include "cluster/transport/peer_channel.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/io/network.hpp"

namespace lockstep::cluster {

/// DialList chooses the numeric address for each attempt to connect to one peer. A peer may have several endpoints, and
/// a host name may have several addresses. Attempts rotate through all of them, and names are resolved again while
/// attempts continue. A wrong address is harmless, because the handshake verifies the node ID.
///
/// Never blocks. Single-threaded.
class DialList {
 public:
  static constexpr std::int64_t lookup_interval_ns = 500'000'000;

  DialList() = default;
  explicit DialList(HostResolver::StartLookup start) : start_(std::move(start)) {}

  /// Replaces the endpoints, of which there must be at least one. Duplicates are ignored.
  void set(const std::vector<io::Endpoint>& endpoints);
  /// Returns the next address to try, or the lookup error if no address is known.
  [[nodiscard]] Result<io::Endpoint> next(std::int64_t now_ns);
  /// Returns the number of addresses that the last next() call chose from.
  [[nodiscard]] std::size_t size() const { return size_; }
  /// Makes the following next() call return the same address again. Call after connecting successfully.
  void repeat_last() {
    if (!tried_.empty()) tried_.pop_back();
  }

 private:
  struct Target {
    HostResolver resolver;
    std::uint16_t port = 0;
    std::int64_t lookup_at_ns = 0;
  };

  HostResolver::StartLookup start_ = start_host_lookup;
  std::vector<Target> targets_;
  std::size_t size_ = 0;
  /// Addresses tried since the rotation last started over. They are stored by value, not as a list position, because
  /// name servers reorder their answers.
  std::vector<std::string> tried_;
};

struct PeerAddress {
  consensus::NodeId node = 0;
  io::Endpoint at;
  bool is_voter = true;

  friend bool operator==(const PeerAddress& one, const PeerAddress& other) {
    return one.node == other.node && one.at.host == other.at.host && one.at.port == other.at.port &&
           one.is_voter == other.is_voter;
  }
};

/// A former member. If it connects, it is told that it was removed. That notice includes `index`, the log index of a
/// committed membership that excludes it.
struct RemovedPeer {
  consensus::NodeId node = 0;
  consensus::Index index = 0;
};

/// Receives what authenticated peers send. PeerMesh::poll() calls it.
class PeerHandler {
 public:
  virtual ~PeerHandler() = default;
  /// Called when the handshake with `peer` completes, before any Raft message is sent to it. If `is_log_only`, the peer
  /// does not apply the log and will send no state hashes.
  virtual void on_connected(consensus::NodeId /*peer*/, bool /*is_log_only*/) {}
  /// Called if the leader has closed its connection, and then its host has turned away several new ones. A reset alone,
  /// or a silent host, does not cause a call.
  virtual void on_leader_gone(consensus::NodeId /*leader*/) {}
  /// `body` is valid only during the call. An error closes the connection.
  [[nodiscard]] virtual Result<void> on_frame(consensus::NodeId peer, PeerFrameKind kind,
                                              std::span<const std::byte> body) = 0;
};

class PeerMesh {
 public:
  /// Limit on pending handshakes.
  static constexpr std::size_t max_unauthenticated = 64;
  /// Limit on all connections, including authenticated ones.
  static constexpr std::uint32_t max_peer_connections = 192;

  struct Options {
    PeerHello hello;  ///< This node's handshake message. Each connection adds a nonce.
    /// Describes this program's types. Used to report how a peer's program differs. May be null.
    const Manifest* manifest = nullptr;
    ClusterKey key;
    HashSecret hash_secret = unknown_hash_secret;
    /// True if this node is about to create the cluster. Peers then admit it as a voter although its log is empty.
    bool is_initial_member = false;
    std::vector<PeerAddress> peers;  ///< The other members.
    /// Member addresses from the configuration, already validated. This node advertises the address listed for itself.
    consensus::Membership configured;
    /// Supplies this node's client-facing addresses, and stores those that peers send. May be null.
    MemberDirectory* directory = nullptr;
    std::size_t max_batch_bytes = 1 << 20;
    std::size_t max_output_bytes = 32 << 20;  ///< Per-peer backlog above which messages are dropped.
    std::int64_t handshake_timeout_ns = 2'000'000'000;
    std::int64_t dial_again_ns = 100'000'000;  ///< Reconnect delay.
    /// Normally the node with the lower ID dials. The other node waits this long after a disconnect before it may dial.
    std::int64_t reverse_dial_delay_ns = 700'000'000;
    std::int64_t keepalive_ns = 200'000'000;                  ///< Idle time before a keepalive is sent.
    std::int64_t silence_ns = 1'000'000'000;                  ///< Time without input before a connection is closed.
    std::function<void(std::span<std::uint8_t>)> draw_nonce;  ///< Fills a buffer with cryptographic random bytes.
  };

  /// `network` must outlive the mesh and must not be shared.
  PeerMesh(io::Network& network, Options options);

  /// Starts accepting peers. Returns the bound endpoint.
  [[nodiscard]] Result<io::Endpoint> listen(const io::Endpoint& at) { return network_.listen(at); }

  /// Replaces the peer set. Must not be called from a PeerHandler.
  void set_peers(std::vector<PeerAddress> peers, std::vector<RemovedPeer> removed);
  /// Closes all connections, and opens no further one. The peers then treat this member as down. Must not be called
  /// from a PeerHandler.
  void disconnect();
  /// Facts about this node that decide which peers it connects to, and what it reports in later handshakes.
  struct State {
    bool is_empty = false;
    bool has_leader_contact = true;  ///< Another node is known to be the leader.
    bool leads = false;
    bool is_log_only = false;
    consensus::NodeId leader = 0;  ///< 0 if unknown.
  };
  void set_local_state(const State& state);
  /// Sets the hash secret for later handshakes.
  void set_hash_secret(const HashSecret& secret);
  [[nodiscard]] const HashSecret& hash_secret() const { return options_.hash_secret; }

  /// Processes network events and dials disconnected peers. Returns the number of events other than completed sends.
  int poll(const Now& now, PeerHandler& handler);
  /// Returns true if poll() or flush() has work that deadline_ns() does not cover. The caller must then call both.
  [[nodiscard]] bool has_work();
  /// Queues a Raft message, reading its entries from `batches`. A large last batch is sent at once from its own buffer,
  /// and only what the connection does not take is copied. Nothing refers to a batch after the call, so a slow peer
  /// cannot delay the reuse of a buffer.
  ///
  /// Returns the encoded frames if all their bytes were queued, and otherwise nothing. They are valid until flush(), or
  /// until the next call for the same peer.
  std::span<const std::byte> send(const consensus::Message& message, BatchSource& batches);
  /// Queues the frames that send() has returned for another peer. Returns false if this peer cannot take them.
  [[nodiscard]] bool send_frames(consensus::NodeId node, std::span<const std::byte> frames);
  /// Queues a frame whose body is already encoded.
  void send(consensus::NodeId node, PeerFrameKind kind, std::span<const std::byte> body);
  /// Queues this member's state hashes for every connected peer.
  void broadcast(const Checkpoint& checkpoint, PeerFrameKind kind = PeerFrameKind::checkpoint);
  /// Sends the queued frames. Call once per poll iteration. Returns the number of sends.
  int flush();

  [[nodiscard]] bool has_peers() const { return !peers_.empty(); }
  [[nodiscard]] bool is_connected(consensus::NodeId node) const;
  /// Returns true while a frame of this kind is arriving from `node`. If it stalls, the connection closes.
  [[nodiscard]] bool is_receiving(consensus::NodeId node, PeerFrameKind kind) const;
  /// Returns nullopt unless is_connected(). A later connection to the node has another ID.
  [[nodiscard]] std::optional<io::ConnectionId> connection_to(consensus::NodeId node) const;
  /// Returns true if `node` is connected and had no hash secret at its handshake.
  [[nodiscard]] bool lacks_hash_secret(consensus::NodeId node) const;
  [[nodiscard]] std::vector<consensus::NodeId> connected() const;
  /// Returns the address that this node or a connected peer advertises, or an empty string.
  [[nodiscard]] std::string_view advertised_address(consensus::NodeId node) const;
  [[nodiscard]] std::size_t max_body() const { return self_.max_body; }
  [[nodiscard]] std::int64_t deadline_ns() const;

 private:
  struct Connection {
    io::ConnectionId id{};
    std::unique_ptr<PeerChannel> channel;
    SlotHolder usage;       ///< Statistics used to choose which unauthenticated connection to evict first.
    std::string in_flight;  ///< Bytes being sent. They must stay unchanged until the `sent` event.
    bool sending = false;
    bool connected = false;
    bool is_removed = false;  ///< The peer left the cluster; close once the output is sent.
    std::int64_t created_ns = 0;
    std::int64_t last_received_ns = 0;
    std::int64_t last_sent_ns = 0;
  };
  /// Rate-limits logging of connection errors: repeats are dropped, and new errors are logged at most once a second.
  struct LoggedFault {
    std::string fault;
    std::int64_t quiet_until_ns = 0;
  };
  struct Peer {
    PeerAddress address;
    std::string advertised;  ///< The address that the peer sent after its last handshake.
    DialList dial_list;
    std::unique_ptr<Connection> connection;  ///< Null unless connected or connecting.
    std::int64_t dial_at_ns = 0;
    /// Time of the first connection attempt that could not even start, or 0. While a host name lookup is still running,
    /// such failures are not logged until handshake_timeout_ns after this time.
    std::int64_t first_failure_ns = 0;
    std::int64_t lost_ns = 0;                  ///< Time of the last disconnect.
    std::optional<std::size_t> failed_probes;  ///< Set while this node checks whether this leader is gone.
    std::int64_t probed_since_ns = 0;          ///< When that check began.
    bool is_non_member = false;                ///< Not a known member; erased on disconnect.
    LoggedFault logged;
    bool has_other_libm = false;  ///< As of the last connection.
    BuildId logged_build;         ///< The peer's build ID when a build mismatch was last logged.
  };

  [[nodiscard]] Peer* find_node(consensus::NodeId node);
  [[nodiscard]] const Peer* find_node(consensus::NodeId node) const;
  [[nodiscard]] Connection* find(io::ConnectionId id);
  std::unique_ptr<Connection> make_connection(io::ConnectionId id, PeerSide side, consensus::NodeId dialed);
  void dial(Peer& peer);
  void evict_strangers();
  void accept(io::ConnectionId id);
  void take_event(const io::NetworkEvent& event, PeerHandler& handler);
  [[nodiscard]] Result<void> deliver(consensus::NodeId node, const PeerChannel::Frame& frame, PeerHandler& handler);
  [[nodiscard]] std::span<const std::byte> take_handshake(Connection& connection, std::span<const std::byte> bytes,
                                                          PeerHandler& handler);
  void take(Connection& connection, std::span<const std::byte> bytes, PeerHandler& handler);
  /// Returns the peer that owns `connection`, or null if it is not attached to one.
  [[nodiscard]] Peer* owner(const Connection& connection);
  /// Assigns the connection to its peer and returns the peer. For a removed member, sends a notice and returns null.
  Peer* attach(Connection& incoming);
  void send_removal_notice(Connection& connection);
  [[nodiscard]] std::int64_t timeout_ns(const Connection& connection) const;
  [[nodiscard]] bool dials(const Peer& peer) const;
  [[nodiscard]] std::int64_t dial_due_ns(const Peer& peer) const;
  void finish_handshake(Peer& peer);
  [[nodiscard]] bool should_log(LoggedFault& logged, std::string_view fault) const;
  void log_fault(const Connection& connection, std::string_view fault);
  void drop(Connection& connection, const std::string& why);
  void closed(const io::NetworkEvent& event, PeerHandler& handler);
  void start_probes(Peer& leader, std::int64_t connection_age_ns);
  void repeat_probes(Peer& leader);
  void continue_probes(Peer& leader, std::size_t failures, PeerHandler& handler);
  /// Removes `connection` from the mesh and returns it. If it belonged to a known peer, schedules a reconnect.
  std::unique_ptr<Connection> detach(Connection& connection);
  void run_maintenance();
  void drop_silent();
  void send_keepalives();
  void flush(Connection& connection);
  /// Sends the connection's output and then `tail`. Leaves the unsent rest of both in the output.
  void send_with_tail(Connection& connection, std::span<const std::byte> tail);
  /// Returns null if the peer is disconnected or its output buffer is full.
  [[nodiscard]] Connection* connection_for_output(consensus::NodeId node);

  io::Network& network_;
  Options options_;
  PeerChannel::Self self_;
  std::int64_t now_ns_ = 0;
  std::int64_t next_maintenance_ns_ = 0;
  std::span<const io::NetworkEvent> events_;  ///< Found by has_work(), for the next poll().
  bool has_output_ = false;
  std::uint64_t accepted_ = 0;
  consensus::NodeId leader_ = 0;
  bool dials_all_ = false;
  bool is_disconnected_ = false;
  std::vector<Peer> peers_;
  std::vector<RemovedPeer> removed_;
  LoggedFault logged_unauthenticated_;
  std::vector<std::unique_ptr<Connection>> unauthenticated_;  ///< Incoming connections still in their handshake.
  std::vector<std::unique_ptr<Connection>> closing_;          ///< Kept until the network stops using their buffers.
};

}  // namespace lockstep::cluster
