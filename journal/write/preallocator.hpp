// SPDX-License-Identifier: Apache-2.0
#pragma once

/// SegmentPreallocator creates the segments that a JournalWriter fills next, so that no append waits for a new file. A
/// segment is ready once its file is durable and the hard state lists it. One background task runs at a time.
///
/// A sync is faster if the block replaces written zeros (Disk::write_zeros()), but the zeros double the disk traffic.
/// The next segment is therefore filled with zeros only while clients wait for the syncs of small blocks.
///
/// All calls belong to the writer's thread. The writer runs each Task in the background, and then calls finish_task().

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "journal/disk/pacer.hpp"
#include "journal/write/maintenance.hpp"
#include "journal/write/options.hpp"
#include "journal/write/recovery.hpp"

namespace lockstep {

struct WritableSegment {
  FileId file = FileId::none;
  SegmentHeader header;
  bool has_written_zeros = false;
};

class SegmentPreallocator {
 public:
  using Task = std::function<Result<void>(Disk&)>;

  SegmentPreallocator(Disk& disk, JournalMaintenance& maintenance, const JournalOptions& options,
                      const Recovered& recovered);
  /// Closes the unused segments. No task may be running.
  ~SegmentPreallocator();

  /// Reserves disk space for snapshots: the disk counts as full if a new segment would leave less than `reserved_bytes`
  /// free. On a full disk, the oldest segments are pruned, except those needed to replay from the snapshot of batch
  /// `verified_index`.
  void share_disk(std::uint64_t reserved_bytes, std::uint64_t verified_index) {
    reserved_bytes_ = reserved_bytes;
    verified_index_ = verified_index;
  }
  /// Returns the preallocation error while the disk is full, otherwise nullopt.
  [[nodiscard]] const std::optional<Error>& out_of_space() const { return out_of_space_; }

  // The remaining functions are only for the writer.

  /// Returns the ready segments, in the order of their ids.
  [[nodiscard]] const std::vector<WritableSegment>& ready() const { return ready_; }
  /// Removes the first ready segment. The caller must close its file.
  [[nodiscard]] WritableSegment take();
  /// Returns the id of the newest segment that the hard state lists.
  [[nodiscard]] std::uint64_t newest_segment_id() const { return newest_header_.segment_id; }
  /// Returns true for the first segment after a live upgrade. It is small, because clients wait while it is created.
  [[nodiscard]] bool is_small(std::uint64_t segment_id) const { return segment_id == small_segment_id_; }
  [[nodiscard]] bool is_idle() const { return state_ == State::idle; }
  [[nodiscard]] bool is_created() const { return state_ == State::created; }
  [[nodiscard]] bool is_zeroing() const { return state_ == State::zeroing; }
  /// Returns the earliest time for begin_creating(). It is in the future only if the disk was full.
  [[nodiscard]] std::int64_t retry_at_ns() const { return retry_at_ns_; }
  [[nodiscard]] Pacer& pacer() { return pacer_; }

  /// Reports the size of a block of batches that the writer has submitted.
  void count_block(std::uint32_t bytes) { average_block_bytes_ = (255 * average_block_bytes_ + bytes) / 256; }
  [[nodiscard]] bool gains_from_zeros() const {
    return options_.durability == Durability::fsync && average_block_bytes_ <= small_block_bytes;
  }
  /// Paces the running task. Cancels the zeros if the writer needs the segment now, or if the blocks have become large.
  void pace(std::uint64_t journal_bytes, bool is_segment_needed) {
    pacer_.set_journal_bytes(journal_bytes);
    const bool are_zeros_needless = is_segment_needed || average_block_bytes_ > 2 * small_block_bytes;
    if (is_zeroing() && are_zeros_needless) pacer_.set_mode(Pacer::Mode::cancelled);
  }

  /// Returns the task that creates the next segment. `created_ns` is the journal's time.
  [[nodiscard]] Task begin_creating(std::int64_t created_ns);
  /// Returns the task that fills the first ready segment with zeros.
  [[nodiscard]] Task begin_zeroing();
  /// Applies the result of a task, and returns its error if that is fatal. A full disk is not fatal.
  [[nodiscard]] std::optional<Error> finish_task(std::int64_t now_ns, bool may_prune);
  /// Call before each background update of the hard state. Returns the id of the newest segment that it must list.
  [[nodiscard]] std::uint64_t begin_hard_state_update();
  void finish_hard_state_update(bool has_succeeded);

 private:
  /// Up to this average size of a block, writing zeros first costs less than it saves in syncs.
  static constexpr std::uint64_t small_block_bytes = 16U << 10U;

  enum class State {
    idle,
    creating,   ///< A task is creating the file. Hard state updates need not wait for it.
    created,    ///< The file is durable, but the hard state does not list it yet.
    recording,  ///< A hard state update is adding the segment.
    zeroing,    ///< A task is writing zeros to the first ready segment.
  };

  [[nodiscard]] SegmentHeader next_header(std::int64_t created_ns) const;
  [[nodiscard]] Result<void> write_zeros(Disk& disk) const;
  void handle_full_disk(std::int64_t now_ns, bool may_prune);

  Disk& disk_;
  JournalMaintenance& maintenance_;
  const JournalOptions& options_;
  std::string directory_;
  std::uint64_t nonce_seed_;
  std::uint64_t first_segment_id_;
  std::uint64_t small_segment_id_;  ///< 0 if no segment is small.

  State state_ = State::idle;
  std::vector<WritableSegment> ready_;
  SegmentHeader newest_header_;
  std::uint64_t average_block_bytes_ = 0;
  std::uint64_t reserved_bytes_ = 0;
  std::uint64_t verified_index_ = 0;
  std::int64_t retry_at_ns_ = INT64_MIN;
  std::optional<Error> out_of_space_;

  Pacer pacer_;
  // A running task owns these two fields.
  WritableSegment task_segment_;
  std::optional<Error> task_error_;
  std::vector<std::uint64_t> task_snapshots_;  ///< The batches of the snapshots, if the task could not create its file.
};

}  // namespace lockstep
