// SPDX-License-Identifier: Apache-2.0
#pragma once

/// JournalWriter appends batches to a recovered journal and tracks the written and durable indexes. It uses group
/// commit: one sync runs at a time and covers all writes completed before it was submitted. A failed write, short write
/// or failed sync is fatal: failure() is set, both indexes stop and nothing is retried. The caller decides when a batch
/// counts as committed.
///
/// | Durability | stored_index()    | Small batches share a GROUP block | A sync starts                  |
/// | fsync      | the durable index | never                             | after each write               |
/// | write      | the written index | while a write is in flight        | at most sync_interval_ns apart |
/// | none       | the last append   | for group_interval_ns             | at most sync_interval_ns apart |
///
/// A full segment ends with a SEAL block, which is durable before the next segment is written. SegmentPreallocator
/// supplies the segments. When space runs out, can_append() returns false. Soon after the last batch becomes
/// durable, a MARK block records that fact, so later corruption is not mistaken for a torn tail.
///
/// Single-threaded. No other component may submit calls to the same Disk. append() and poll() allocate only at segment
/// boundaries. The writer never reads a clock.

#include <algorithm>
#include <deque>
#include <functional>
#include <memory>
#include <optional>

#include "base/metrics.hpp"
#include "journal/format/segment_file.hpp"
#include "journal/write/maintenance.hpp"
#include "journal/write/options.hpp"
#include "journal/write/packing.hpp"
#include "journal/write/preallocator.hpp"
#include "journal/write/recovery.hpp"

namespace lockstep {

struct JournalCounters {
  std::uint64_t blocks = 0;
  std::uint64_t bytes = 0;
  std::uint64_t syncs = 0;
  std::uint64_t marks = 0;
  std::uint64_t segments = 0;
};

class JournalWriter {
 public:
  /// Opens a writer that continues in a new segment. Opening succeeds even on a full disk: poll() creates the segment,
  /// and can_append() is false until it exists. `schema` describes the program's actor and message types (may be empty)
  /// and is written at the start of each segment.
  [[nodiscard]] static Result<std::unique_ptr<JournalWriter>> open(Disk& disk, Recovered&& recovered,
                                                                   const JournalOptions& options,
                                                                   std::span<const std::byte> schema);
  JournalWriter(const JournalWriter&) = delete;
  JournalWriter& operator=(const JournalWriter&) = delete;
  ~JournalWriter();

  /// Returns true if the limit on in-flight blocks and the free disk space allow one more append().
  [[nodiscard]] bool can_append() const;
  /// Appends the next batch. It must follow the previous batch, match schema_id(), and use a 4096-aligned buffer padded
  /// by pad_for_journal(). Header and payload must stay valid and unchanged until released_index() reaches the batch.
  /// If the batch has no sector hashes, a payload digest mismatch sets failure(). `term` is the Raft term; the chain
  /// hash excludes it.
  void append(const BatchView& batch, std::uint64_t term = 0);

  /// Declares that each batch within `memory` is preceded by block_header_bytes() of unused memory. Such a batch and
  /// its block header are written as one piece, as Disk::register_buffer() requires.
  void use_batch_memory(std::span<std::byte> memory) { batch_memory_ = memory; }

  /// Declares whether peers can repair the journal's tail. If so, a MARK waits for a longer pause between batches.
  void set_replicated(bool is_replicated) {
    mark_after_ns_ = is_replicated ? options_.replicated_mark_after_ns : options_.mark_after_ns;
  }

  /// Advances the Raft commit index. Later blocks record it, and batches up to it cannot be truncated.
  void set_commit_index(std::uint64_t index) { commit_index_ = std::max(commit_index_, index); }
  [[nodiscard]] std::uint64_t commit_index() const { return commit_index_; }
  /// Starts discarding the uncommitted batches after `target`, the end position of the last batch to keep. poll()
  /// updates the hard state and then writes a TRUNCATE block. Appends resume at target.index + 1 once can_append() is
  /// true. Fails with ErrorCode::usage if `target` is below the commit index or beyond the last batch.
  [[nodiscard]] Result<void> truncate_to(const JournalPosition& target);
  /// Returns true while a truncation is in progress: from the truncate_to() call until its TRUNCATE block is durable.
  [[nodiscard]] bool truncating() const { return truncate_target_ || durable_ < truncate_block_; }

