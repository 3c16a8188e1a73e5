// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Replicator drives the consensus engine on a cluster member, in place of a standalone node's JournalAgent. It submits
/// sealed batches, performs the engine's journal writes and sends, and publishes the commit index.
///
///     sequencer ──sealed──▶ submit ─┐                        ┌─▶ vote: hard state, durable before later actions
///     peers ─────messages─▶ receive ├─▶ engine ──▶ actions ──┼─▶ append: slab ▸ journal (after any truncation)
///     journal ───durable──▶ persist ┤     │      (in order)  └─▶ message: to its peer, with the batches it refers to
///     clock ──────────────▶ timeout ┘     └─▶ commit index ──▶ pool.committed ──▶ executors ──▶ applied
///
/// * Entry N is batch N (log_entry.hpp). On every member, `sequencer.end()` is the last batch placed in a slab.
/// * Actions run in the engine's order, except as described at send_ahead(). A message is sent only after earlier votes
///   are durable and its batches are in slabs. An append action completes on submission to the journal, so the leader's
///   write overlaps its sends.
/// * Durable appends are reported in order. A suffix is truncated only after all of it is durable and reported. Its
///   replacement is written after the TRUNCATE block.
/// * The sequencer runs only on a leader that has applied an entry of its term and is not transferring leadership.
/// * Executors run only committed batches. A quorum may commit a batch before it is durable locally.
/// * An append request is shortened to fit the free slabs, possibly to a heartbeat.
/// * A log-only member stores, acknowledges and votes, but never leads. It marks batches as executed on commit.
///
/// A failed write or sync, a conflict with committed data, or a checkpoint without a majority is fatal; see failure().
/// After local divergence the node reopens as log-only. After journal corruption it reopens for repair.
///
/// Runs on the thread that owns the Disk, the sequencer and the peer Network. failed() and status() are thread-safe.

#include <atomic>
#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <string>
#include <variant>
#include <vector>

#include "consensus/engine.hpp"
#include "journal/read/reader.hpp"
#include "journal/write/writer.hpp"
#include "runtime/cluster/divergence/checkpoint_agreement.hpp"
#include "runtime/cluster/member_metrics.hpp"
#include "runtime/cluster/membership/membership_changer.hpp"
#include "runtime/cluster/membership/membership_history.hpp"
#include "runtime/cluster/membership/membership_view.hpp"
#include "runtime/cluster/read_index.hpp"
#include "runtime/cluster/repair/repair_source.hpp"
#include "runtime/cluster/snapshot/snapshot_fetch.hpp"
#include "runtime/cluster/snapshot/snapshot_retention.hpp"
#include "runtime/cluster/transport/clock_watch.hpp"
#include "runtime/cluster/transport/peer_mesh.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/batch_pool.hpp"
#include "runtime/core/leadership.hpp"
#include "runtime/sequencer/sequencer.hpp"

namespace lockstep::cluster {

class Replicator final : public Agent, private PeerHandler, private BatchSource, private MembershipLog {
 public:
  /// Dependencies. Referenced objects must outlive the replicator.
  struct Parts {
    consensus::Engine& engine;  ///< Must not be started yet.
    JournalWriter& writer;
    BatchPool& pool;
    Sequencer& sequencer;  ///< Must have stamping disabled.
    PeerMesh& peers;
    Disk& disk;             ///< The journal's disk.
    std::string directory;  ///< Journal directory, read for lagging peers.
    Leadership& leadership;
    CheckpointAgreement agreement;
    MembershipChanger& changer;
    SnapshotControl* snapshots = nullptr;  ///< Null disables snapshots.
    bool is_log_only = false;              ///< No executor reads the pool.
  };

  /// `stored` describes the journal. The sequencer must be at its end, the pool's commit index at `committed`, and the
  /// batches in between in slabs. In a new cluster, `stored` includes the first batch, which is not yet written.
  Replicator(Parts parts, consensus::StoredState stored, const JournalPosition& committed);

  [[nodiscard]] std::string_view name() const override { return "replicator"; }
  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return deadline_ns_; }

  /// Broadcasts a local checkpoint and compares it with those of peers. Call on the replicator's thread.
  void take_checkpoint(const Checkpoint& checkpoint);

  /// Requests a leadership transfer, for example before shutdown. Thread-safe.
  void transfer_leadership() { transfer_requested_.store(true, std::memory_order_relaxed); }
  /// Returns true while this node is the leader and a transfer is pending. Thread-safe.
  [[nodiscard]] bool is_transferring_leadership() const;

