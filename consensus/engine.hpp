// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Engine: decides which entries are the history of a cluster, and does nothing else. No clock, no disk, no network, no
/// thread, no randomness that was not handed in: a driver tells it what happened and when, and carries out what the
/// Update asks for. Equal calls give equal updates, so a whole cluster runs in one thread under a simulator.
///
/// The driver owns the log, the batches, the snapshots and the connections. The engine owns its own copy of the log's
/// descriptors (104 bytes an entry, from the last snapshot less `trailing` on). One thread at a time; no call blocks.
///
/// What the driver owes:
///   * Carry out an Update in the order of its members, and all of it. What must be durable when:
///     - `vote`, before any message of this or of a later Update leaves. Nothing else waits for it.
///     - `appends`, in their order. Messages need not wait for them: a leader's disk and its followers' work side by
///     side.
///       persisted() says they are durable; a follower's acknowledgement comes out of that call.
///     - `install`: the snapshot durable and the log before it gone, in one atomic step; only then installed().
///   * A failed write or sync ends the node. An engine is never told that something is durable which is not.
///   * `now_ms` never runs back. Call timeout() when status().deadline_ms is reached.
///   * Apply entries up to status().commit_index, in order, and say so with applied(). The index may be ahead of the
///   local
///     disk, since a majority's disks are what commits. It never falls.
///   * An Update adds up over several calls; clear it when it has been carried out.
///
/// Errors: submit(), change_membership(), transfer(), catch_up() and snapshot_taken() refuse what is not possible now,
/// and nothing has changed then. receive() answers `corrupt` to a message that no sound peer sends: drop that peer.
/// Every other Error ends the node: what it knows contradicts what others know, and it must not go on. Source: D.
/// Ongaro, Consensus: Bridging Theory and Practice, 2014.

#include <optional>
#include <span>

#include "base/error.hpp"
#include "consensus/message.hpp"

namespace lockstep::consensus {

/// Stands for one Append until it is durable; grows with each.
using Ticket = std::uint64_t;

/// What a node must not forget: it votes once in a term.
struct HardVote {
  Term term = 0;
  NodeId voted_for = 0;  ///< 0 for nobody

  friend bool operator==(const HardVote&, const HardVote&) = default;
};

/// The log from `first_index` on is `entries`; what was there, durable or on its way, is gone.
struct Append {
  Ticket ticket = 0;
  Index first_index = 0;
  std::vector<Entry> entries;  ///< at least one
};

/// What the driver has to do, in this order.
struct Update {
  std::optional<HardVote> vote;
  std::vector<Append> appends;
  std::optional<Snapshot> install;
  std::vector<Message> messages;

  void clear() {
    vote.reset();
    appends.clear();
    install.reset();
    messages.clear();
  }
};

/// StoredState::recovery_target_index of who cannot tell: a node that comes to a cluster may have been a member of it
/// before.
inline constexpr Index unknown_recovery_target = UINT64_MAX;

/// What a node finds on its disk.
struct StoredState {
  HardVote vote;
  std::optional<Snapshot> snapshot;
  Index first_index = 1;  ///< of `entries`; at most one past the snapshot
  std::vector<Entry> entries;
  /// Acknowledged once, perhaps, up to here, and not on this disk any more; 0 if nothing is missing. Until the leader
  /// has brought the log this far the node votes as if its last entry were this one, of the stored term, and does not
  /// stand.
  Index recovery_target_index = 0;
};

/// What the first members of a new cluster start from, the same for each. A node that joins later starts from nothing.
[[nodiscard]] StoredState bootstrap_state(const Membership& membership);

enum class Role : std::uint8_t { follower, candidate, leader };

struct Status {
  Role role = Role::follower;
  Term term = 0;
  NodeId leader = 0;  ///< 0 while none is known
  /// An entry of the leader's own term is applied: all that was ever acknowledged is known, and it may stamp.
  bool settled = false;
  NodeId transferring_to = 0;  ///< while a leader hands over, it takes no submissions
  bool installing = false;     ///< between Update::install and installed()
  bool recovering = false;     ///< StoredState::recovery_target_index is not made good yet
  Index commit_index = 0;      ///< never falls
  Index applied_index = 0;
  Index durable_index = 0;  ///< all up to here is on this node's disk
  Index last_index = 0;
  std::uint64_t deadline_ms = 0;  ///< call timeout() then
};

enum class CatchUp : std::uint8_t { none, running, aborted, finished };

/// What a leader knows of a member.
struct PeerProgress {
  Index match_index = 0;  ///< durable there, and equal to the leader's
  CatchUp catch_up = CatchUp::none;
};

class Engine {
 public:
  virtual ~Engine() = default;