  /// Handles completions and submits pending work. Takes the monotonic time. See is_steady() for when to call it.
  /// Returns the number of steps performed.
  int poll(std::int64_t now_ns);
  /// Returns true if poll() needs no call before a disk completion or deadline_ns(), except for background work that
  /// was requested since the last call.
  [[nodiscard]] bool is_steady() const { return stage_ == Stage::open && !held_ && !truncate_target_ && !failure_; }
  /// Handles completions only, which is cheap if there are none. Call poll() next if the result is not 0.
  int reap(std::int64_t now_ns) {
    polled_at_ns_ = now_ns;
    if (outstanding_ == 0) return 0;

    const std::span<const DiskCompletion> completions = disk_->poll();
    if (!completions.empty()) finish_operations(completions, now_ns);
    return static_cast<int>(completions.size());
  }
  /// Returns the monotonic time by which poll() must run even without a completion, or INT64_MAX.
  [[nodiscard]] std::int64_t deadline_ns() const;

  [[nodiscard]] Durability durability() const { return options_.durability; }
  [[nodiscard]] std::uint64_t appended_index() const {
    if (held_) return held_->header->index;
    return group_.empty() ? position_.index : group_.header().index;
  }
  /// Returns the last batch that is as safe as durability() requires.
  [[nodiscard]] std::uint64_t stored_index() const {
    if (durability() == Durability::fsync) return durable_index_;
    if (durability() == Durability::none) return appended_index();
    // If a truncation were lost, the journal would have other batches without being shorter than its witness says.
    return truncating() ? durable_index_ : written_index_;
  }
  /// Returns the last batch whose buffer may be reused. Unless durability() is `none`, a reader can find that batch.
  [[nodiscard]] std::uint64_t released_index() const {
    return durability() == Durability::none && borrowed_index_ > written_index_ ? written_index_ : stored_index();
  }
  [[nodiscard]] std::uint64_t written_index() const { return written_index_; }
  [[nodiscard]] std::uint64_t durable_index() const { return durable_index_; }
  [[nodiscard]] const std::optional<Error>& failure() const { return failure_; }
  /// Returns the preallocation error while the disk is full, otherwise nullopt.
  [[nodiscard]] const std::optional<Error>& out_of_space() const { return preallocator_.out_of_space(); }
  [[nodiscard]] std::uint64_t schema_id() const { return schema_id_; }
  /// Returns the most recently stored hard state.
  [[nodiscard]] const HardState& hard_state() const { return maintenance_.state(); }
  [[nodiscard]] const JournalCounters& counters() const { return counters_; }
  /// Returns the histogram of sync latencies. Thread-safe.
  [[nodiscard]] const LatencyHistogram& sync_latency() const { return sync_latency_; }

  /// Accepts requests to update the hard state and to prune segments. poll() runs them in the background.
  [[nodiscard]] JournalMaintenance& maintenance() { return maintenance_; }
  /// See Recovered::scanned_from_index.
  [[nodiscard]] std::uint64_t scanned_from_index() const { return scanned_from_index_; }
  /// Queues a finished segment for packing, if that is enabled and worthwhile.
  void pack_later(const SegmentUsage& segment);
  [[nodiscard]] SegmentPreallocator& preallocator() { return preallocator_; }
  /// Runs `work`, which may block, on a background thread. A later poll() calls `done`, unless the writer has failed or
  /// is closing. Tasks run one at a time, in order.
  void run_in_background(std::function<void()> work, std::function<void()> done);
  /// Returns the number of tasks from run_in_background() that have not finished.
  [[nodiscard]] std::size_t queued_tasks() const { return tasks_.size(); }

