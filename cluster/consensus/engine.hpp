// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Consensus as a deterministic state machine with no I/O, clock or threads. The caller (the driver) feeds it events
/// and performs the actions in the resulting Update. Not thread-safe. No call blocks.
///
/// The driver owns the journal, batches, snapshots and connections. The engine keeps only a summary of each log entry
/// (104 bytes). It drops entries that are more than `trailing` before the last snapshot (see snapshot_taken()).
///
/// The driver must:
///   * Process every field of an Update in declaration order, then clear it. Calls append to the Update.
///     - Make `vote` durable before sending any message from this or a later Update.
///     - Write `appends` in order, then call persisted(), which produces a follower's acknowledgement.
///       Messages need not wait for appends, so the leader and followers write in parallel.
///     - For `install`, atomically store the snapshot and discard the old log, then call installed().
///   * Stop the node if a write or sync fails.
///   * Pass a monotonic `now_ms`, and call timeout() at status().deadline_ms.
///   * Apply entries in order up to status().commit_index, then call applied(). The commit index never
///     decreases. It can exceed the local durable index because a quorum need not include this node.
///
/// submit(), change_membership(), transfer(), catch_up() and snapshot_taken() can reject a call without changing state.
/// receive() returns `corrupt` for a malformed message: disconnect that peer. All other errors are fatal.
///
/// Reference: D. Ongaro, Consensus: Bridging Theory and Practice, 2014.

#include <optional>
#include <span>

#include "base/error.hpp"
#include "cluster/consensus/message.hpp"

namespace lockstep::consensus {

/// Identifies an Append, so that persisted() can report it as durable. Each Append gets a higher number.
using Ticket = std::uint64_t;

/// Raft's persistent term and vote.
struct HardVote {
  Term term = 0;
  NodeId voted_for = 0;  ///< Candidate voted for in `term`, or 0 if none.

  friend bool operator==(const HardVote&, const HardVote&) = default;
};

/// A write that replaces all log entries from `first_index` onward, even entries that are still being written.
struct Append {
  Ticket ticket = 0;
  Index first_index = 0;
  std::vector<Entry> entries;  ///< The entries to write. Never empty.
};

/// Disk writes and messages that the engine's caller must carry out, in field order.
struct Update {
  std::optional<HardVote> vote;
  std::vector<Append> appends;
  std::optional<Snapshot> install;
  std::vector<Message> messages;

  [[nodiscard]] bool empty() const { return !vote && appends.empty() && !install && messages.empty(); }
  void clear() {
    vote.reset();
    appends.clear();
    install.reset();
    messages.clear();
  }
};

/// Value of StoredState::recovery_target_index for a joining node. The node may be a former member that lost its disk,
/// so it cannot know which entries it acknowledged before.
inline constexpr Index unknown_recovery_target = UINT64_MAX;

/// Persistent state loaded at startup.
struct StoredState {
  HardVote vote;
  std::optional<Snapshot> snapshot;
  Index first_index = 1;  ///< Index of entries[0]. At most the snapshot index + 1.
  std::vector<Entry> entries;
  /// Highest index this node may have acknowledged and then lost, or 0. Until its log reaches this index, the node does
  /// not campaign. It also votes as if its log ended at this index in term `vote.term`, so that it rejects candidates
  /// that may lack the lost entries.
  Index recovery_target_index = 0;
  /// Set with a recovery target if the node can have lost only entries that it acknowledged before syncing them. A
  /// majority may have done so, and then no ordinary election can succeed. Such a node therefore votes and campaigns,
  /// but only in an election that all voters support. The winner has the highest last term and index of all logs, so
  /// it has every committed entry that any voter still has.
  bool lost_unsynced = false;
};

/// Returns the initial state for the founding members of a cluster. Nodes that join later start empty.
[[nodiscard]] StoredState bootstrap_state(const Membership& membership);

enum class Role : std::uint8_t { follower, candidate, leader };

struct Status {
  Role role = Role::follower;
  Term term = 0;
  NodeId leader = 0;  ///< ID of the current leader, or 0 if unknown.
  /// True once this leader has applied an entry of its own term. Its state then includes all acknowledged writes, and
  /// it can accept requests.
  bool settled = false;
  NodeId transferring_to = 0;  ///< Target of a leadership transfer, or 0. submit() fails while this is set.
  bool installing = false;     ///< True while a snapshot from the leader is being installed.
  bool recovering = false;     ///< The log may still lack entries that this node once acknowledged.
  Index commit_index = 0;      ///< Highest index known to be committed. Never decreases.
  Index applied_index = 0;
  Index durable_index = 0;  ///< Last index that is durable locally.
  Index last_index = 0;
  Term last_term = 0;             ///< Term of the entry at last_index, or 0 if unknown.
  std::uint64_t deadline_ms = 0;  ///< When to call timeout().
  /// If this node has won an election only with the votes of nodes that lost unsynced entries: the end of its log at
  /// the latest such election. Committed entries after it may be lost. Otherwise 0.
  Index resumed_after_index = 0;
};

enum class CatchUp : std::uint8_t { none, running, aborted, finished };

/// The leader's view of a member's replication progress.
struct PeerProgress {
  Index match_index = 0;  ///< The member's durable log matches the leader's up to this index.
  CatchUp catch_up = CatchUp::none;
};

class Engine {
 public:
  virtual ~Engine() = default;

