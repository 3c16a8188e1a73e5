// SPDX-License-Identifier: Apache-2.0
#pragma once

/// JournalRepair fetches missing or corrupt ranges of the journal (gaps) from peers. Meanwhile the member takes no part
/// in Raft and applies nothing. When no gap remains, the node restarts. The method depends on what is corrupt:
///
///     only segment metadata is lost               rewrite it locally
///     batches between two known chain hashes      fetch them from any peer, then fill_gap()
///     the tail is lost or conflicts with commits  wait for a leader, end_before_gap(), fetch committed batches
///     batches cannot be restored                  give_up_lost_history(), if the own snapshot covers every gap;
///                                                 otherwise replace the journal with a peer's snapshot
///     a pruned journal has no usable snapshot     replace the journal with a peer's snapshot
///
/// * Each batch's chain hash covers all earlier batches, so fetched batches can be verified against the known hash at
///   the gap's end. No leader is needed for that.
/// * A member that lost its tail cannot know how much it had acknowledged. Its voting is restricted until its log
///   reaches the last index reported by the leader.
/// * Each step is durable before the next starts. A crash leaves either the corrupt or the repaired journal.
///
/// I/O is blocking, so peer connections may time out and reconnect. Runs on the thread that owns the Disk and the peer
/// Network. failed(), wants_reopening() and progress() are thread-safe.

#include <atomic>
#include <cstdint>
#include <deque>
#include <mutex>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "cluster/recovery/repair_responder.hpp"
#include "cluster/snapshot/snapshot_fetch.hpp"
#include "cluster/stored_log.hpp"
#include "cluster/transport/peer_mesh.hpp"
#include "journal/write/recovery.hpp"
#include "runtime/core/agent.hpp"

namespace lockstep::cluster {

/// Repair progress for status output.
struct RepairProgress {
  std::size_t gaps = 0;     ///< Ranges of missing batches still to repair, including the current one.
  std::uint64_t first = 0;  ///< First batch of the range under repair.
  std::uint64_t last = 0;
  std::uint64_t fetched = 0;  ///< Batches of that range fetched so far.
  std::string activity;
};

class JournalRepair final : public Agent, private PeerHandler {
 public:
  static constexpr std::int64_t retry_ns = 1'000'000'000;  ///< Timeout before trying another peer.
  static constexpr std::int64_t backoff_ns = 100'000'000;  ///< Backoff after all peers were tried.

  /// Prepares to fetch the journal's missing batches from peers. `recovered` must list at least one missing range.
  /// `left` holds the membership and commit index that could still be read from the corrupt journal.
  JournalRepair(PeerMesh& peers, Disk& disk, Recovered recovered, CorruptLog left);

  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return deadline_ns_; }

  [[nodiscard]] bool wants_reopening() const { return wants_reopening_.load(std::memory_order_acquire); }
  [[nodiscard]] bool failed() const { return failed_.load(std::memory_order_acquire); }
  /// Returns the error. Valid once failed() is true.
  [[nodiscard]] const Error& failure() const { return failure_; }
  [[nodiscard]] RepairProgress progress() const;

 private:
  enum class Strategy : std::uint8_t { fill, end, install };
  /// What a leader last reported about its log. Reports with an older term or a commit index of 0 are ignored.
  struct LeaderStatus {
    consensus::NodeId node = 0;
    consensus::Term term = 0;
    consensus::Index committed = 0;
    consensus::Index last_index = 0;
  };
  struct Gathered {
    BatchHeader header;
    std::vector<std::byte> payload;
    std::uint64_t term = 0;
    bool is_committed = false;
  };

  void on_connected(consensus::NodeId peer, bool is_log_only) override;
  [[nodiscard]] Result<void> on_frame(consensus::NodeId peer, PeerFrameKind kind,
                                      std::span<const std::byte> body) override;
  void on_removed(consensus::NodeId peer, consensus::Index index);
  void on_batch_fetch(consensus::NodeId peer, const BatchFetch& wanted);
  void on_batch_piece(consensus::NodeId peer, const BatchPieceView& reply);

