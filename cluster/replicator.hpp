// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Replicator drives the Raft engine, also on a standalone node. The sequencer groups client requests into batches.
/// Replicator proposes each finished (sealed) batch and publishes the commit index to the executors, the threads that
/// apply them.
///
///     sequencer ──sealed──▶ submit ─┐                        ┌─▶ vote: hard state, durable before later actions
///     peers ─────messages─▶ receive ├─▶ engine ──▶ actions ──┼─▶ append: buffer ▸ journal (after any truncation)
///     journal ───durable──▶ persist ┤     │      (in order)  └─▶ message: to its peer (append_sender.hpp)
///     clock ──────────────▶ timeout ┘     └─▶ commit index ──▶ pool.committed ──▶ executors ──▶ applied
///
/// * Raft log entry N is batch N (log_entry.hpp). On every member, `sequencer.end()` is the last batch in the pool.
/// * Executors run only committed batches. A quorum may commit a batch before it is durable locally.
/// * A follower keeps received batches in a queue until it has free batch buffers for them.
/// * A standalone node is the only voter. It commits a batch before the engine knows of it if its Durability is `none`.
/// * A poll without input returns at once. Other threads' requests wait for maintenance, at most 10 ms under load.
/// * A log-only member stores the log and votes, but never executes batches or serves. It treats a batch as executed as
///   soon as the batch commits.
///
/// The node stops if a write or sync fails, or if the leader's log conflicts with committed data. The node restarts as
/// log-only if its state has diverged, and restarts for repair if its journal or its memory is corrupt. If its files
/// are gone, it leaves its peers and stays up.
///
/// Runs on the thread that owns the Disk, the sequencer and the peer Network. failed() and status() are thread-safe.

#include <cstdint>
#include <functional>
#include <future>
#include <mutex>
#include <optional>
#include <span>
#include <tuple>

#include "cluster/append_sender.hpp"
#include "cluster/context.hpp"
#include "cluster/hash_secret_agreement.hpp"
#include "cluster/leader_gate.hpp"
#include "cluster/log_appender.hpp"
#include "cluster/membership/membership_changer.hpp"
#include "cluster/membership/membership_history.hpp"
#include "cluster/membership/peer_roster.hpp"
#include "cluster/progress_monitor.hpp"
#include "cluster/recovery/corruption_response.hpp"
#include "cluster/recovery/divergence_monitor.hpp"
#include "cluster/recovery/repair_responder.hpp"
#include "cluster/recovery/verdicts.hpp"
#include "cluster/snapshot/snapshot_transfer.hpp"
#include "cluster/status_publisher.hpp"
#include "cluster/upgrade_channel.hpp"
#include "lockstep/address.hpp"

namespace lockstep::cluster {

class Replicator final : public Agent, private PeerHandler, private MembershipLog {
 public:
  struct Options {
    Verdicts::Options verdicts = {};
    Bans* bans = nullptr;              ///< May be null. Must outlive the replicator.
    std::uint64_t executed_batch = 0;  ///< The last batch that an earlier process is known to have executed.
    ProgressOptions progress = {};
    DivergenceMonitor::Options divergence = {};
    CorruptionResponse::Options corruption = {};
    std::function<bool()> are_files_gone = [] { return false; };
    /// The members of a new cluster, while this member waits for the hash secret in order to create batch 1.
    consensus::Membership initial_members = {};
  };

  /// `stored` is the Raft state read from disk. In a new cluster, it also holds batch 1, which is not on disk yet.
  /// The engine must not be started. The sequencer must be at the log's end, and not sequencing. The pool must have
  /// `committed` as its commit index, and must hold all uncommitted batches, except for those in the no-op queue.
  Replicator(Dependencies dependencies, MembershipChanger& changer, consensus::StoredState stored,
             const JournalPosition& committed, const Options& options);

  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return deadline_ns_; }
  /// See Sequencer::may_have_work() for the other input.
  [[nodiscard]] bool may_have_work() const override { return has_reads() && !has_withdrawn(); }

