// SPDX-License-Identifier: Apache-2.0
#pragma once

/// SnapshotRetention: what a cluster's member does with a snapshot that its SnapshotAgent has made: the hard state
/// names it, together with behind which batch the log may begin from then on; then the engine hears of it, and what
/// neither the snapshot before it nor a peer that is a little behind needs may go. All of that waits until a majority
/// has come to the state at that batch, or at a later one: a state that may be wrong is never what others are given,
/// nor all that is left of its past.
///
///     published ─▶ agreed on? ─▶ mark ─▶ hard state ─▶ engine.snapshot_taken ─▶ prune ─▶ stored
///
/// The replicator's thread.

#include <optional>

#include "consensus/engine.hpp"
#include "journal/write/writer.hpp"
#include "runtime/core/snapshot_control.hpp"

namespace lockstep::cluster {

class SnapshotRetention {
 public:
  /// Entries that an engine keeps behind a snapshot at most (104 bytes each): a peer that is further behind is sent the
  /// snapshot.
  static constexpr consensus::Index trailing_limit = 1U << 18U;

  /// `control` null: no snapshots are made. `newest` is the one that the node started from.
  SnapshotRetention(SnapshotControl* control, JournalWriter& writer, const std::optional<consensus::Snapshot>& newest);

  /// Goes on with what was published, when a majority agreed up to batch `agreed`; returns how much was done. What the
  /// engine wants then is in `update`.
  [[nodiscard]] Result<int> keep(consensus::Engine& engine, std::uint64_t agreed, std::uint64_t now_ms,
                                 consensus::Update& update);
  /// What could be offered to another member.
  [[nodiscard]] const std::optional<consensus::Snapshot>& newest() const { return newest_; }

 private:
  [[nodiscard]] Result<void> finish(consensus::Engine& engine, std::uint64_t now_ms, consensus::Update& update);

  SnapshotControl* control_;
  JournalWriter& writer_;
  std::optional<consensus::Snapshot> newest_;
  std::optional<consensus::SnapshotMark> storing_;  ///< handed to the writer
};

}  // namespace lockstep::cluster