  [[nodiscard]] bool has_ended() const {
    return failed_.load(std::memory_order_relaxed) || wants_reopening_.load(std::memory_order_relaxed);
  }
  [[nodiscard]] const HardState& state() const { return recovered_.hard_state.value(); }
  [[nodiscard]] bool is_filled() const { return position_.index == gaps_.front().last_index; }
  [[nodiscard]] bool needs_batches() const { return strategy_ == Strategy::fill && !gaps_.empty(); }
  int advance();
  void begin_gap();
  void restart_fetch();
  void take_batches(consensus::NodeId peer, const BatchPieceView& reply);
  [[nodiscard]] bool knows_segment_start() const;
  [[nodiscard]] bool matches_chain(const BatchHeader& batch) const;
  [[nodiscard]] bool note_term(consensus::Term newest);
  void fill();
  void fall_back(std::string_view why);
  void end_before();
  void rewind_to_committed();
  void refetch_from_gap(bool must_truncate);
  void switch_to_snapshot(std::string_view why);
  int fetch_snapshot();
  void install(const consensus::Snapshot& snapshot);
  void finish();
  void send_request();
  [[nodiscard]] bool has_asked_in_vain(bool is_alone);
  [[nodiscard]] bool give_up_history(std::string_view why);
  void wait(bool is_alone);
  [[nodiscard]] bool begin_recovering();
  [[nodiscard]] bool note_end();
  void publish_progress(std::string_view activity);
  [[nodiscard]] bool store(const HardState& next);
  void fail_with(Error error);

  PeerMesh& peers_;
  Disk& disk_;
  Recovered recovered_;
  CorruptLog log_;
  RepairSource repair_source_;
  SnapshotFetch fetch_;
  std::deque<Gap> gaps_;
  /// The first range of missing batches that the last journal scan found. If the next scan finds it again, the repair
  /// has made no progress and fails.
  Gap first_gap_;
  Strategy strategy_ = Strategy::fill;
  /// True if the journal has lost its end, including the batch of the local snapshot. Batches are then fetched only up
  /// to that batch, because the snapshot's chain hash can verify them. No such hash is known for later batches.
  bool up_to_snapshot_ = false;
  bool has_tried_own_snapshot_ = false;
  std::optional<JournalPosition> end_;  ///< New end of the journal, if the tail was lost.
  std::uint64_t segment_bytes_ = 0;     ///< Size of the segment file under repair; 0 if unknown.
  JournalPosition position_;            ///< Position after the last fetched batch.
  std::vector<Gathered> gathered_;
  std::uint64_t gathered_bytes_ = 0;  ///< On-disk size of the fetched batches.
  std::optional<LeaderStatus> leader_status_;
  std::set<consensus::NodeId> tried_peers_;  ///< Peers that could not serve the current request.
  std::size_t pruned_peers_ = 0;             ///< Peers that have pruned the requested batches.
  consensus::NodeId asked_ = 0;
  std::int64_t asked_ns_ = 0;
  std::int64_t backoff_until_ns_ = 0;
  std::int64_t unanswered_since_ns_ = 0;
  int backoffs_ = 0;                ///< Consecutive times that every peer was asked and none sent a batch.
  std::string_view logged_reason_;  ///< The reason last logged for why the repair is waiting.
  std::int64_t now_ns_ = 0;
  std::int64_t deadline_ns_ = 0;
  std::atomic<bool> wants_reopening_{false};  // Release stores pair with the acquire in wants_reopening().
  std::atomic<bool> failed_{false};           // Publishes failure_: release in fail_with(), acquire in failed().
  Error failure_;
  mutable std::mutex progress_mutex_;  // Guards progress_.
  RepairProgress progress_;
};

}  // namespace lockstep::cluster
