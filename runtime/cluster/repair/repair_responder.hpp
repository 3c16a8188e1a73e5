// SPDX-License-Identifier: Apache-2.0
#pragma once

/// RepairResponder sends batches to peers that are repairing corrupt journals. If a local read finds corruption, it
/// restarts this node to run JournalRepair. After a repair that discarded entries, it lets the node vote normally again
/// once the log has caught up.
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
  /// If a journal read has reported corruption, rescans the journal. If the scan confirms the corruption, restarts the
  /// node for repair. Does so only while another member is the leader, because a node under repair cannot vote.
  void reopen_if_corrupt();
  /// After this node has lost log entries, clears its `recovering` flag once it again holds every entry it may have
  /// acknowledged. Until then, polls the leader for its last index, which bounds the entries to recover.
  void poll_recovery();

 private:
  void on_batch_fetch(consensus::NodeId peer, const BatchFetch& wanted) override;
  void on_batch_piece(consensus::NodeId peer, const BatchPieceView& reply) override;

  Parts parts_;
  RepairSource source_;
  bool is_corrupt_ = false;                     ///< Local corruption was found while reading batches for a peer.
  std::uint64_t next_corruption_check_ms_ = 0;  ///< Earliest time for the next attempt to start a journal repair.
  std::uint64_t next_leader_query_ms_ = 0;      ///< When a recovering node next asks the leader for its last index.
};

}  // namespace lockstep::cluster
