// SPDX-License-Identifier: Apache-2.0
#pragma once

/// JournalMaintenance updates the hard state and prunes segments for a JournalWriter. It is the only writer of the hard
/// state file, so updates never overlap. Requests may arrive at any time. begin() combines the pending requests into
/// one task, run() executes it in the background, and finish() applies the result.
///
/// A segment is removed only after the hard state stops referencing it. A crash can therefore leave only obsolete
/// files, which the next startup removes. Pruning keeps every batch after the second-newest snapshot. It also keeps at
/// least one durable batch, because the oldest remaining block tells recovery where the journal starts.
///
/// run() is called by the writer's background task. All other calls belong to the writer's thread.

#include <atomic>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/hard_state.hpp"

namespace lockstep {

/// The two newest snapshots, as recorded in the hard state.
struct KeptSnapshots {
  std::uint64_t index = 0;  ///< Last batch included in the newest snapshot.
  std::uint64_t term = 0;
  Digest chain;   ///< Journal chain hash at `index`.
  Digest digest;  ///< Digest of the newest snapshot file.
  /// Last batch included in the previous snapshot, which is kept as a fallback; 0 if there is none. Equals `index` if
  /// the disk has no space to keep the previous snapshot.
  std::uint64_t previous_index = 0;
  LogBase base = {};    ///< Raft metadata that must survive pruning.
  LogBase newest = {};  ///< Raft metadata as of `index`. Only a member has it.
};

/// The starting point of a segment that has not been pruned.
struct SegmentStart {
  std::uint64_t segment_id = 0;
  std::uint64_t first_index = 0;  ///< Index of the segment's first batch, or of the next batch if it is empty.
};

/// Tells another thread which segment files the journal depends on. The marks only rise.
struct SegmentMarks {
  /// A start from the newest snapshot needs no earlier segment. Relaxed: it publishes no data.
  std::atomic<std::uint64_t> first_needed{0};
  /// No later segment gets a new file. The release store precedes the rename of that file.
  std::atomic<std::uint64_t> last_packed{0};

  /// The place of a block, in one word.
  struct alignas(8) Block {
    std::uint32_t segment_id = 0;  ///< 0 stands for no block.
    std::uint32_t sector = 0;      ///< Its offset in units of disk_block_bytes.
  };
  /// The latest block that this process has made durable. Relaxed: the disk has the data.
  std::atomic<Block> last_durable{Block{0, 0}};
};

class JournalMaintenance {
 public:
  /// Takes over the hard state file. `segments` lists the journal's segments in order, without the preallocated ones.
  JournalMaintenance(HardStateFile&& hard_state, std::string directory, std::vector<SegmentStart> segments);

  /// Returns the most recently stored hard state. A requested value is durable once this state shows it.
  [[nodiscard]] const HardState& state() const { return state_; }
  /// Returns the index of the oldest batch that was not pruned. If the journal is empty, returns the next index.
  [[nodiscard]] std::uint64_t first_index() const { return segments_.empty() ? 1 : segments_.front().first_index; }

  [[nodiscard]] SegmentMarks& marks() { return *marks_; }

  /// Records the two newest snapshots in the hard state, once the journal is durable up to `mark.index`. The snapshot
  /// files must already be durable under their final names. A later call replaces a pending one.
  void request_snapshot_mark(const KeptSnapshots& mark) { pending_mark_ = mark; }
  /// Removes the segments that hold only batches below `keep_from_index`.
  void request_prune(std::uint64_t keep_from_index) { keep_from_index_ = keep_from_index; }
  /// Returns true until the requested segments are removed.
  [[nodiscard]] bool is_pruning() const {
    return keep_from_index_ || next_.oldest_segment_id > state_.oldest_segment_id;
  }
  /// Stores the Raft term and vote, without waiting for a running preallocation. A later call replaces a pending one.
  void request_vote(std::uint64_t term, std::uint64_t voted_for) { pending_vote_ = Vote{term, voted_for}; }
  /// Saves `indexes`, the highest batch that each member is known to have stored, with the next update. If `is_urgent`,
  /// also starts an update unless one is in progress.
  void request_acknowledged(const AcknowledgedIndexes& indexes, bool is_urgent) {
    acknowledged_ = indexes;
    indexes_pending_ = indexes_pending_ || is_urgent;
  }
  /// Stores HardState::resumed_after_index.
  void request_resumption(std::uint64_t index) {
    indexes_pending_ |= index != resumed_after_index_;
    resumed_after_index_ = index;
  }
  /// Resets HardState::recovery_state to normal. Call only after the leader has confirmed that this member holds every
  /// batch it may have acknowledged.
  void request_normal_state() { normal_state_pending_ = true; }
  // These values start no update. The next one saves them.
  void set_boot_clock(const BootClock& clock) { boot_clock_ = clock; }
  void set_recorded_skips(const RecordedSkips& skips) { recorded_skips_ = skips; }
  void set_backup_index(std::uint64_t index) { backup_index_ = index; }