  /// Returns true while appends are paused because the disk has no space for the next segment.
  [[nodiscard]] bool lacks_space() const { return lacks_space_.load(std::memory_order_relaxed); }
  [[nodiscard]] bool failed() const { return failed_.load(std::memory_order_acquire); }
  /// Returns true if the replicator has stopped and the node must be reopened for fencing, repair or a snapshot
  /// install.
  [[nodiscard]] bool wants_reopening() const { return wants_reopening_.load(std::memory_order_acquire); }
  /// Returns the error. Valid once failed() is true.
  [[nodiscard]] const Error& failure() const { return failure_; }
  /// Returns the engine status as of the last poll iteration.
  [[nodiscard]] consensus::Status status() const;
  /// Returns the periodically refreshed view of the members.
  [[nodiscard]] MembershipView members() const;
  /// Returns the progress of the current snapshot download, if any.
  [[nodiscard]] std::optional<FetchProgress> fetching() const;
  [[nodiscard]] const ReplicatorCounters& counters() const { return counters_; }

 private:
  /// A pending append. Each entry was sealed locally, arrived in a message, or is a barrier that has yet to be sealed.
  struct AppendAction {
    consensus::Append append;
    std::size_t placed = 0;               ///< Entries submitted to the journal.
    bool conflicts_truncated = false;     ///< Any required truncation has been requested.
    std::vector<BatchView> batches = {};  ///< One per entry; empty if sealed locally.
    std::vector<std::byte> kept = {};     ///< Backs `batches` after the message is released.
  };
  struct VoteAction {
    consensus::HardVote vote;
    bool asked = false;
  };
  /// Replaces the journal with a verified snapshot and stops the replicator.
  struct InstallAction {
    consensus::Snapshot snapshot;
  };
  using Action = std::variant<VoteAction, AppendAction, InstallAction, consensus::Message>;

  /// An append that is submitted to the journal but not yet reported as durable.
  struct Placed {
    consensus::Ticket ticket = 0;
    consensus::Index last_index = 0;
  };

  // PeerHandler, BatchSource, MembershipLog
  [[nodiscard]] bool on_message(PeerMessage message) override;
  void on_handshake_done(consensus::NodeId peer, bool is_log_only) override;
  void on_checkpoint(consensus::NodeId peer, const Checkpoint& checkpoint) override;
  void on_clock(consensus::NodeId peer, const ClockBody& clock) override;
  void on_removed(consensus::NodeId peer, consensus::Index index) override;
  void on_snapshot_fetch(consensus::NodeId peer, const SnapshotPiece& wanted) override;
  void on_snapshot_piece(consensus::NodeId peer, const SnapshotPiece& piece, std::span<const std::byte> bytes) override;
  void on_term_question(consensus::NodeId peer, const TermBody& question) override;
  void on_term_reply(consensus::NodeId peer, const TermBody& reply) override;
  void on_batch_fetch(consensus::NodeId peer, const BatchFetch& wanted) override;
  void on_batch_piece(consensus::NodeId peer, const BatchPieceView& reply) override;
  [[nodiscard]] Result<BatchView> batch(consensus::Index index, const consensus::Entry& entry) override;
  [[nodiscard]] Result<std::optional<consensus::Index>> change_members(const consensus::Membership& members) override;
  [[nodiscard]] Result<void> transfer_leadership_to(consensus::NodeId node) override;
  [[nodiscard]] Result<void> start_catch_up(consensus::NodeId learner) override;

  [[nodiscard]] bool has_ended() const {
    return failed_.load(std::memory_order_relaxed) || wants_reopening_.load(std::memory_order_relaxed);
  }
  [[nodiscard]] bool is_working() const { return started_ && !has_ended(); }
  int work_on_log(const Now& now);
  int advance(const Now& now);
  [[nodiscard]] bool start();
  void check_timeout();
  int submit_sealed();
  int report_durable();
  int run_actions();
  int send_ahead();
  [[nodiscard]] bool run(VoteAction& action);
  [[nodiscard]] bool run(AppendAction& action);
  [[nodiscard]] bool run(const InstallAction& action);
  [[nodiscard]] bool run(consensus::Message& message);
  [[nodiscard]] bool truncate_conflicts(AppendAction& action);
  [[nodiscard]] bool place_entry(const AppendAction& action, std::size_t entry);
  [[nodiscard]] bool place_peer_batch(const BatchView& batch);
  void fit(consensus::AppendRequest& request, std::vector<BatchView>& batches);
  void queue(const std::vector<BatchView>& batches, consensus::Index first_batch);
  void keep_batches();
  [[nodiscard]] consensus::Index agreed_end() const;
  [[nodiscard]] consensus::Index committed_here() const;
  int publish_commit(const Now& now);
  int release_slabs();
  int advance_readers();
  int keep_snapshots();
  [[nodiscard]] bool take_offer(consensus::Message& message);
  int fetch_snapshot(const Now& now);
  [[nodiscard]] bool has_agreed_snapshot() const;
  void note_corruption(const Error& error);
  void repair_own_journal();
  void hint(const Now& now);
  int poll_read_index(const Now& now);
  void follow_membership();
  void handle_verdict(const AgreementVerdict& verdict);
  void fence(const AgreementVerdict& verdict);
  void end_fenced();
  int compact_engine_log();
  void step_down();
  [[nodiscard]] consensus::NodeId next_transfer_target();
  void end_recovering();
  void watch_clock(const Now& now);
  void watch_space();
  void follow_leadership();
  void publish_status();
  /// Queues the engine's actions, or stops the node if the engine call failed.
  void accept(const Result<void>& done);
  void fail_with(Error error);
  [[nodiscard]] const JournalPosition& position_following(consensus::Index index) const;

