// SPDX-License-Identifier: Apache-2.0
#pragma once

/// RepairResponder is a running member's side of journal repair. It serves batches to peers under repair, reopens this
/// node for JournalRepair if a read finds corruption, and ends the recovering state that can follow a repair.
///
/// Runs on the replicator's thread.

#include <cstdint>
#include <string>

#include "consensus/engine.hpp"
#include "journal/disk/disk.hpp"
#include "journal/write/writer.hpp"
#include "runtime/cluster/membership/leadership_transfer.hpp"
#include "runtime/cluster/repair/repair_source.hpp"
#include "runtime/cluster/run_state.hpp"
#include "runtime/cluster/snapshot/snapshot_transfer.hpp"
#include "runtime/cluster/transport/peer_mesh.hpp"
#include "runtime/core/batch_pool.hpp"

namespace lockstep::cluster {

class RepairResponder final : public RepairHandler {
 public:
  struct Parts {
    consensus::Engine& engine;
    JournalWriter& writer;
    BatchPool& pool;
    PeerMesh& peers;
    Disk& disk;
    const std::string& directory;
    RunState& state;
    LeadershipTransfer& transfer;
    SnapshotTransfer& snapshots;
  };

  explicit RepairResponder(const Parts& parts)
      : parts_(parts), source_(parts.disk, parts.directory, parts.peers.max_body()) {}

  /// Discards the cached readers. Must be called when the journal is truncated.
  void note_truncation() { source_.forget(); }
  /// Records a failed journal read. Ignores errors other than corruption.
  void note_read_error(const Error& error);
  /// Reopens the node for repair if a rescan confirms the corruption. Waits until another member is the leader, because
  /// a node under repair cannot vote.
  void reopen_if_corrupt();
  /// Leaves the recovering state once the log covers every entry this node may have acknowledged. Until then, polls the
  /// leader for its last index, because this node does not need to recover entries beyond it.
  void poll_recovery();

 private:
  void on_batch_fetch(consensus::NodeId peer, const BatchFetch& wanted) override;
  void on_batch_piece(consensus::NodeId peer, const BatchPieceView& reply) override;

  Parts parts_;
  RepairSource source_;
  bool is_corrupt_ = false;                     ///< Local corruption was found while reading batches for a peer.
  std::uint64_t next_corruption_check_ms_ = 0;  ///< Earliest time to handle corruption again.
  std::uint64_t next_leader_query_ms_ = 0;      ///< When a recovering node next asks the leader for its last index.
};

}  // namespace lockstep::cluster