  // The remaining functions are only for the writer.

  void add_segment(const SegmentStart& segment) { segments_.push_back(segment); }
  /// Requests the removal of the oldest segments, up to the next of the batches `snapshots`. Returns false if recovery
  /// may need the oldest segment.
  [[nodiscard]] bool request_prune_oldest(std::span<const std::uint64_t> snapshots);
  /// Call before writing a TRUNCATE block. Requests a hard state update that sets hard_state_has_truncates, which tells
  /// readers to look for such blocks. The update also records the current durable index.
  void request_truncate_flag() { truncate_flag_pending_ = true; }
  [[nodiscard]] bool due(std::uint64_t durable_index) const;

  /// Returns a copy of the hard state, updated with the given values and the pending requests. A requested snapshot is
  /// included only once `durable_index` has reached its batch.
  [[nodiscard]] HardState next_state(std::uint64_t newest_segment_id, std::uint64_t durable_index,
                                     const Digest& durable_chain) const;
  [[nodiscard]] Result<void> store(const HardState& next) { return hard_state_.store(next); }

  void begin(const HardState& next);
  [[nodiscard]] Result<void> run(Disk& disk);
  /// Applies the result of run(). Returns a fatal error if storing the hard state or syncing the directory failed.
  /// Failing to remove a segment is not fatal: the next startup removes it.
  [[nodiscard]] std::optional<Error> finish();

 private:
  struct Vote {
    std::uint64_t term = 0;
    std::uint64_t voted_for = 0;
    friend bool operator==(const Vote&, const Vote&) = default;
  };

  /// Records that `next` is now on disk: makes it the current hard state and clears the requests that it satisfies.
  void stored(const HardState& next);
  void mark_needed_segments();
  [[nodiscard]] std::uint64_t oldest_segment_to_keep(const HardState& next) const;

  HardStateFile hard_state_;
  std::string directory_;
  HardState state_;
  std::vector<SegmentStart> segments_;
  std::unique_ptr<SegmentMarks> marks_ = std::make_unique<SegmentMarks>();
  std::optional<KeptSnapshots> pending_mark_;
  std::optional<std::uint64_t> keep_from_index_;
  std::optional<Vote> pending_vote_;
  AcknowledgedIndexes acknowledged_ = state_.acknowledged;
  RecordedSkips recorded_skips_ = start_hints_of(state_).recorded_skips;
  BootClock boot_clock_ = state_.boot_clock;
  std::uint64_t backup_index_ = state_.backup_index;
  std::uint64_t resumed_after_index_ = state_.resumed_after_index;
  bool indexes_pending_ = false;
  bool normal_state_pending_ = false;
  bool truncate_flag_pending_ = false;
  HardState next_;              ///< The hard state that run() writes to disk.
  std::optional<Error> fatal_;  ///< Fatal error from run(), if any. Read it only after run() completes.
};

/// Retention policy for segments that recovery no longer needs but that are useful for replay and audits.
struct Retention {
  std::uint64_t max_bytes = 0;  ///< Limit on the total segment size. 0 keeps only the segments that recovery needs.
  std::int64_t max_age_ns = 0;  ///< Maximum age of a segment's newest batch. 0 means no limit.
};

/// Where a used segment starts, and its size.
struct SegmentSpan {
  std::uint64_t first_index = 0;
  std::int64_t start_ns = 0;  ///< The time of the batch before `first_index`.
  std::uint64_t bytes = 0;    ///< Includes any padding that packing has removed.
};

/// Lists the used segments, oldest first. Omits a segment without a valid first block header. Blocking.
[[nodiscard]] Result<std::vector<SegmentSpan>> read_segment_spans(Disk& disk, const std::string& directory);

/// Returns the index of the first batch to keep, or 0 to keep all. Only whole segments are pruned, so the journal may
/// exceed max_bytes by one segment.
[[nodiscard]] std::uint64_t first_batch_to_keep(std::span<const SegmentSpan> segments, const Retention& retention,
                                                std::int64_t now_ns);

}  // namespace lockstep