  /// Bytes scanned per step when seeking a batch for a peer. A slow disk reads this well within an election timeout.
  static constexpr std::uint64_t seek_step_bytes = 8U << 20U;

  Parts parts_;
  consensus::StoredState stored_;
  MembershipHistory membership_;
  std::uint64_t last_append_ms_ = 0;        ///< Time of the last append request from a leader, or 0.
  std::uint64_t next_leader_query_ms_ = 0;  ///< While recovering: next query for the leader's last index.
  bool membership_changed_ = true;          ///< The peer and voter sets need updating.
  SnapshotRetention retention_;
  std::uint64_t hold_snapshots_until_ms_ = 0;  ///< Defers pruning while a peer downloads a snapshot.
  /// The highest (snapshot index, offset) requested by each peer.
  std::map<consensus::NodeId, std::pair<std::uint64_t, std::uint64_t>> fetched_up_to_;
  SnapshotFetch fetch_;
  ReadIndex read_index_;
  bool started_ = false;
  std::uint64_t now_ms_ = 0;
  std::int64_t now_ns_ = 0;
  std::int64_t now_real_ns_ = 0;
  ClockWatch clock_watch_;
  std::int64_t next_clock_check_ns_ = 0;
  std::optional<Checkpoint> newest_checkpoint_;  ///< The last local checkpoint.
  bool is_clock_off_ = false;                    ///< Clock skew prevents this node from leading.
  consensus::Update update_;
  std::deque<Action> actions_;
  std::size_t kept_bytes_ = 0;  ///< Batch bytes buffered in actions_.
  std::deque<Placed> placed_;
  bool fenced_ = false;                      ///< The state diverged; execution has stopped.
  consensus::Index compacted_index_ = 0;     ///< Log-only member: index of the last in-memory log compaction.
  const consensus::Index committed_before_;  ///< The journal's commit index at startup.
  consensus::Index submitted_ = 0;           ///< Last sealed batch known to the engine.
  /// The journal position after each batch, starting at the last committed one.
  std::deque<JournalPosition> uncommitted_;
  std::map<consensus::NodeId, JournalReader> readers_;  ///< For peers whose next batch has left the pool.
  std::set<consensus::NodeId> seeking_;                 ///< Peers whose reader is still seeking.
  RepairSource repair_source_;
  bool is_corrupt_ = false;                     ///< A read for a peer found local corruption.
  std::uint64_t next_corruption_check_ms_ = 0;  ///< Earliest time to handle corruption again.
  consensus::NodeId serving_ = 0;               ///< Recipient of the message being encoded.
  std::int64_t commit_seen_ns_ = 0;             ///< Time of the last commit not yet sent to peers, or 0.
  std::int64_t deadline_ns_ = 0;
  std::atomic<bool> transfer_requested_{false};  // Release in step_down(), acquire in is_transferring_leadership().
  std::atomic<bool> lacks_space_{false};         // Relaxed: used only for status output.
  std::atomic<bool> wants_reopening_{false};     // Release stores pair with the acquire in wants_reopening().
  std::atomic<bool> failed_{false};              // Publishes failure_: release in fail_with(), acquire in failed().
  Error failure_;
  mutable std::mutex status_mutex_;  // Guards status_, members_ and fetching_.
  consensus::Status status_;
  ReplicatorCounters counters_;
  consensus::Term led_term_ = 0;                  ///< Last term with a known leader.
  std::set<consensus::NodeId> transfer_targets_;  ///< Targets already tried in this round.
  MembershipView members_;
  std::uint64_t show_members_ms_ = 0;  ///< Next refresh of members_.
  std::optional<FetchProgress> fetching_;
};

}  // namespace lockstep::cluster
