// SPDX-License-Identifier: Apache-2.0
#pragma once

/// PeerMesh: a node's connections to the other members, one to each, over a Network. The node with the lower id dials,
/// again and again until it gets through. One that hears no leader dials all, since those who do not count it as a
/// member any more would never dial it, and so does one that leads, since a node that is far behind may not know it
/// yet. For the same reason one that hears no leader takes in whoever has the key. Who the members are may change; who
/// is none any more is told so, if it has the key, and gets nothing else. What a connection carries is PeerLink's
/// business. Messages for a peer that is not connected, or that does not read, are dropped: an engine expects that of a
/// network. A connection over which nothing has been heard for a while is given up, since a machine that has lost its
/// power ends none.
///
/// One thread, the one that owns the Network.

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "runtime/cluster/repair/batch_frames.hpp"
#include "runtime/cluster/snapshot/snapshot_frames.hpp"
#include "runtime/cluster/transport/peer_link.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/io/network.hpp"

namespace lockstep::cluster {

struct PeerAddress {
  consensus::NodeId node = 0;
  io::Endpoint at;
  bool is_voter = true;

  friend bool operator==(const PeerAddress& one, const PeerAddress& other) {
    return one.node == other.node && one.at.host == other.at.host && one.at.port == other.at.port &&
           one.is_voter == other.is_voter;
  }
};

/// Who was a member, and the batch by which it is none any more.
struct RemovedPeer {
  consensus::NodeId node = 0;
  consensus::Index index = 0;
};

/// What becomes of messages as they come.
class PeerHandler {
 public:
  virtual ~PeerHandler() = default;
  /// From an authenticated peer; its batches are good until this returns. False: no sound peer sends that, drop it.
  [[nodiscard]] virtual bool on_message(PeerMessage message) = 0;
  /// An authenticated peer is connected; one that only stores comes to no state at checkpoints until it is greeted
  /// anew.
  virtual void on_handshake_done(consensus::NodeId, bool /*is_log_only*/) {}
  /// What an authenticated peer came to at a checkpoint.
  virtual void on_checkpoint(consensus::NodeId peer, const Checkpoint& checkpoint) = 0;
  /// What time it is by an authenticated peer's clock.
  virtual void on_clock(consensus::NodeId, const ClockBody&) {}
  /// An authenticated peer says that this node is no member any more, by the batch `index`.
  virtual void on_removed(consensus::NodeId peer, consensus::Index index) = 0;
  /// An authenticated peer wants a piece of a snapshot of this node's, or sends one that this node wanted; its bytes
  /// are good until this returns.
  virtual void on_snapshot_fetch(consensus::NodeId, const SnapshotPiece&) {}
  virtual void on_snapshot_piece(consensus::NodeId, const SnapshotPiece&, std::span<const std::byte>) {}
  /// An authenticated peer asks whether this node is still in its term, or says that it still is in this node's.
  virtual void on_term_question(consensus::NodeId, const TermBody&) {}
  virtual void on_term_reply(consensus::NodeId, const TermBody&) {}
  /// Likewise of batches, for a journal that has lost them.
  virtual void on_batch_fetch(consensus::NodeId, const BatchFetch&) {}
  virtual void on_batch_piece(consensus::NodeId, const BatchPieceView&) {}
};

class PeerMesh {
 public:
  /// Who connected and has not greeted yet; of more, the oldest go.
  static constexpr std::size_t max_unauthenticated = 64;
  /// With those of the members.
  static constexpr std::uint32_t most_connections = 192;

  struct Options {
    PeerHello hello;  ///< this node's, without a nonce
    ClusterKey key;
    std::vector<PeerAddress> peers;  ///< the other members
    std::size_t max_batch_bytes = 1 << 20;
    std::size_t max_output_bytes = 32 << 20;  ///< waiting for one peer; beyond it, what is sent to it is dropped
    std::int64_t handshake_timeout_ns = 2'000'000'000;  ///< for a connection to become an authenticated one
    std::int64_t dial_again_ns = 100'000'000;           ///< after a failed one
    std::int64_t stranded_ns = 700'000'000;   ///< without a connection and a leader, before a lower node is dialled
    std::int64_t alive_ns = 200'000'000;      ///< of silence, after which a sign of life is sent
    std::int64_t silence_ns = 1'000'000'000;  ///< of the peer, after which its connection is given up
    std::function<void(std::span<std::uint8_t>)> draw_nonce;  ///< random bytes nobody can foretell
  };

  /// `network` outlives it, and is used by nobody else.
  PeerMesh(io::Network& network, Options options);

  /// Starts to accept peers; the returned endpoint has the port that was bound.
  [[nodiscard]] Result<io::Endpoint> listen(const io::Endpoint& at) { return network_.listen(at); }

