// SPDX-License-Identifier: Apache-2.0
#pragma once

/// RepairResponder sends batches to peers that are repairing corrupt journals. If a local read finds corruption, it
/// restarts this node to run JournalRepair. After a repair that discarded entries, it lets the node vote normally again
/// once the log has caught up.
///
/// Runs on the replicator's thread.

#include <cstdint>
#include <string>

#include "runtime/cluster/context.hpp"
#include "runtime/cluster/membership/leadership_transfer.hpp"
#include "runtime/cluster/repair/repair_source.hpp"
#include "runtime/cluster/snapshot/snapshot_transfer.hpp"

namespace lockstep::cluster {

class RepairResponder {
 public:
  RepairResponder(Context& context, LeadershipTransfer& transfer, SnapshotTransfer& snapshots)
      : context_(context), transfer_(transfer), snapshots_(snapshots) {}

  /// Discards the cached readers. Must be called when the journal is truncated.
  void note_truncation() { source_ = make_source(); }
  /// Records a failed journal read. Ignores errors other than corruption.
  void note_read_error(const Error& error);
  /// If a journal read has reported corruption, rescans the journal. If the scan confirms the corruption, restarts the
  /// node for repair. Does so only while another member is the leader, because a node under repair cannot vote.
  void reopen_if_corrupt();
  /// After this node has lost log entries, clears its `recovering` flag once it again holds every entry it may have
  /// acknowledged. Until then, polls the leader for its last index, which bounds the entries to recover.
  void poll_recovery();

  void on_batch_fetch(consensus::NodeId peer, const BatchFetch& wanted);
  void on_batch_piece(consensus::NodeId peer, const BatchPieceView& reply);

 private:
  [[nodiscard]] std::shared_ptr<RepairSource> make_source() const {
    return std::make_shared<RepairSource>(context_.disk, context_.directory, context_.peers.max_body());
  }
  void postpone(std::string_view why);

  Context& context_;
  LeadershipTransfer& transfer_;
  SnapshotTransfer& snapshots_;
  std::shared_ptr<RepairSource> source_ = make_source();  ///< Shared with the background tasks that use it.
  bool is_scanning_ = false;
  bool is_corrupt_ = false;                     ///< Local corruption was found while reading batches for a peer.
  std::uint64_t next_corruption_check_ms_ = 0;  ///< Earliest time for the next attempt to start a journal repair.
  std::uint64_t next_leader_query_ms_ = 0;      ///< When a recovering node next asks the leader for its last index.
};

}  // namespace lockstep::cluster