  /// The first call, once. The applied index is then the snapshot's, or 0: entries after it are applied again, as they
  /// are found committed.
  virtual Result<void> start(std::uint64_t now_ms, StoredState state, Update& update) = 0;

  /// A message from an authenticated peer. The batches of an AppendRequest have arrived and match their descriptors. Of
  /// an InstallRequest, fetch the files first: until this call the node goes on with the log it has, and votes.
  virtual Result<void> receive(std::uint64_t now_ms, Message message, Update& update) = 0;

  /// The Append with this ticket, and all before it, are durable. One call for a group of writes is enough.
  virtual Result<void> persisted(std::uint64_t now_ms, Ticket ticket, Update& update) = 0;

  /// Update::install is done, and the state machine is the snapshot's. The applied index is its index.
  virtual Result<void> installed(std::uint64_t now_ms, Update& update) = 0;

  virtual Result<void> timeout(std::uint64_t now_ms, Update& update) = 0;

  /// Appends batches to the log; returns the index of the first. Refused (busy) unless this node leads.
  virtual Result<Index> submit(std::uint64_t now_ms, std::span<const Descriptor> batches, Update& update) = 0;

  /// Makes `membership` the members, one change at a time: it differs from the one that stands in one member, added,
  /// removed, or with another role. A voter is added as a learner, has caught up, and is then promoted. At least three
  /// voters, or one dead node stops the rest; going back to a single voter is refused. Returns the index of the entry.
  virtual Result<Index> change_membership(std::uint64_t now_ms, const Membership& membership, Update& update) = 0;

  /// Everything up to `index`, which is at most the commit index, has been given to the state machine.
  virtual Result<void> applied(std::uint64_t now_ms, Index index, Update& update) = 0;

  /// What a snapshot of the state after the applied entry `index` has to be stored with. Ask for it right before the
  /// snapshot gets its name: refused (busy) until the log is durable up to there, which a state machine may run ahead
  /// of.
  [[nodiscard]] virtual Result<SnapshotMark> mark(Index index) const = 0;

  /// That snapshot is durable. The engine forgets entries up to its index less `trailing`; a follower that needs those
  /// is sent the snapshot. The driver's own log may reach further back, and never less far; at start() it has to reach
  /// the snapshot, or to begin right after it.
  virtual Result<void> snapshot_taken(std::uint64_t now_ms, Snapshot snapshot, Index trailing, Update& update) = 0;

  /// Hands leadership to a voter, or to whichever is furthest (0). It is over, one way or the other, when
  /// status().transferring_to is 0 again or another leads.
  virtual Result<void> transfer(std::uint64_t now_ms, NodeId to, Update& update) = 0;

  /// Sends a learner, or a spare, the log in rounds until it is close behind; see progress().
  virtual Result<void> catch_up(std::uint64_t now_ms, NodeId member, Update& update) = 0;

  /// Tells followers the commit index where no entries will take it to them soon. Only a leader says anything.
  virtual void hint(std::uint64_t now_ms, Update& update) = 0;

  /// Whether this node may stand for election; a fenced node and one that repairs its journal may not. A leader that
  /// loses the right goes on until it has handed over: see transfer().
  virtual void may_lead(bool allowed) = 0;

  /// The leader of `term` was asked since start(), and its log ends at `last_index`: of what this node acknowledged
  /// before, nothing behind that was ever committed. So its limbo ends there at the latest.
  virtual void limit_recovery_target(Term term, Index last_index) = 0;

  [[nodiscard]] virtual const Status& status() const = 0;
  /// The newest one in the log, committed or not.
  [[nodiscard]] virtual const Membership& membership() const = 0;
  /// Nothing unless this node leads and `member` is one.
  [[nodiscard]] virtual std::optional<PeerProgress> progress(NodeId member) const = 0;
};

}  // namespace lockstep::consensus
