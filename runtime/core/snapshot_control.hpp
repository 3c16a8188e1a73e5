// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Shared state that coordinates a snapshot between the SnapshotAgent, sequencer, executors and journal. At most one
/// snapshot is in progress. Each arrow names the field or data that one component passes to another:
///
///     agent ──wanted──▶ sequencer ──flag of a batch──▶ executors ══state pages══▶ agent ──published──▶ journal
///       ◀─────────────────────────── abandoned ───────────▶                          ◀────stored─────────

#include <atomic>
#include <cstdint>

#include "journal/write/maintenance.hpp"
#include "runtime/core/cursor.hpp"

namespace lockstep {

struct SnapshotControl {
  /// Requests a snapshot. The SnapshotAgent sets it, and the sequencer clears it after choosing the snapshot's batch.
  /// Release/acquire ordering ensures that a reader of `true` also sees `abandoned` cleared.
  alignas(128) std::atomic<bool> wanted{false};
  /// Aborts the current snapshot. Set by the SnapshotAgent, or by an executor that runs out of copy-on-write memory.
  /// The SnapshotAgent clears it once all executors have stopped sending pages. Relaxed: it guards no data.
  std::atomic<bool> abandoned{false};
  /// Set when another cluster member needs a snapshot and none exists, so that the SnapshotAgent takes the first one.
  /// Never cleared. Relaxed: it guards no data.
  std::atomic<bool> needed{false};
  /// Total journal size of the batches produced since startup. Written by the sequencer.
  alignas(128) std::atomic<std::uint64_t> sealed_bytes{0};

  /// The agent advances `published` once the snapshot file is durable and the fields below describe it. The journal
  /// advances `stored` once the hard state references the snapshot; the fields must not change until then.
  /// `keep_from_index` is the first batch that the journal must retain.
  SharedCursor published;
  SharedCursor stored;
  SnapshotMark mark;
  Digest root;  ///< Hash of the state in the snapshot.
  std::uint64_t file_bytes = 0;
  std::uint64_t keep_from_index = 0;
};

}  // namespace lockstep
