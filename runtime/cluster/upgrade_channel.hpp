// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Carries the messages of an online upgrade between members, and lets members of different releases replicate.
/// Runs on the replicator's thread.

#include <cstdint>
#include <vector>

#include "consensus/engine.hpp"
#include "journal/write/writer.hpp"
#include "runtime/cluster/run_state.hpp"
#include "runtime/cluster/snapshot/snapshot_transfer.hpp"
#include "runtime/cluster/transport/peer_mesh.hpp"
#include "runtime/core/batch_pool.hpp"
#include "runtime/upgrade/upgrade_group.hpp"

namespace lockstep::cluster {

class UpgradeChannel final : public UpgradeGroup, public UpgradeHandler {
 public:
  struct Parts {
    const consensus::Engine& engine;
    const JournalWriter& writer;
    BatchPool& pool;
    PeerMesh& peers;
    const Leadership& leadership;
    const RunState& state;
    SnapshotTransfer& snapshots;
    consensus::NodeId self;
  };

  explicit UpgradeChannel(const Parts& parts) : parts_(parts) {}

  /// Keeps this member from appending batches that a different release of the application wrote, by cutting `request`
  /// off at the first such batch that is not yet committed here. The leader sends them again after this member has
  /// switched to that release. A new member with an empty log can never replay the batches of older releases, so it
  /// asks `leader` for a snapshot instead.
  void drop_other_releases(consensus::NodeId leader, consensus::AppendRequest& request,
                           std::vector<BatchView>& batches);

  [[nodiscard]] std::uint64_t self() const override { return parts_.self; }
  [[nodiscard]] std::uint64_t term() const override { return parts_.engine.status().term; }
  [[nodiscard]] bool leads() const override { return parts_.leadership.sequencing.load(std::memory_order_relaxed); }
  [[nodiscard]] std::vector<Participant> participants() const override;
  void send(std::uint64_t to, const UpgradeMessage& message) override;

 private:
  void on_upgrade(consensus::NodeId peer, const UpgradeMessage& message) override;

  Parts parts_;
  std::uint64_t next_snapshot_request_ms_ = 0;
};

}  // namespace lockstep::cluster
