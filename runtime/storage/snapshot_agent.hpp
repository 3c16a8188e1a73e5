// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Takes a snapshot on request, after `every_bytes` of journal growth, or after `every_replay_ns` of execution. At the
/// next periodic state hash, the executors start streaming their state to this agent. The agent writes the file and
/// verifies it against that hash. The journal then records the snapshot in its durable metadata (the hard state). Only
/// then are old snapshots and journal segments removed. The stages of one snapshot:
///
///     idle ─▶ requested ─▶ taking ─▶ waiting ─▶ verifying ─▶ storing ─▶ idle
///                            └──────────┴───────────┴─▶ draining (abandoned) ─▶ idle
///
/// A disk error abandons the snapshot but does not stop the node. The snapshot is retried later.
///
/// The agent reserves disk space for the next snapshot. As the disk fills, it takes snapshots more often and retains
/// less journal. As a last resort, it keeps only the new snapshot and the journal after it.
///
/// Each poll reads or writes only about 1 MiB, so the agent can share a thread with others. Requesting a snapshot,
/// reply() and metrics() are thread-safe.

#include <atomic>
#include <cstdint>
#include <mutex>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "base/metrics.hpp"
#include "journal/disk/disk.hpp"
#include "journal/snapshot/snapshot_writer.hpp"
#include "journal/write/maintenance.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/execution/execution.hpp"
#include "runtime/storage/checkpoint_agent.hpp"

namespace lockstep {

struct SnapshotMetrics {
  Counter taken_total;       ///< Snapshots recorded in the hard state.
  Counter abandoned_total;   ///< Snapshots aborted by a disk error or a hash mismatch.
  Counter bytes_total;       ///< Bytes written to snapshot files.
  Counter last_index;        ///< Batch index of the newest snapshot.
  Counter last_duration_ns;  ///< Duration of the last snapshot, from request to completion.
  Counter available_bytes;   ///< Free space on the disk.
};

class SnapshotAgent final : public Agent {
 public:
  struct Options {
    std::string directory;
    ClusterId cluster_id = {};
    std::vector<std::byte> genesis;            ///< The journal's first record, which holds its fixed settings.
    std::span<const std::byte> manifest = {};  ///< Encoded description of the program's actors and messages.
    std::uint32_t shards = 0;
    std::uint64_t every_bytes = 0;           ///< Journal bytes between snapshots; 0 means on request only.
    std::int64_t every_replay_ns = 0;        ///< Execution time between snapshots of a small state; 0 for no limit.
    std::uint64_t history_bytes = 0;         ///< Disk space for snapshots beyond `keep`, which speed up debugging.
    std::uint64_t journaled_bytes = 0;       ///< Journal bytes written since the newest snapshot, as of startup.
    std::uint64_t newest_index = 0;          ///< Index of the snapshot restored at startup, or 0.
    std::int64_t retry_ns = 10'000'000'000;  ///< Delay before retrying a failed snapshot.
    std::size_t keep = 2;                    ///< Snapshots to retain; at least 2.
    Retention retention = {};
    std::uint64_t backup_bytes = 0;   ///< Journal to keep beyond `retention` while a backup needs it.
    std::uint64_t segment_bytes = 0;  ///< Size of a journal segment.
  };

  /// Creates the agent that writes snapshots of the actors in `execution`, which must have snapshots enabled. All
  /// references must outlive the agent.
  SnapshotAgent(Disk& disk, Execution& execution, Options options);

  [[nodiscard]] std::string_view name() const override { return "snapshots"; }
  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return deadline_ns_; }

  /// Returns true if a snapshot in progress is leaving the disk to the journal until deadline_ns().
  [[nodiscard]] bool is_resting(std::int64_t now_ns) const { return now_ns < rest_until_ns_; }

  /// Asks for a snapshot without waiting, and returns the request's number. The snapshot has been written, or has
  /// failed, once reply().done is at least that number.
  std::uint64_t request_snapshot() { return requested_.fetch_add(1, std::memory_order_relaxed) + 1; }
  /// The progress of request_snapshot() calls. Requests numbered up to `done` have finished. `failure` is the error of
  /// the last attempt, or empty.
  struct Reply {
    std::uint64_t done = 0;
    std::uint64_t last_index = 0;
    std::string failure;
  };
  [[nodiscard]] Reply reply() const;

  [[nodiscard]] const SnapshotMetrics& metrics() const { return metrics_; }