  /// Makes all batches durable, writes a block that marks them as durable, and stores the hard state. No appends may
  /// follow. Call it even after a failure(): it then drains in-flight operations and returns the failure. `poll_disk`
  /// is called while waiting, to drive the disk's event loop if it has one.
  [[nodiscard]] Result<void> close(const std::function<void()>& poll_disk = {});
  /// Frees disk space after a successful close(). Finishes the last segment, removes the preallocated ones, and packs
  /// up to three of the newest segments (rewrites them without padding). Blocks until that is done. Does nothing unless
  /// the writer has seen a segment that is mostly padding.
  [[nodiscard]] Result<void> shrink(const std::function<void()>& poll_disk = {});

 private:
  /// An in-flight block and the journal position after it.
  struct Slot {
    AlignedBuffer block;
    GroupBuilder group;  ///< Holds the payload of a GROUP block.
    iovec pieces[2] = {};
    std::uint64_t offset = 0;
    std::uint32_t block_no = 0;
    std::uint32_t total_bytes = 0;
    std::uint64_t index = 0;  ///< Index of the journal's last batch once this block is written.
    Digest chain;
    bool written = false;
    WriteMode mode = WriteMode::plain;
  };
  struct Task {
    std::function<void()> work;
    std::function<void()> done;
  };
  /// The end of the blocks that have reached some stage.
  struct Progress {
    std::uint64_t block = 0;
    std::uint64_t index = 0;
    Digest chain;
    std::uint64_t offset = 0;  ///< Of the last block.
  };
  enum class Stage {
    open,          ///< segment_ accepts blocks.
    seal_pending,  ///< The segment is full. Its closing SEAL block is not yet submitted.
    between,       ///< No open segment. The next one opens once all blocks are durable.
  };

  JournalWriter(Disk& disk, Recovered&& recovered, const JournalOptions& options, std::span<const std::byte> schema);

  [[nodiscard]] Result<void> check_options() const;
  [[nodiscard]] HardState next_hard_state(std::uint64_t newest_segment_id) const;
  [[nodiscard]] HardState closed_hard_state(std::uint64_t newest_segment_id) const;
  void begin_segment(const WritableSegment& segment);

  [[nodiscard]] bool syncs_each_write() const { return durability() == Durability::fsync; }
  [[nodiscard]] bool slot_free() const {
    return submitted_ - (syncs_each_write() ? durable_ : written_) < slots_.size();
  }
  [[nodiscard]] bool can_submit() const { return stage_ == Stage::open && slot_free(); }
  [[nodiscard]] bool all_durable() const { return durable_ == submitted_; }
  [[nodiscard]] bool has_waiting_batches() const { return held_ || !group_.empty(); }
  [[nodiscard]] bool has_waiting_blocks() const { return has_waiting_batches() || truncate_target_; }
  [[nodiscard]] Slot& slot_of(std::uint64_t block) { return slots_[(block - 1) % slots_.size()]; }
  [[nodiscard]] std::uint64_t schema_block_bytes() const {
    return schema_bytes_ == 0 ? 0 : block_total_bytes(schema_bytes_);
  }
  [[nodiscard]] bool fits(std::uint32_t total_bytes) const;
  [[nodiscard]] bool begin_block(std::size_t payload_bytes);
  [[nodiscard]] bool joins_group(const BatchView& batch, std::uint64_t term) const;
  [[nodiscard]] std::int64_t group_due_ns() const;
  [[nodiscard]] std::int64_t sync_due_ns() const;
  int submit_waiting();
  void submit_group();
  void submit_batch(const BatchView& batch, std::uint64_t term);
  void submit_schema();
  void submit_control(BlockType type, std::span<const std::byte> payload);
  bool submit(BlockHeader& header, const BatchView& content);

