// SPDX-License-Identifier: Apache-2.0
#pragma once

/// SnapshotRetention compacts the log after a snapshot is written. It first waits until a majority reports the same
/// state hash at that batch or a later one, so that a diverged snapshot never reaches peers or replaces the log. It
/// then records the snapshot in the hard state, notifies Raft, and prunes the journal up to the previous snapshot.
///
/// Runs on the replicator's thread.

#include <optional>

#include "runtime/cluster/context.hpp"

namespace lockstep::cluster {

class SnapshotRetention {
 public:
  /// Maximum number of entries (104 bytes each) older than the snapshot that Raft keeps in memory. A peer that lags
  /// further is sent the snapshot.
  static constexpr consensus::Index trailing_limit = 1U << 18U;

  /// `newest` is the snapshot that the node started from, if any.
  SnapshotRetention(Context& context, const std::optional<consensus::Snapshot>& newest)
      : context_(context), newest_(newest) {}

  /// If a new snapshot has been written, stores its index in the hard state and prunes the journal. Waits until
  /// `agreed`, the last batch whose state hash a majority has confirmed, reaches the snapshot's batch. Adds Raft
  /// actions to `update` and returns the amount of work done.
  [[nodiscard]] Result<int> keep(std::uint64_t agreed, consensus::Update& update);
  /// Returns the newest stored snapshot.
  [[nodiscard]] const std::optional<consensus::Snapshot>& newest() const { return newest_; }

 private:
  [[nodiscard]] Result<void> finish(consensus::Update& update);
  int force_snapshot();

  Context& context_;
  SnapshotControl* const control_ = context_.snapshots;
  JournalWriter& writer_ = context_.writer;
  std::optional<consensus::Snapshot> newest_;
  std::optional<consensus::SnapshotMark> storing_;  ///< Snapshot metadata being written to the hard state.
};

}  // namespace lockstep::cluster
