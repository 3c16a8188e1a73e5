// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Takes a snapshot on request, or when its SnapshotSchedule says so. At the next periodic state hash, the executors
/// start streaming their state to this agent. The agent writes the file and verifies it against that hash. The journal
/// then records the snapshot in its durable metadata (the hard state). Only then are old journal segments and snapshots
/// removed (runtime/storage/stored_history.hpp). The stages of one snapshot:
///
///     idle ─▶ requested ─▶ taking ─▶ waiting ─▶ verifying ─▶ storing ─▶ idle
///                            └──────────┴───────────┴─▶ draining (abandoned) ─▶ idle
///
/// A snapshot that the previous process saved goes from `idle` directly to `storing`.
///
/// A disk error abandons the snapshot but does not stop the node. The snapshot is retried later. While the agent is
/// idle, a SnapshotScrubber verifies the newest snapshot. The agent replaces one that fails.
///
/// The agent reserves disk space for the next snapshot. As the disk fills, it takes snapshots more often and retains
/// less journal. As a last resort, it keeps only the new snapshot and the journal after it.
///
/// Each poll reads or writes only about 1 MiB, so the agent can share a thread with others. Requesting a snapshot,
/// reply(), metrics() and unusable_index() are thread-safe.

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
#include "runtime/apply/execution.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "runtime/storage/snapshot_schedule.hpp"
#include "runtime/storage/snapshot_scrubber.hpp"
#include "runtime/storage/stored_history.hpp"

namespace lockstep {

struct SnapshotMetrics {
  Counter taken_total;       ///< Snapshots recorded in the hard state.
  Counter abandoned_total;   ///< Snapshots aborted by a disk error or a hash mismatch.
  Counter bytes_total;       ///< Bytes written to snapshot files.
  Counter last_index;        ///< Batch index of the newest snapshot.
  Counter last_duration_ns;  ///< Duration of the last snapshot, from request to completion.
  Counter available_bytes;   ///< Free space on the disk, or UINT64_MAX if it is unknown.
};

/// Describes a complete snapshot file.
struct WrittenSnapshot {
  Checkpoint checkpoint;
  Digest digest;
  std::uint64_t file_bytes = 0;
};

class SnapshotAgent final : public Agent {
 public:
  struct Options {
    std::string directory;
    ClusterId cluster_id = {};
    std::vector<std::byte> genesis;            ///< The journal's first record, which holds its fixed settings.
    std::span<const std::byte> manifest = {};  ///< Encoded description of the program's actors and messages.
    std::uint32_t shards = 0;
    SnapshotTriggers triggers = {};
    HistorySettings history = {};
    std::uint64_t newest_index = 0;  ///< Index of the newest usable snapshot that the hard state lists, or 0.
    /// A later snapshot from which the node has started. The agent stores it once a majority has confirmed its state.
    std::optional<WrittenSnapshot> saved = {};
    std::uint64_t start_bytes = 0;           ///< The size of the snapshot from which the node has started, or 0.
    std::uint64_t replayed_bytes = 0;        ///< The size of the records that the node replayed at startup.
    std::uint64_t replayed_ns = 0;           ///< The time that this took.
    std::int64_t retry_ns = 10'000'000'000;  ///< Delay before retrying a failed snapshot.
    std::uint64_t segment_bytes = 0;         ///< Size of a journal segment.
    bool needs_rehash = false;               ///< Only the state after a saving_checkpoint() matches its hashes.
  };

  /// Creates the agent that writes snapshots of the actors in `execution`, which must have snapshots enabled. All
  /// references must outlive the agent.
  SnapshotAgent(Disk& disk, Execution& execution, Options options);

  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return deadline_ns_; }

  /// Returns true if a snapshot in progress is leaving the disk to the journal until deadline_ns().
  [[nodiscard]] bool is_resting(std::int64_t now_ns) const { return now_ns < rest_until_ns_; }

  /// Asks for a snapshot without waiting, and returns the request's number. The snapshot has been written, or has
  /// failed, once reply().done is at least that number. With `saves_objects`, all hosted objects are saved first.
  std::uint64_t request_snapshot(bool saves_objects = false);
  /// The progress of request_snapshot() calls. Requests numbered up to `done` have finished. `failure` is the error of
  /// the last attempt, or empty.
  struct Reply {
    std::uint64_t done = 0;
    std::uint64_t last_index = 0;
    std::string failure;
  };
  [[nodiscard]] Reply reply() const;

  [[nodiscard]] const SnapshotMetrics& metrics() const { return metrics_; }
  /// Returns the batch of the newest snapshot if its file has turned out corrupt or unreadable, or else 0.
  [[nodiscard]] std::uint64_t unusable_index() const { return scrubber_.unusable_index(); }

 private:
  enum class Stage : std::uint8_t { idle, requested, taking, waiting, verifying, storing, draining };

  void measure_space(std::int64_t now_ns);
  [[nodiscard]] bool measure_execution(std::int64_t now_ns);
  [[nodiscard]] std::uint64_t spare_bytes() const;
  [[nodiscard]] bool has_room_for_previous() const;
  [[nodiscard]] bool is_due(std::int64_t now_ns) const;
  [[nodiscard]] HistoryLimits history_limits() const;
  [[nodiscard]] Result<int> refuse();
  int adopt_saved(const Now& now);
  int begin(std::int64_t now_ns);
  void cover_later_requests();
  [[nodiscard]] Result<int> take(std::int64_t now_ns);
  void rest_if_busy(std::int64_t now_ns);
  [[nodiscard]] Result<bool> take_frame(ByteRing& ring, std::span<const std::byte> bytes);
  [[nodiscard]] Result<int> wait();
  [[nodiscard]] Result<int> verify(const Now& now);
  void publish(const WrittenSnapshot& snapshot, const Now& now);
  void note_unsaved(std::uint64_t index);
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
  std::uint64_t newest_index_;
  JournalWork work_;
  SnapshotSchedule schedule_;
  SnapshotScrubber scrubber_;
  std::int64_t sampled_at_ns_ = 0;

  // State of the current snapshot.
  std::uint64_t covered_requests_ = 0;  // This snapshot satisfies the request_snapshot() calls up to this number.
  std::uint64_t index_ = 0;
  bool saves_objects_ = false;
  JournalWork covered_work_;
  std::uint64_t catch_up_index_ = 0;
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
  mutable std::mutex mutex_;          // Guards the members below, and the changes of requested_.
  std::uint64_t saving_request_ = 0;  // The last request with `saves_objects`.
  Reply reply_;
};

/// Builds the header of a snapshot file. `genesis` is the payload of the journal's first record.
[[nodiscard]] SnapshotHeader snapshot_header_of(const Checkpoint& checkpoint, const ClusterId& cluster_id,
                                                std::span<const std::byte> genesis);

}  // namespace lockstep
