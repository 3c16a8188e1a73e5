// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Carries the messages of an online upgrade between members, and lets members of different releases replicate.
/// Runs on the replicator's thread.

#include <cstdint>
#include <vector>

#include "cluster/context.hpp"
#include "cluster/snapshot/snapshot_transfer.hpp"
#include "runtime/upgrade/upgrade_group.hpp"

namespace lockstep::cluster {

class UpgradeChannel final : public UpgradeGroup {
 public:
  UpgradeChannel(Context& context, SnapshotTransfer& snapshots) : context_(context), snapshots_(snapshots) {}

  /// Keeps this member from appending batches that a different release of the application wrote, by cutting `request`
  /// off at the first such batch that is not yet committed here. The leader sends them again after this member has
  /// switched to that release. A new member with an empty log can never replay the batches of older releases, so it
  /// asks `leader` for a snapshot instead.
  void drop_other_releases(consensus::NodeId leader, consensus::AppendRequest& request,
                           std::vector<BatchView>& batches);

  [[nodiscard]] std::uint64_t self() const override { return context_.self; }
  [[nodiscard]] std::uint64_t term() const override { return context_.engine.status().term; }
  [[nodiscard]] bool leads() const override { return context_.leadership.sequencing.load(std::memory_order_relaxed); }
  [[nodiscard]] std::vector<Participant> participants() const override;
  void send(std::uint64_t to, const UpgradeMessage& message) override;

  void on_upgrade(consensus::NodeId peer, const UpgradeMessage& message);

 private:
  Context& context_;
  SnapshotTransfer& snapshots_;
  std::uint64_t next_snapshot_request_ms_ = 0;
};

}  // namespace lockstep::cluster
