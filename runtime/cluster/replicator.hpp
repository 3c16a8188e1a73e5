// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Replicator: what makes a node a member of a cluster. It stands where a node that stands alone has its JournalAgent,
/// and drives the consensus engine: it submits what the sequencer seals, carries out what the engine asks for, on the
/// journal and towards the peers, and says what is committed.
///
///     sequencer ──sealed──▶ submit ─┐                        ┌─▶ vote: hard state, durable before anything behind it
///     peers ─────messages─▶ receive ├─▶ engine ──▶ actions ──┼─▶ append: slab ▸ journal (a take-back first, if any)
///     journal ───durable──▶ persist ┤     │      (in order)  └─▶ message: to its peer, with the batches it refers to
///     clock ──────────────▶ timeout ┘     └─▶ commit index ──▶ pool.committed ──▶ executors ──▶ applied
///
/// * One log, one numbering: entry N is batch N (log_entry.hpp), and `sequencer.end()` is the end of this node's log as
///   far as it lies in slabs, whoever sealed it.
/// * Actions are carried out in the order the engine gave them, and none overtakes another: so no message leaves before
///   a vote that came before it is durable, and a message that refers to a batch finds it in its slab. A leader's own
///   write and its sends still overlap: an append is done when the journal has been given it, not when it is durable.
/// * The engine hears of durable appends in their order. Before a suffix is taken back, all of it is durable and has
///   been reported; its slabs are written again only behind the journal's TRUNCATE.
/// * Nothing is stamped but while this node leads, has applied an entry of its own term, and hands nothing over.
/// * Executors run committed batches only. They may be ahead of this node's own disk: a majority's disks commit.
/// * What the pool has no room for is cut off a request, which is then one of fewer entries, or a mere heartbeat.
/// * Of a member that may not execute nobody but the journal reads the slabs: what is committed has passed the pool.
///   Such a member stores, acknowledges and votes, and never leads.
///
/// A failed write or sync, whatever contradicts what was committed, and states of which none is a majority's end it for
/// good: failure() tells the node why. A state that is not the majority's ends it too, but the node goes on, opened
/// anew as one that only stores; and so does damage of its own journal, which is mended then. One thread, the one that
/// owns the journal's Disk, the sequencer and the peers' Network; failed() and status() are for any.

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
  /// What outlives the replicator.
  struct Parts {
    consensus::Engine& engine;  ///< not started
    JournalWriter& writer;
    BatchPool& pool;
    Sequencer& sequencer;  ///< told not to stamp
    PeerMesh& peers;
    Disk& disk;             ///< the journal's
    std::string directory;  ///< the journal's, to serve those who are far behind
    Leadership& leadership;
    CheckpointAgreement agreement;
    MembershipChanger& changer;
    SnapshotControl* snapshots = nullptr;  ///< null: no snapshots are made
    bool is_log_only = false;              ///< the pool is this one's alone: no executor reads it
  };

  /// `stored` is what the journal holds; the sequencer stands at its end, the pool's `committed` at `committed`, and
  /// what is between them lies in slabs. Of a new cluster the first batch is one of these, and `stored` holds it
  /// although the journal does not yet.
  Replicator(Parts parts, consensus::StoredState stored, const JournalPosition& committed);

  [[nodiscard]] std::string_view name() const override { return "replicator"; }
  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return deadline_ns_; }

  /// What this node's executors came to at a checkpoint: the others are told, and it is held against what they came to.
  /// On the replicator's thread.
  void take_checkpoint(const Checkpoint& checkpoint);

  /// Before a planned stop: lets another member lead, if this one does. Any thread.
  void transfer_leadership() { hand_over_.store(true, std::memory_order_relaxed); }
  /// Whether this one still leads while another is to take over. Any thread.
  [[nodiscard]] bool is_handing_over() const;

  /// There is no space for the next segment: the log does not grow here until there is.
  [[nodiscard]] bool lacks_space() const { return lacks_space_.load(std::memory_order_relaxed); }
  [[nodiscard]] bool failed() const { return failed_.load(std::memory_order_acquire); }
  /// Its work has ended, and the directory is to be opened anew: something waits there that is carried out at a start.
  [[nodiscard]] bool wants_reopening() const { return wants_reopening_.load(std::memory_order_acquire); }
  /// Why; once failed() has been seen.
  [[nodiscard]] const Error& failure() const { return failure_; }
  /// As of the last turn.
  [[nodiscard]] consensus::Status status() const;
  /// As of a moment ago.
  [[nodiscard]] MembershipView members() const;
  /// Likewise: the snapshot that is being fetched.
  [[nodiscard]] std::optional<FetchProgress> fetching() const;
  [[nodiscard]] const ReplicatorCounters& counters() const { return counters_; }

 private:
  /// An append of the engine's on its way into slabs and journal. Where the content of an entry comes from: it lies in
  /// its slab already (sealed here), it came with a message, or it is a barrier, made here.
  struct AppendAction {
    consensus::Append append;
    std::size_t placed = 0;               ///< entries handed to the journal
    bool has_way = false;                 ///< the log ends before it, or its take-back has been asked for
    std::vector<BatchView> batches = {};  ///< of the message, by entry; empty where sealed here
    std::vector<std::byte> kept = {};     ///< what they point into, once the message is gone
  };
  struct VoteAction {
    consensus::HardVote vote;
    bool asked = false;
  };
  /// A snapshot, fetched and sound, in the place of the journal: what ends this replicator's work.
  struct InstallAction {
    consensus::Snapshot snapshot;
  };
  using Action = std::variant<VoteAction, AppendAction, InstallAction, consensus::Message>;

  /// An append that the journal has been given, until it is durable.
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
  [[nodiscard]] Result<void> bring_up(consensus::NodeId learner) override;

  [[nodiscard]] bool has_ended() const {
    return failed_.load(std::memory_order_relaxed) || wants_reopening_.load(std::memory_order_relaxed);
  }
  [[nodiscard]] bool is_working() const { return started_ && !has_ended(); }
  int work_on_log(const Now& now);
  int carry_on(const Now& now);
  [[nodiscard]] bool start();
  void take_time();
  int submit_sealed();
  int report_durable();
  int run_actions();
  int send_ahead();
  [[nodiscard]] bool run(VoteAction& action);
  [[nodiscard]] bool run(AppendAction& action);
  [[nodiscard]] bool run(const InstallAction& action);
  [[nodiscard]] bool run(consensus::Message& message);
  [[nodiscard]] bool make_way(AppendAction& action);
  [[nodiscard]] bool lay(const AppendAction& action, std::size_t entry);
  [[nodiscard]] bool lay_from_peer(const BatchView& batch);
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
  int let_queries_pass(const Now& now);
  void follow_membership();
  void judge(const AgreementVerdict& verdict);
  void fence(const AgreementVerdict& verdict);
  void end_fenced();
  int forget_entries();
  void step_down();
  [[nodiscard]] consensus::NodeId next_transfer_target();
  void end_recovering();
  void watch_clock(const Now& now);
  void watch_space();
  void follow_leadership();
  void publish_status();
  /// What the engine asks for goes to the actions; its Error ends this node's work.
  void accept(const Result<void>& done);
  void fail_with(Error error);
  [[nodiscard]] const JournalPosition& position_following(consensus::Index index) const;

  /// Of a segment, on the way to the batch that a peer needs: what a slow disk gives well within an election.
  static constexpr std::uint64_t pass_at_once_bytes = 8U << 20U;

  Parts parts_;
  consensus::StoredState stored_;
  MembershipHistory membership_;
  std::uint64_t sent_log_ms_ = 0;  ///< when a leader last sent something of the log, or a heartbeat; 0: never
  std::uint64_t ask_end_ms_ = 0;   ///< in limbo: when the leader is asked again where its log ends
  bool membership_moved_ = true;   ///< peers and voters have to follow
  SnapshotRetention retention_;
  std::uint64_t hold_snapshots_until_ms_ = 0;  ///< since another member fetches one
  /// The batch of the last one that each has fetched from here, and how far it has got.
  std::map<consensus::NodeId, std::pair<std::uint64_t, std::uint64_t>> fetched_up_to_;
  SnapshotFetch fetch_;
  ReadIndex read_index_;
  bool started_ = false;
  std::uint64_t now_ms_ = 0;
  std::int64_t now_ns_ = 0;
  std::int64_t now_real_ns_ = 0;
  ClockWatch clock_watch_;
  std::int64_t look_at_clock_ns_ = 0;
  std::optional<Checkpoint> newest_checkpoint_;  ///< of this node's own
  bool is_clock_off_ = false;                    ///< this node stamps nothing
  consensus::Update update_;
  std::deque<Action> actions_;
  std::size_t kept_bytes_ = 0;  ///< of batches that wait in actions_
  std::deque<Placed> placed_;
  bool fenced_ = false;             ///< its state is wrong: nothing more is executed, and the rest is an orderly end
  consensus::Index forgotten_ = 0;  ///< of one that only stores: the engine was last told to forget here
  const consensus::Index committed_before_;  ///< this node started, by what its journal says
  consensus::Index submitted_ = 0;           ///< of what the sequencer sealed, the engine has up to here
  /// Where the log ended at each index from the last committed one on.
  std::deque<JournalPosition> uncommitted_;
  std::map<consensus::NodeId, JournalReader> readers_;  ///< of peers that are behind the slabs
  std::set<consensus::NodeId> passing_;                 ///< whose reader is on its way to where it starts
  RepairSource repair_source_;                          ///< for peers whose journals are damaged
  bool is_corrupt_ = false;                             ///< this node's own journal, as it was read for a peer
  std::uint64_t look_at_corruption_ms_ = 0;  ///< when something is done about it, or the next is taken note of
  consensus::NodeId serving_ = 0;            ///< whom a message is being encoded for
  std::int64_t commit_seen_ns_ = 0;          ///< when the commit index moved and nobody was told; 0: all were
  std::int64_t deadline_ns_ = 0;
  std::atomic<bool> hand_over_{false};        // release in step_down, acquire in is_handing_over
  std::atomic<bool> lacks_space_{false};      // a sign for people, so relaxed
  std::atomic<bool> wants_reopening_{false};  // release where it is set, acquire in wants_reopening()
  std::atomic<bool> failed_{false};           // release in fail_with, acquire in failed(): who sees it sees failure_
  Error failure_;
  mutable std::mutex status_mutex_;  // taken once a turn in which something changed, and by readers
  consensus::Status status_;
  ReplicatorCounters counters_;
  consensus::Term led_term_ = 0;                  ///< the last one in which a leader was heard of
  std::set<consensus::NodeId> transfer_targets_;  ///< who was asked to lead instead of this node, since all were
  MembershipView members_;
  std::uint64_t show_members_ms_ = 0;  ///< when members_ is to be brought up to date
  std::optional<FetchProgress> fetching_;
};

}  // namespace lockstep::cluster
