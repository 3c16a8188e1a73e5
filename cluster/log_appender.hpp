// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LogAppender queues and performs the Raft engine's actions: store a vote, append, install a snapshot, send a message.
///
/// * Actions run in the engine's order, except that votes and messages may overtake a blocked append.
/// * A message is sent only after earlier votes are durable. It does not wait for earlier appends to reach the disk, so
///   the leader writes and replicates in parallel.
/// * Durable appends are reported to the engine in order. Conflicting entries are truncated only after all earlier
///   appends have been reported. The journal then records the truncation, followed by the new entries.
///
/// Runs on the replicator's thread.

#include <deque>
#include <variant>
#include <vector>

#include "cluster/append_sender.hpp"
#include "cluster/context.hpp"
#include "cluster/membership/peer_roster.hpp"
#include "cluster/recovery/repair_responder.hpp"
#include "cluster/snapshot/snapshot_transfer.hpp"

namespace lockstep::cluster {

class LogAppender {
 public:
  struct DurableAppends {
    int count = 0;
    consensus::Ticket newest = 0;
  };
  struct BatchesAhead {
    consensus::Index count = 0;
    consensus::Descriptor last;
  };

  /// Creates an appender for a recovered log that is known to be committed up to `committed`. All later batches, up to
  /// the sequencer's last one, must already be in the batch pool. `executed` is the last batch that this node executed
  /// before it restarted. It can be past `committed`, because the commit index on disk may lag.
  LogAppender(Context& context, PeerRoster& roster, SnapshotTransfer& snapshots, RepairResponder& repair,
              AppendSender& sender, const JournalPosition& committed, consensus::Index executed);

  /// Writes the first batch of a new cluster. Returns true once all of `stored` is durable.
  [[nodiscard]] bool persist_initial_log(const consensus::StoredState& stored);
  /// Returns true if the sequencer has completed a batch that this class has not seen.
  [[nodiscard]] bool has_sealed() const { return context_.pool.sealed() != submitted_; }
  /// Commits the sealed batches ahead of the engine, which later takes them all in one call. Requires a standalone
  /// node with Durability::none. Stops at a batch that needs the engine. Returns the number of batches. The journal has
  /// room for the last one, but has not taken it yet, so that it can be executed first.
  int commit_ahead();
  [[nodiscard]] bool has_unappended() const { return has_unappended_; }
  /// Appends that last batch. If has_unappended(), call it before anything else uses the journal writer.
  void append_committed();
  /// Returns the number of batches that append_committed() has appended, and that the engine lacks.
  [[nodiscard]] consensus::Index batches_ahead() const { return ahead_.count; }
  /// Returns those batches. The caller must give them to the engine, before any from take_sealed().
  [[nodiscard]] BatchesAhead take_ahead() { return std::exchange(ahead_, {}); }
  /// Returns the batches the sequencer has completed since the last call. The caller must submit them to Raft. The
  /// result is valid until the next call.
  [[nodiscard]] std::span<const consensus::Descriptor> take_sealed();
  /// Marks the newest batch as already in the Raft log, so that take_sealed() does not return it.
  void adopt_last_batch();
  /// Returns the appends that became as durable as configured since the last call. The caller must report them to the
  /// engine.
  [[nodiscard]] DurableAppends take_durable();
  [[nodiscard, gnu::always_inline]] bool has_durable() const {
    if (placed_.empty()) return false;
    const JournalWriter& writer = context_.writer;
    return placed_.front().last_index <= (placed_.front().needs_sync ? writer.durable_index() : writer.stored_index());
  }

  /// Returns false if more than a leader's window of received batches is waiting for the journal.
  [[nodiscard]] bool has_room() const { return kept_bytes_ <= AppendSender::window_bytes; }
  /// Queues the actions that the Raft engine requested in `update`, for run_actions(). On a follower, `batches` holds
  /// the data received from the leader, starting at log index `first_batch`.
  void queue(consensus::Update& update, const std::vector<BatchView>& batches = {}, consensus::Index first_batch = 0);
  /// Returns true if this class has nothing to do before the next event or disk completion.
  [[nodiscard]] bool is_idle() const { return !has_actions() && !has_durable(); }
  [[nodiscard]] bool has_actions() const { return !actions_.empty() || !context_.no_ops.empty(); }
  /// Runs queued actions until one blocks. Returns the number completed.
  int run_actions();
  /// Copies the batches of the appends that queue() has just added, before the receive buffer is reused.
  void keep_batches();

