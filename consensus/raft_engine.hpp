// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The engine of a cluster: Raft by libraft >= 0.22 (cowsql/raft) through its raft_step(), which has neither clock nor
/// I/O. Debian 12's libraft 0.15 commits old terms' entries by counting and acknowledges what it has not compared, and
/// is refused at configuration. 0.22.1 needs a driver that keeps some rules, or it loses writes or stops; they are kept
/// in here, once, and each has a test that shows the fault without it. Made for what Engine says; one thread an engine.

#include <memory>

#include "consensus/engine.hpp"

namespace lockstep::consensus {

/// What is done around libraft. All of it, always; only tests switch one off, to show what it is for.
struct RaftRules {
  /// 1. A write that a later one has replaced in part, or that a snapshot has, says nothing of what was replaced.
  bool clamp_in_flight = true;
  /// 2. The commit index never falls: libraft's does, at a late AppendRequest.
  bool commit_never_falls = true;
  /// 3. A vote's reply reaches none but a candidate: others would read it through the wrong member of a union.
  bool votes_for_candidates_only = true;
  /// 4. A membership entry is the first of its AppendRequest, else it is taken for the entry at that first place.
  bool membership_first = true;
  /// 5. A pre-vote of a lower term is told the real term, or two nodes that need each other never agree on one.
  bool reply_to_stale_pre_votes = true;
  /// 6. No change of members before an entry of the own term is applied, one at a time, and none before those promoted
  /// by
  ///    the last one hold it: else two majorities can do without a common node.
  bool settled_changes_only = true;
  /// 7. A sole voter begins a new term at each start: what it wrote in the old one may be on other disks but not its
  /// own.
  bool sole_voter_new_term = true;
  /// 8. No snapshot of entries that are not durable here, though they may be applied: a crash would leave a log with a
  ///    hole, and libraft would vote and append as if the snapshot were not there.
  bool snapshot_within_durable = true;
  /// 9. Entries that begin below the snapshot are taken from the snapshot on, or the leader sends it all over again.
  bool anchor_at_snapshot = true;
  /// 10. A late refusal of what has been matched since is dropped, or that follower gets no entry until the next
  /// election.
  bool drop_stale_rejections = true;
  /// 11. A node votes although its own log does not make it a voter yet: a candidate counts the votes of its own log's.
  bool vote_before_promotion = true;
  /// 12. Who refuses a heartbeat that begins behind its log says first how far its log is committed, which is how far
  /// it is the leader's: a leader that offers snapshots heeds nothing else that tells it where a node stands.
  bool say_committed_with_rejection = true;
  /// 13. A leader whose offer of a snapshot was lost, and that has a newer one, takes a refusal of the newer one's
  /// entry for what it is: that peer has neither. libraft waits for the offer's timeout, and may offer what is old by
  /// then.
  bool rejections_of_newer_snapshots = true;
  /// 14. A leader whose follower goes on refusing what it once acknowledged lets go: that one's disk has lost entries,
  /// and libraft sends none again that were matched in its term.
  bool let_go_of_lost_matches = true;
  /// 15. Who is to take over stands for election once its disk has the leader's log, of which the end may just have
  /// been sent. libraft ignores the leader's word until then, and nobody is served for the time of an election.
  bool stand_once_durable = true;
  /// 16. A change of members proves that the one before it is committed, although this node has not heard of that yet:
  /// else libraft takes back both where the later one loses an election.
  bool settle_earlier_change = true;
  /// 17. A candidate asks anew whether it would be elected before it begins the next term: libraft does so only once,
  /// and one that is cut off then unseats the leader when it is back.
  bool ask_before_each_term = true;
};

struct RaftOptions {
  NodeId id = 0;
  std::string address;
  std::uint32_t seed = 1;                   ///< of the election timeouts; another for each node
  std::uint32_t election_timeout_ms = 150;  ///< drawn from [this, twice this]; at least ten times the disk's slow sync
  std::uint32_t heartbeat_ms = 15;
  std::uint32_t install_timeout_ms = 30'000;  ///< after which a snapshot is offered again
  std::uint32_t in_flight_entries = 4096;     ///< that a follower is sent ahead of its replies
  bool pre_vote = true;                       ///< a node that was cut off does not unseat the leader
  RaftRules rules{};
};

/// An engine that awaits start(). An Error if the build has no libraft, or the library at hand is not the one that the
/// header described.
[[nodiscard]] Result<std::unique_ptr<Engine>> make_raft_engine(const RaftOptions& options);

}  // namespace lockstep::consensus
