// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Shared state that coordinates a snapshot between the SnapshotAgent, sequencer, executors and journal. At most one
/// snapshot is in progress. The steps are:
///
/// 1. The SnapshotAgent sets `wanted`, and the sequencer flags the batch after which to take the snapshot.
/// 2. After that batch, the executors send their state pages to the SnapshotAgent, which writes the file. It reports
///    its progress to the executors in `written_bytes`, and cancels the snapshot by setting `abandoned`.
/// 3. The SnapshotAgent advances `published`. The journal records the snapshot in its hard state and advances `stored`.

#include <atomic>
#include <cstdint>
#include <mutex>
#include <vector>

#include "journal/write/maintenance.hpp"
#include "runtime/core/batch_pool.hpp"
#include "runtime/core/checkpoint.hpp"

namespace lockstep {

struct SnapshotControl {
  /// Requests a snapshot. The SnapshotAgent sets it, and the sequencer clears it after choosing the snapshot's batch.
  /// Release/acquire ordering ensures that a reader of `true` also sees `abandoned` cleared.
  alignas(128) std::atomic<bool> wanted{false};
  /// Counts forced snapshots. A snapshot normally starts at a checkpoint, but a full disk can keep the journal from
  /// reaching one. The journal then increments this counter while all executors are idle, and they snapshot the state
  /// after the last committed batch. The release increment pairs with the executors' acquire load.
  std::atomic<std::uint64_t> forced{0};

  // The other atomics are relaxed, because they guard no data.

  /// Aborts the current snapshot. The SnapshotAgent clears it once all executors have stopped sending pages.
  std::atomic<bool> abandoned{false};
  /// Set for good once the state is corrupt or the data directory is gone. Each snapshot then fails.
  std::atomic<bool> is_forbidden{false};
  /// Set by an executor whose copies have grown so large that the current snapshot must be written at full speed.
  std::atomic<bool> hurried{false};
  /// Asks the leader's sequencer for a checkpoint, because a follower needs one to start its own snapshot.
  /// The sequencer clears the flag at the next checkpoint.
  std::atomic<bool> checkpoint_wanted{false};
  /// Like checkpoint_wanted, which must be set too, for a checkpoint that saves all hosted objects.
  std::atomic<bool> save_wanted{false};
  /// True if the wanted snapshot must directly follow a batch that saves all hosted objects. `wanted` publishes it.
  std::atomic<bool> follows_save{false};
  /// While this is true, each snapshot that begins is of that kind. Written by the replicator.
  std::atomic<bool> needs_saved{false};
  /// The newest snapshot in which hosted objects may have unsaved changes, or 0. Written before `published` advances.
  std::atomic<std::uint64_t> unsaved_index{0};
  /// True while the disk of a sole voter is full and a new snapshot would let it delete old journal segments.
  std::atomic<bool> journal_stalled{false};
  /// Requests a snapshot of this batch or a later one, because peers and backups cannot start from an earlier one.
  std::atomic<std::uint64_t> needed{0};
  /// Batch index of the newest snapshot that this process has restored or stored.
  std::atomic<std::uint64_t> verified_index{0};
  /// The last batch whose hashes a majority has confirmed.
  std::atomic<std::uint64_t> agreed_index{0};
  /// A peer that lacks earlier batches than this one would catch up faster with a new snapshot.
  std::atomic<std::uint64_t> far_behind_index{0};
  /// The first batch that a backup still needs, or 0 if the node has no backup.
  std::atomic<std::uint64_t> backup_index{0};
  /// Disk space that the journal must leave free for a snapshot.
  std::atomic<std::uint64_t> reserved_bytes{0};
  /// The size of the state in the current snapshot, and the part of it that the SnapshotAgent has written.
  std::atomic<std::uint64_t> total_bytes{0};
  std::atomic<std::uint64_t> written_bytes{0};
  /// Total size of the records in the batches since startup. Written by the sequencer.
  alignas(128) std::atomic<std::uint64_t> sealed_bytes{0};

  /// The last batch that the current snapshot covers, and each shard's hashes after that batch. Executors write these
  /// fields before they send any snapshot data to the SnapshotAgent.
  BatchHeader batch;
  std::vector<ShardDigests> shards;
  HistoryBreak break_before_batch;

  /// The SnapshotAgent advances `published` once the snapshot file is durable and the fields below describe it. The
  /// journal advances `stored` once the hard state references the snapshot and the segments are pruned. The fields
  /// must not change until then. `keep_from_index` is the first batch that the journal must retain.
  SharedCursor published;
  SharedCursor stored;
  KeptSnapshots mark;
  Digest root;  ///< Hash of the state in the snapshot.
  std::uint64_t file_bytes = 0;
  std::uint64_t keep_from_index = 0;
  std::uint64_t catch_up_index = 0;  ///< A peer that has this batch can catch up without a snapshot.

  [[nodiscard]] bool awaits_checkpoint() const {
    return wanted.load(std::memory_order_relaxed) || checkpoint_wanted.load(std::memory_order_relaxed);
  }
  [[nodiscard]] bool awaits_save() const {
    return (wanted.load(std::memory_order_acquire) && follows_save.load(std::memory_order_relaxed)) ||
           save_wanted.load(std::memory_order_relaxed);
  }
  /// Raises `needed`. Returns false if an earlier request already covers batch `index`.
  bool require_snapshot(std::uint64_t index) {
    for (std::uint64_t seen = needed.load(std::memory_order_relaxed); seen < index;)
      if (needed.compare_exchange_weak(seen, index, std::memory_order_relaxed)) return true;
    return false;
  }

  /// Records that the state after batch `index` follows a break. No replay crosses a break, so this needs a snapshot.
  void note_break(const HistoryBreak& executed, std::uint64_t index) {
    require_snapshot(index);
    const std::lock_guard lock(mutex_);
    last_break_ = executed;
  }
  [[nodiscard]] HistoryBreak last_break() const {
    const std::lock_guard lock(mutex_);
    return last_break_;
  }

 private:
  mutable std::mutex mutex_;  // Guards last_break_.
  HistoryBreak last_break_;
};

}  // namespace lockstep