  /// Returns the commit index, capped at the last batch that this node holds in memory or on disk.
  [[nodiscard]] consensus::Index committed_here() const;
  /// Returns the last batch in memory that no queued append of an earlier leader will replace.
  [[nodiscard]] consensus::Index sendable_end() const;
  /// Forgets the journal positions of the batches before the commit index `index`. Positions are kept only as
  /// truncation points, and committed batches are never truncated.
  void note_committed(consensus::Index index);

 private:
  /// Raft entries that are waiting to be written to the journal. Each is a batch that this node built, a batch from the
  /// leader, or a new leader's no-op entry, whose batch is not built yet.
  struct AppendAction {
    consensus::Append append;
    std::size_t placed = 0;                         ///< Number of entries already passed to the journal writer.
    bool conflicts_truncated = false;               ///< True once conflicting entries, if any, are being truncated.
    std::vector<BatchView> batches = {};            ///< Batches received from the leader; empty if this node leads.
    std::vector<std::vector<std::byte>> kept = {};  ///< Copies of `batches` that outlive the receive buffer.
    bool has_decision = false;                      ///< Tracked only with Durability::write.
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
    /// A membership entry is synced in every mode, like a vote. Members that had lost it could form a second cluster.
    bool needs_sync = false;
  };

  void keep_batches(AppendAction& action);
  void merge_last_appends();
  int send_ahead();
  // Each run() returns true if the action is complete, so that the next queued action may run.
  [[nodiscard]] bool run(VoteAction& action);
  [[nodiscard]] bool run(AppendAction& action);
  [[nodiscard]] bool run(const InstallAction& action);
  [[nodiscard]] bool run(consensus::Message& message);
  void check_promise(const consensus::Message& message) const;
  [[nodiscard]] bool truncate_conflicts(AppendAction& action);
  [[nodiscard]] bool place_entry(const AppendAction& action, std::size_t entry);
  [[nodiscard]] bool place_batch(const BatchView& batch);
  int move_no_ops_to_pool();
  /// Returns the position after the log's last batch, including leader no-op entries that still wait for a batch
  /// buffer.
  [[nodiscard]] JournalPosition log_end() const { return context_.no_ops.end().value_or(context_.sequencer.end()); }
  [[nodiscard]] consensus::Index agreed_end() const;
  [[nodiscard]] JournalPosition position_following(consensus::Index index) const;

  Context& context_;
  PeerRoster& roster_;
  SnapshotTransfer& snapshots_;
  RepairResponder& repair_;
  AppendSender& sender_;
  std::deque<Action> actions_;
  std::size_t kept_bytes_ = 0;  ///< Batch bytes buffered in actions_.
  std::deque<Placed> placed_;
  const consensus::Index committed_before_;  ///< The journal's commit index at startup.
  /// Last batch that was committed before startup, which must never be truncated. It can exceed committed_before_,
  /// because the node may have executed batches whose commit the journal does not record yet.
  consensus::Index protected_index_ = 0;
  /// With Durability::write, this leader's latest no-op or membership. It is sent only once it is synced here. After
  /// a power cut, the most recent log could otherwise be that of a node whose vote is needed, but which cannot lead.
  consensus::Index sync_before_sending_ = 0;
  consensus::Index truncated_to_ = 0;  ///< Last batch that the latest truncation kept.
  consensus::Index submitted_ = 0;     ///< Index of the last batch added to the Raft log.
  bool has_unappended_ = false;
  BatchesAhead ahead_;
  std::vector<consensus::Descriptor> sealed_;  ///< The result of take_sealed().
  /// The points at which Raft may still truncate the journal: the end of the last committed batch and of each later
  /// one.
  std::deque<JournalPosition> uncommitted_;
};

}  // namespace lockstep::cluster