  /// Broadcasts this member's state hashes and compares them with those of peers. Call on the replicator's thread.
  void take_checkpoint(const Checkpoint& checkpoint, bool is_served) {
    divergence_.take_checkpoint(checkpoint, is_served);
  }
  /// Use these three results on the replicator's thread, or after it has stopped.
  [[nodiscard]] const ServedBatches& served() const { return context_.served; }
  [[nodiscard]] std::uint64_t last_served() const { return divergence_.last_served(); }
  [[nodiscard]] const std::optional<Fence>& fence() const { return divergence_.fence(); }
  /// See CorruptionResponse. Has the thread rule of the functions above.
  [[nodiscard]] bool has_only_copy() const { return corruption_.has_only_copy(); }
  /// Sets a callback that runs on the replicator's thread, once for each divergence. Call before that thread starts.
  void on_divergence(DivergenceListener listener) { divergence_.set_listener(std::move(listener)); }
  /// Returns the last break that this member knows to have committed, or zeros. Thread-safe.
  [[nodiscard]] HistoryBreak last_break() const { return epochs_.published_break(); }
  /// See DivergenceMonitor::order_fence(). Thread-safe.
  void order_fence(std::uint64_t batch) { divergence_.order_fence(batch); }

  /// Prepares for shutdown: a leader appends a checkpoint, and transfers leadership if it has peers. Thread-safe.
  void begin_drain();
  /// Returns true once the node may stop. Thread-safe.
  [[nodiscard]] bool is_drained();

  /// Asks the cluster to skip a handler call that crashes the program. See Verdicts::request(). Thread-safe.
  [[nodiscard]] std::future<SkipAnswer> request_skip(const InvocationId& id, bool is_confirmed,
                                                     const OperatorName& ordered_by = {}) {
    return verdicts_.request(id, is_confirmed, ordered_by);
  }

  /// Appends an operator's record to the log. The result is false if this node does not accept requests. Thread-safe.
  [[nodiscard]] std::future<bool> append_record(RecordKind kind, const Address& actor,
                                                std::span<const std::byte> payload, const OperatorName& ordered_by);

  [[nodiscard]] UpgradeGroup& upgrades() { return upgrades_; }
  /// Starts no election before the monotonic time `until_ns`, unless a leader appears first. Call before do_work(),
  /// on a follower that has just switched to a new release.
  void defer_election(std::int64_t until_ns) {
    no_election_until_ms_ = static_cast<std::uint64_t>(until_ns / 1'000'000);
    release_switch_ = {stored_.vote.term, no_election_until_ms_};
  }

  /// Returns true while appends are paused because the disk has no space for the next segment.
  [[nodiscard]] bool lacks_space() const { return publisher_.lacks_space(); }
  [[nodiscard]] bool is_journal_corrupt() const { return repair_.is_journal_corrupt(); }
  /// See RepairResponder::request_verification(). Thread-safe.
  void request_verification() { repair_.request_verification(); }
  [[nodiscard]] bool failed() const { return context_.state.failed(); }
  /// Returns true if the node needs an in-process restart: after a state mismatch, for repair or to install a snapshot.
  [[nodiscard]] bool wants_reopening() const { return context_.state.wants_reopening(); }
  /// Returns true once the node has stopped committing because its files are gone.
  [[nodiscard]] bool has_withdrawn() const { return has_withdrawn_.load(std::memory_order_acquire); }
  /// Returns the error. Valid once failed() is true.
  [[nodiscard]] const Error& failure() const { return context_.state.failure(); }
  /// Returns the engine status as of the last maintenance.
  [[nodiscard]] consensus::Status status() const { return publisher_.status(); }
  [[nodiscard]] MemberHealth health() const { return publisher_.health(); }
  /// Returns the periodically refreshed view of the members.
  [[nodiscard]] MembershipView members() const { return publisher_.members(); }
  /// Returns the progress of the current snapshot download, if any.
  [[nodiscard]] std::optional<FetchProgress> fetching() const { return publisher_.fetching(); }
  [[nodiscard]] const ReplicatorCounters& counters() const { return publisher_.counters(); }

 private:
  void on_connected(consensus::NodeId peer, bool is_log_only) override;
  void on_leader_gone(consensus::NodeId leader) override;
  [[nodiscard]] Result<void> on_frame(consensus::NodeId peer, PeerFrameKind kind,
                                      std::span<const std::byte> body) override;
  [[nodiscard]] Result<void> on_append_reply(consensus::NodeId peer, const consensus::AppendReply& reply);
  [[nodiscard]] Result<void> on_receive_error(const Error& error);
  [[nodiscard]] Result<void> on_message(PeerMessage& message);
  [[nodiscard]] Result<std::optional<consensus::Index>> change_members(const consensus::Membership& members,
                                                                       const OperatorName& ordered_by) override;
  [[nodiscard]] Result<void> transfer_leadership_to(consensus::NodeId node) override;
  [[nodiscard]] Result<void> start_catch_up(consensus::NodeId learner) override;