  /// Who the other members are from now on. Not while the handler is called.
  void set_peers(std::vector<PeerAddress> peers, std::vector<RemovedPeer> removed);
  /// What this node says of itself in greetings to come, and whether it hears a leader.
  struct State {
    bool is_empty = false;
    bool hears_leader = true;  ///< another node's
    bool leads = false;
    bool is_log_only = false;
  };
  void say_state(const State& state);

  /// Takes in what has come, dials who is missing; returns how much was done.
  int poll(const Now& now, PeerHandler& handler);
  /// Puts a message on its way; `batches` has what it refers to.
  void send(const consensus::Message& message, BatchSource& batches);
  /// Puts a frame that is no message on its way, by its body.
  void send(consensus::NodeId node, PeerFrameKind kind, std::span<const std::byte> body);
  /// Puts on its way to all that are connected what this node came to.
  void broadcast(const Checkpoint& checkpoint);
  /// Hands to the network what was put on its way; once a turn.
  void flush();

  [[nodiscard]] bool is_connected(consensus::NodeId node) const;
  [[nodiscard]] std::vector<consensus::NodeId> connected() const;
  [[nodiscard]] std::size_t max_body() const { return self_.max_body; }
  [[nodiscard]] std::int64_t deadline_ns() const;

 private:
  struct Connection {
    io::ConnectionId id{};
    std::unique_ptr<PeerLink> link;
    std::string in_flight;  ///< what the network sends, until it says so
    bool sending = false;
    bool connected = false;
    bool is_farewell = false;  ///< to one that was removed: it is closed when the network has its bytes
    std::int64_t handshake_deadline_ns = 0;
    std::int64_t heard_ns = 0;  ///< when bytes last came
    std::int64_t said_ns = 0;   ///< when bytes last went
  };
  /// What was last logged: a fault that stays is said once, and of who has ever new ones, one a second.
  struct Told {
    std::string fault;
    std::int64_t quiet_until_ns = 0;
  };
  struct Peer {
    PeerAddress address;
    std::unique_ptr<Connection> connection;  ///< null: none, and none on its way
    std::int64_t dial_at_ns = 0;
    std::int64_t lost_ns = 0;  ///< since when there is none
    bool is_guest = false;     ///< not a member as far as this node knows; gone with its connection
    Told told;
    BuildId told_build;  ///< the last that was logged, of those that are not this node's
  };

  [[nodiscard]] Peer* find_node(consensus::NodeId node);
  [[nodiscard]] const Peer* find_node(consensus::NodeId node) const;
  [[nodiscard]] Connection* find(io::ConnectionId id);
  std::unique_ptr<Connection> make_connection(io::ConnectionId id, PeerSide side, consensus::NodeId dialled);
  void dial(Peer& peer);
  void take_event(const io::NetworkEvent& event, PeerHandler& handler);
  [[nodiscard]] Result<bool> deliver(consensus::NodeId node, const PeerLink::Frame& frame, PeerHandler& handler);
  void take(Connection& connection, std::span<const std::byte> bytes, PeerHandler& handler);
  /// Whose connection it is; nothing for a stranger's.
  [[nodiscard]] Peer* owner(const Connection& connection);
  /// Null: it was a member, and is told that it is none.
  Peer* introduce(Connection& stranger);
  void say_farewell(Connection& connection);
  [[nodiscard]] bool dials(const Peer& peer) const;
  [[nodiscard]] std::int64_t dial_due_ns(const Peer& peer) const;
  void welcome(Peer& peer);
  [[nodiscard]] bool is_news(Told& told, std::string_view fault) const;
  void tell(const Connection& connection, std::string_view fault);
  void drop(Connection& connection, const std::string& why);
  void closed(const io::NetworkEvent& event);
  /// Takes a connection from whoever has it, and lets its peer be dialled again.
  std::unique_ptr<Connection> detach(Connection& connection);
  void drop_silent();
  void give_signs_of_life();
  void flush(Connection& connection);
  /// Where to put what is for the peer; null when it is not there, or does not read.
  [[nodiscard]] std::string* capacity_for(consensus::NodeId node);

  io::Network& network_;
  Options options_;
  PeerLink::Self self_;
  std::int64_t now_ns_ = 0;
  bool dials_all_ = false;
  std::vector<Peer> peers_;
  std::vector<RemovedPeer> removed_;
  Told told_of_strangers_;
  std::vector<std::unique_ptr<Connection>> unauthenticated_;  ///< have dialled, and are not known yet
  std::vector<std::unique_ptr<Connection>> leaving_;          ///< closed here; the network still has their bytes
};

}  // namespace lockstep::cluster