  void finish_operations(std::span<const DiskCompletion> completions, std::int64_t now_ns);
  void finish_write(Slot& slot, std::int64_t result);
  void finish_sync(std::int64_t result, std::int64_t now_ns);
  void finish_preallocation(std::int64_t now_ns);
  int sync_written();
  void begin_sync(const Progress& covered);
  int switch_segment();
  void submit_background(std::function<Result<void>(Disk&)> work, std::uint64_t token);
  int start_packing();
  int advance_tasks();
  [[nodiscard]] std::size_t wanted_segments() const;
  [[nodiscard]] bool needs_segment() const;
  int start_preallocation();
  [[nodiscard]] bool may_zero_next_segment() const;
  int zero_next_segment();
  [[nodiscard]] bool needs_maintenance() const;
  int start_maintenance();
  int advance_truncation();
  void finish_maintenance();
  int submit_mark();
  [[nodiscard]] std::int64_t mark_due_ns() const;
  void fail_with(const std::string& what);

  Disk* disk_;
  DirectoryLock lock_;
  JournalMaintenance maintenance_;
  Witness witness_;
  std::string directory_;
  std::uint64_t scanned_from_index_;
  JournalOptions options_;
  SegmentPreallocator preallocator_;
  PackingQueue packing_{directory_};
  std::int64_t polled_at_ns_ = 0;

  AlignedBuffer schema_;
  std::size_t schema_bytes_ = 0;
  std::uint64_t schema_id_ = 0;

  WritableSegment segment_;
  Stage stage_ = Stage::between;
  SealBuilder seal_;
  SegmentUsage usage_;
  std::uint64_t offset_ = 0;
  std::uint64_t segment_base_ = 0;  ///< Number of blocks submitted before the current segment was opened.
  Digest last_checksum_;
  bool schema_written_ = false;
  /// True if a MARK or SEAL block, which records that the preceding data is durable, follows the last submitted data.
  bool tail_marked_ = true;

  // The numbers of the last block that was submitted, written and made durable. All earlier blocks have reached the
  // same stage. While block n is in flight, its state is in slots_[(n - 1) % max_inflight].
  std::uint64_t submitted_ = 0;
  std::uint64_t written_ = 0;
  std::uint64_t durable_ = 0;
  std::vector<Slot> slots_;
  std::size_t outstanding_ = 0;  ///< Disk operations awaiting completion.
  bool sync_running_ = false;
  Progress sync_covers_;
  std::int64_t sync_started_ns_ = 0;
  LatencyHistogram sync_latency_;

  JournalPosition position_;
  std::span<std::byte> batch_memory_;
  /// An appended batch that is waiting for a new segment, or for the number of in-flight blocks to drop.
  std::optional<BatchView> held_;
  std::uint64_t held_term_ = 0;
  GroupBuilder group_;  ///< The appended batches that follow position_ and precede held_.
  std::int64_t next_group_ns_ = 0;
  std::uint64_t borrowed_index_ = 0;  ///< The latest batch that append() did not copy.
  std::uint64_t commit_index_ = 0;
  std::optional<JournalPosition> truncate_target_;  ///< Target of a truncation that is not yet submitted to disk.
  /// Value of submitted_ after the latest TRUNCATE block. The truncation is durable once durable_ reaches this value.
  std::uint64_t truncate_block_ = 0;
  std::uint64_t written_index_ = 0;
  Digest written_chain_;
  std::uint64_t written_offset_ = 0;
  std::uint64_t durable_index_ = 0;
  Digest durable_chain_;
  std::int64_t idle_since_ns_ = 0;
  std::int64_t mark_after_ns_ = options_.mark_after_ns;
  bool closing_ = false;

  /// A background task is updating the hard state and pruning segments. At most one runs at a time.
  bool maintenance_running_ = false;
  std::deque<Task> tasks_;
  enum class FirstTask { waiting, running, finished } first_task_ = FirstTask::waiting;
  std::optional<Error> failure_;
  JournalCounters counters_;
};

/// Returns the XXH3-64 hash of a SCHEMA block's payload, or 0 if it is empty.
[[nodiscard]] std::uint64_t schema_id_of(std::span<const std::byte> schema);

}  // namespace lockstep