 private:
  enum class Stage : std::uint8_t { idle, requested, taking, waiting, verifying, storing, draining };

  [[nodiscard]] std::uint64_t journal_bytes() const;
  void measure_space(std::int64_t now_ns);
  [[nodiscard]] bool measure_execution(std::int64_t now_ns);
  [[nodiscard]] std::uint64_t spare_bytes() const;
  [[nodiscard]] bool has_room_for_previous() const;
  [[nodiscard]] bool is_due(std::int64_t now_ns) const;
  [[nodiscard]] bool is_replay_too_long(std::int64_t now_ns) const;
  int begin(std::int64_t now_ns);
  [[nodiscard]] Result<int> take(std::int64_t now_ns);
  void rest_if_busy(std::int64_t now_ns);
  [[nodiscard]] Result<bool> take_frame(ByteRing& ring, std::span<const std::byte> bytes);
  [[nodiscard]] Result<int> wait();
  [[nodiscard]] Result<int> verify(const Now& now);
  void plan_pruning(const Now& now);
  int store(std::int64_t now_ns);
  int drain(std::int64_t now_ns);
  void abandon(const std::string& reason);
  void finish(const std::string& failure);
  int poll(const Now& now);
  [[nodiscard]] Result<int> work(const Now& now);

  /// The agent takes at most this much from the executors in one poll, and between two rests.
  static constexpr std::size_t bytes_per_step = std::size_t{256} << 10;

  Disk& disk_;
  Execution& execution_;
  Options options_;
  SnapshotControl& control_;
  SnapshotMetrics metrics_;

  Stage stage_ = Stage::idle;
  std::int64_t polled_at_ns_ = INT64_MIN;
  std::int64_t deadline_ns_ = 0;
  std::int64_t requested_at_ns_ = 0;
  std::int64_t not_before_ns_ = INT64_MIN;
  std::int64_t measure_at_ns_ = INT64_MIN;
  std::uint64_t expected_bytes_ = 0;  // Size of a snapshot of the current state, if it has no holes.
  std::uint64_t covered_bytes_ = 0;   // Value of journal_bytes() when the newest regular snapshot was stored.
  std::uint64_t newest_index_;
  // The two newest snapshots that were not taken merely to shorten a replay.
  std::uint64_t regular_index_ = newest_index_;
  std::uint64_t previous_regular_index_ = 0;
  bool is_regular_ = true;        // Of the current snapshot.
  std::int64_t executed_ns_ = 0;  // Estimated time that the executors have spent since the newest snapshot.
  std::int64_t sampled_at_ns_ = 0;
  std::uint64_t sampled_batch_ = 0;

  // State of the current snapshot.
  std::uint64_t covered_requests_ = 0;  // This snapshot satisfies the request_snapshot() calls up to this number.
  std::uint64_t index_ = 0;
  Checkpoint checkpoint_;
  std::optional<SnapshotWriter> writer_;
  std::size_t step_bytes_ = 0;
  std::int64_t rest_until_ns_ = INT64_MIN;
  std::uint64_t busy_batch_ = 0;  // The last committed batch, and the time until which it makes the node count as busy.
  std::int64_t busy_until_ns_ = INT64_MIN;
  std::uint32_t shard_ = 0;
  bool shard_begun_ = false;
  std::vector<bool> ended_;  // Whether each executor has sent its last frame of this snapshot.
  std::string failure_reason_;

  std::atomic<std::uint64_t> requested_{0};
  mutable std::mutex mutex_;  // Guards reply_.
  Reply reply_;
};

/// Builds the header of a snapshot file. `genesis` is the payload of the journal's first record.
[[nodiscard]] SnapshotHeader snapshot_header_of(const Checkpoint& checkpoint, const ClusterId& cluster_id,
                                                std::span<const std::byte> genesis);

/// Like remove_older_snapshots(), but also keeps the first snapshot after each upgrade, as long as the journal reaches
/// back to that upgrade. The batches after the upgrade can then be replayed without the previous release's executable.
/// Of the other old snapshots that the journal continues from, keeps up to `history_bytes`, evenly spaced. Blocking.
[[nodiscard]] Result<void> remove_unneeded_snapshots(Disk& disk, const std::string& directory, std::size_t keep,
                                                     std::uint64_t previous_index, std::uint64_t history_bytes);

}  // namespace lockstep