  /// Starts the engine. Call once, before feeding it any event. The applied index starts at the snapshot's index, or at
  /// 0 without a snapshot.
  /// Later entries are reapplied once known to be committed.
  virtual Result<void> start(std::uint64_t now_ms, StoredState state, Update& update) = 0;

  /// Handles a message from an authenticated peer. For an AppendRequest, first verify each payload against its entry's
  /// descriptor. For an InstallRequest, first fetch the snapshot files; the node can still vote during that fetch.
  virtual Result<void> receive(std::uint64_t now_ms, Message message, Update& update) = 0;

  /// Reports that the Append numbered `ticket` and all earlier ones are durable.
  virtual Result<void> persisted(std::uint64_t now_ms, Ticket ticket, Update& update) = 0;

  /// Reports that the snapshot in Update::install is stored. Sets the applied index to the snapshot index.
  virtual Result<void> installed(std::uint64_t now_ms, Update& update) = 0;

  virtual Result<void> timeout(std::uint64_t now_ms, Update& update) = 0;

  /// Appends batches and returns the index of the first. Fails with `busy` unless this node is the leader.
  virtual Result<Index> submit(std::uint64_t now_ms, std::span<const Descriptor> batches, Update& update) = 0;

  /// Appends `count` batches that this node has already stored and committed, and of which `last` is the newest. It
  /// costs far less than submit(). The node must be the only member, be settled, and have committed its whole log.
  /// Afterwards, entry() and mark() know no entry before `last`.
  virtual Result<void> submit_committed(std::uint64_t now_ms, Index count, const Descriptor& last, Update& update) = 0;

  /// Proposes a membership that adds, removes or changes the role of at most one member, and returns the entry's index.
  /// Any number of addresses may change. A new voter must join as a learner and catch up before promotion. Only the
  /// leader can become the sole voter. One or two voters tolerate no failure.
  virtual Result<Index> change_membership(std::uint64_t now_ms, const Membership& membership, Update& update) = 0;

  /// Reports that entries up to `index` were passed to the state machine. Requires index <= commit index.
  virtual Result<void> applied(std::uint64_t now_ms, Index index, Update& update) = 0;

  /// Returns the metadata for a snapshot at applied entry `index`. Call just before publishing the snapshot file. Fails
  /// with `busy` until the local log is durable up to `index`.
  [[nodiscard]] virtual Result<SnapshotMark> mark(Index index) const = 0;

  /// Reports a durable snapshot and compacts the log, keeping `trailing` entries before the snapshot. Followers that
  /// need older entries receive the snapshot. The caller must keep every retained entry on disk, and leave no gap
  /// between the snapshot and the stored log.
  virtual Result<void> snapshot_taken(std::uint64_t now_ms, Snapshot snapshot, Index trailing, Update& update) = 0;

  /// Starts a leadership transfer to voter `to`, or to the most up-to-date voter if 0. The attempt ends when
  /// status().transferring_to returns to 0 or the leader changes.
  virtual Result<void> transfer(std::uint64_t now_ms, NodeId to, Update& update) = 0;

  /// Replicates the log to a non-voting member until it has nearly caught up. progress() reports the outcome.
  virtual Result<void> catch_up(std::uint64_t now_ms, NodeId member, Update& update) = 0;

  /// Sends the commit index to followers without waiting for the next append or heartbeat. Does nothing unless this
  /// node is the leader.
  virtual void hint(std::uint64_t now_ms, Update& update) = 0;

  /// Reports that the process of `peer` has ended. If that is this node's leader, the node no longer waits for the
  /// election timeout before it votes and campaigns. A wrong report is safe. It deposes the leader only if a quorum
  /// of voters gets the same report.
  virtual void leader_gone(std::uint64_t now_ms, NodeId peer) = 0;

  /// Sets whether this node may start elections. It may not, for example, while repairing its journal. Passing false
  /// does not make a current leader step down: use transfer().
  virtual void may_lead(bool allowed) = 0;

  /// Reports that this node, which must not be the leader, has lost entries that it acknowledged. The node then neither
  /// votes nor campaigns until it has caught up, as if it had started with unknown_recovery_target.
  virtual void start_recovery() = 0;
  /// A node that lost log entries may not campaign until its log reaches a target index. This call lowers the target to
  /// `last_index`, the end of the leader's log in `term`. Ask the leader for `last_index` only after start(): an older
  /// value might not cover every committed entry that this node acknowledged.
  virtual void limit_recovery_target(Term term, Index last_index) = 0;

  [[nodiscard]] const Status& status() const { return status_; }
  /// Returns the latest membership in the log, even if uncommitted.
  [[nodiscard]] virtual const Membership& membership() const = 0;
  /// Returns null if the log does not hold the entry. The result is valid until the next event.
  [[nodiscard]] virtual const Entry* entry(Index index) const = 0;
  /// Returns the replication progress of `member`, or nullopt if it is unknown or this node is not the leader.
  [[nodiscard]] virtual std::optional<PeerProgress> progress(NodeId member) const = 0;

 protected:
  Status status_;  ///< An implementation updates it at the end of each call.
};

}  // namespace lockstep::consensus
