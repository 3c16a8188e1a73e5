// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Receivers for frames from authenticated peers, one interface per protocol. PeerMesh::poll() calls them. Views into a
/// frame are valid only during the call.

#include <span>

#include "runtime/cluster/repair/batch_frames.hpp"
#include "runtime/cluster/snapshot/snapshot_frames.hpp"
#include "runtime/cluster/transport/peer_frames.hpp"
#include "runtime/upgrade/upgrade_message.hpp"

namespace lockstep::cluster {

class RaftHandler {
 public:
  virtual ~RaftHandler() = default;
  /// Handles a Raft message. Returns false on a protocol violation, which closes the connection.
  [[nodiscard]] virtual bool on_message(PeerMessage message) = 0;
};

/// Receives clock samples and ReadIndex requests and replies.
class LeadershipHandler {
 public:
  virtual ~LeadershipHandler() = default;
  virtual void on_clock(consensus::NodeId peer, const ClockBody& clock) = 0;
  virtual void on_term_question(consensus::NodeId peer, const TermBody& question) = 0;
  virtual void on_term_reply(consensus::NodeId peer, const TermBody& reply) = 0;
};

class ProgressHandler {
 public:
  virtual ~ProgressHandler() = default;
  /// Called when the handshake with `peer` completes, before any Raft message is sent to it.
  virtual void on_connected(consensus::NodeId peer) = 0;
  virtual void on_progress(consensus::NodeId peer, const ProgressBody& report) = 0;
};

class RemovalHandler {
 public:
  virtual ~RemovalHandler() = default;
  /// Reports that the membership entry at `index` removed this node.
  virtual void on_removed(consensus::NodeId peer, consensus::Index index) = 0;
};

class CheckpointHandler {
 public:
  virtual ~CheckpointHandler() = default;
  /// Reports a completed handshake. If `is_log_only`, the peer does not apply the log and will send no state hashes.
  virtual void on_handshake_done(consensus::NodeId peer, bool is_log_only) = 0;
  virtual void on_checkpoint(consensus::NodeId peer, const Checkpoint& checkpoint) = 0;
};

class SnapshotHandler {
 public:
  virtual ~SnapshotHandler() = default;
  /// Handles a request for a snapshot chunk. The default ignores it, which suits nodes that serve no snapshots.
  virtual void on_snapshot_fetch(consensus::NodeId, const SnapshotPiece&) {}
  virtual void on_snapshot_piece(consensus::NodeId peer, const SnapshotPiece& piece,
                                 std::span<const std::byte> bytes) = 0;
};

class RepairHandler {
 public:
  virtual ~RepairHandler() = default;
  virtual void on_batch_fetch(consensus::NodeId peer, const BatchFetch& wanted) = 0;
  virtual void on_batch_piece(consensus::NodeId peer, const BatchPieceView& reply) = 0;
};

class SkipHandler {
 public:
  virtual ~SkipHandler() = default;
  /// Called when the handshake with `peer` completes, before any Raft message is sent to it.
  virtual void on_connected(consensus::NodeId peer) = 0;
  virtual void on_skip(consensus::NodeId peer, const SkipBody& body) = 0;
};

class UpgradeHandler {
 public:
  virtual ~UpgradeHandler() = default;
  virtual void on_upgrade(consensus::NodeId peer, const UpgradeMessage& message) = 0;
};

class HashSecretHandler {
 public:
  virtual ~HashSecretHandler() = default;
  virtual void on_hash_secret(consensus::NodeId peer, const HashSecret& secret) = 0;
};

/// One handler per protocol. If a handler is null, its frames are validated and then dropped.
struct PeerHandlers {
  RaftHandler* raft = nullptr;
  LeadershipHandler* leadership = nullptr;
  ProgressHandler* progress = nullptr;
  RemovalHandler* removal = nullptr;
  CheckpointHandler* checkpoints = nullptr;
  SnapshotHandler* snapshots = nullptr;
  RepairHandler* repair = nullptr;
  SkipHandler* skips = nullptr;
  UpgradeHandler* upgrades = nullptr;
  HashSecretHandler* hash_secret = nullptr;
};

}  // namespace lockstep::cluster