  void log_committed(const Now& now);
  [[nodiscard]] bool awaits_input(const Now& now) const;
  [[nodiscard]] bool awaits_followers(const Now& now) const;
  [[nodiscard]] bool has_input();
  [[nodiscard]] bool has_reads() const {
    return context_.leadership.reads.wanted() > context_.leadership.reads.passed();
  }
  int run_duty_cycle(const Now& now, bool polls_journal);
  int poll_journal(const Now& now);
  int submit_and_report();
  void schedule_next_cycle(const Now& now, bool ran_maintenance);
  [[nodiscard]] bool needs_maintenance(const Now& now);
  void postpone_maintenance(const Now& now);
  int run_maintenance(const Now& now);
  [[nodiscard]] bool start();
  [[nodiscard]] std::uint64_t timeout_ms() const;
  void check_timeout();
  int submit_sealed();
  int submit_committed();
  int submit_to_engine();
  int report_durable();
  int publish_commit(const Now& now);
  void release_buffers();
  int send_log(const Now& now);
  int keep_snapshots();
  int compact_engine_log();
  int fetch_snapshot();
  int append_operator_records(const Now& now);
  void seal_last_checkpoint();
  void step_down();
  void enforce_bans();
  void withdraw_if_files_are_gone();
  void publish_status();
  /// Takes the result of a Raft engine call. Queues the actions that the call produced, or stops the node on an error.
  void accept(const Result<void>& done);
  void queue_update();
  void check_commit_index();
  [[nodiscard]] bool is_on_quorum(consensus::Index index) const;
  /// Queues and runs the actions of an engine call that has succeeded.
  void apply_update();
  int run_actions();

  Context context_;
  MembershipChanger& changer_;
  consensus::StoredState stored_;  ///< Raft state read at startup. start() moves it into the engine.
  consensus::Update update_;
  consensus::Index compacted_index_ = 0;  ///< Applied index when compact_engine_log() last trimmed the log.
  // For check_commit_index().
  consensus::Index checked_commit_index_ = 0;
  consensus::Index learned_commit_index_ = 0;  ///< The highest that came from the disk or from a leader.
  bool was_leader_ = false;
  std::function<bool()> are_files_gone_;
  std::atomic<bool> has_withdrawn_{false};  // The release store follows the last commit.

  std::int64_t deadline_ns_ = 0;
  bool is_steady_ = false;  ///< The last duty cycle has left nothing that can proceed without input or a deadline.
  bool has_deferred_work_ = false;
  std::int64_t hint_due_ns_ = INT64_MAX;  ///< When a leader sends its commit index, unless new batches have carried it.
  std::int64_t earliest_hint_ns_ = 0;
  std::uint64_t no_election_until_ms_ = 0;
  /// The leader of this term may still have to switch its release, until this time.
  struct {
    consensus::Term term = 0;
    std::uint64_t until_ms = 0;
  } release_switch_;
  using Standing = std::tuple<consensus::Role, consensus::Term, consensus::NodeId, bool>;
  [[nodiscard]] static Standing standing_of(const consensus::Status& status) {
    return {status.role, status.term, status.leader, status.settled};
  }
  Standing standing_;                         ///< Role, term, leader and Status::settled at the last poll.
  std::int64_t next_maintenance_ns_ = 0;      ///< Polls before this time skip maintenance.
  std::int64_t latest_maintenance_ns_ = 0;    ///< Commits postpone maintenance until this time at most.
  std::int64_t maintenance_deadline_ns_ = 0;  ///< When maintenance has work even without input.

  struct OperatorRecord {
    RecordHeader header;
    std::vector<std::byte> body;
    OperatorName ordered_by;
    std::promise<bool> is_appended = {};
  };
  std::mutex mutex_;  // Guards operator_records_.
  std::vector<OperatorRecord> operator_records_;
  std::atomic<bool> has_operator_records_{false};  // Relaxed: the mutex orders the data.

  Bans* bans_;

  // Declaration order matters: each component holds references only to components declared before it.
  StatusPublisher publisher_;
  LossDetector losses_;
  ProgressMonitor progress_;
  LeadershipTransfer transfer_;
  PeerRoster roster_;
  Epochs epochs_;
  Verdicts verdicts_;
  DivergenceMonitor divergence_;
  CorruptionResponse corruption_;
  LeaderGate gate_;
  SnapshotTransfer snapshots_;
  RepairResponder repair_;
  AppendSender sender_;
  LogAppender appender_;
  UpgradeChannel upgrades_;
  HashSecretAgreement hash_secret_;
};

}  // namespace lockstep::cluster
