// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Compares the cost of the journal with the cost of a snapshot. That decides when a node takes a snapshot, and which
/// peers get one instead of the log. The execution time is measured. The other costs are fixed estimates for each byte
/// and batch, so that a busy disk does not change the decisions. Has no clock and does no I/O. Single-threaded.

#include <cstdint>
#include <deque>
#include <optional>

namespace lockstep {

/// The work of a node up to a batch. The totals count from the snapshot from which the node started.
struct JournalWork {
  std::uint64_t batch = 0;
  std::uint64_t record_bytes = 0;  ///< Without padding.
  std::uint64_t executed_ns = 0;
};

struct SnapshotTriggers {
  /// Bytes of records between snapshots. 0 disables all triggers. If unset, it follows the newest snapshot's size.
  std::optional<std::uint64_t> every_bytes = 0;
  std::uint64_t every_replay_ns = 0;  ///< The least replay time that a snapshot must save, or 0 to ignore that time.
  std::uint64_t batch_overhead_bytes = 0;  ///< The disk space of a batch beyond its records.
  bool keeps_log_entries = false;          ///< Raft keeps an entry in memory for each batch since the snapshot.

  [[nodiscard]] bool is_automatic() const { return every_bytes != 0U; }
};

class SnapshotSchedule {
 public:
  /// `snapshot_bytes` is the size of the snapshot from which the node started, or 0.
  SnapshotSchedule(const SnapshotTriggers& triggers, std::uint64_t start_index, std::uint64_t snapshot_bytes)
      : triggers_(triggers), snapshot_bytes_(snapshot_bytes), work_{start_index}, covered_(work_), samples_{work_} {}

  /// Takes the current totals, which must not decrease.
  void update(const JournalWork& work, std::uint64_t state_bytes);
  /// Records that a stored snapshot of `snapshot_bytes` covers `work`.
  void cover(const JournalWork& work, std::uint64_t snapshot_bytes) {
    covered_ = work;
    snapshot_bytes_ = snapshot_bytes;
  }

  /// Returns true if a snapshot would save much more replay time than it costs.
  [[nodiscard]] bool is_replay_too_long() const;
  /// Returns true if the journal since the newest snapshot is too large. `retained_bytes` is the journal's size limit,
  /// and `affordable_bytes` is the growth for which the disk has space.
  [[nodiscard]] bool is_journal_too_large(std::uint64_t retained_bytes, std::uint64_t affordable_bytes) const;
  [[nodiscard]] std::uint64_t every_bytes() const;

  /// Returns the first batch of the log that is worth keeping for peers, given a snapshot of the current state.
  [[nodiscard]] std::uint64_t catch_up_index() const;
  /// Returns the batch before which the log costs more than taking a snapshot and installing it, or 0.
  [[nodiscard]] std::uint64_t far_behind_index() const;

 private:
  [[nodiscard]] std::uint64_t interval_scale_bytes() const;
  [[nodiscard]] std::uint64_t install_ns() const;
  [[nodiscard]] std::uint64_t first_batch_within(std::uint64_t cost_ns) const;

  SnapshotTriggers triggers_;
  std::uint64_t state_bytes_ = 0;
  std::uint64_t snapshot_bytes_;  // Of the newest snapshot.
  JournalWork work_;
  JournalWork covered_;
  std::deque<JournalWork> samples_;  // Earlier values of work_, as far back as a peer may get the log. Never empty.
};

}  // namespace lockstep
