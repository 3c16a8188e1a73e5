// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Raft engine built on the I/O-free raft_step() API of libraft 0.22 (cowsql/raft). Not thread-safe.
///
/// The build rejects Debian 12's libraft 0.15, which commits old-term entries by counting replicas and acknowledges
/// unmatched entries. Version 0.22.1 can lose writes or stall without the workarounds in RaftRules.

#include <memory>

#include "consensus/engine.hpp"

namespace lockstep::consensus {

/// Workarounds for libraft, always enabled in production. raft_rules_test.cpp disables each one to reproduce the
/// failure it prevents.
struct RaftRules {
  /// 1. A completed write does not mark entries durable if a later append or snapshot has replaced them.
  bool clamp_in_flight = true;
  /// 2. Keep the commit index monotonic. libraft lowers it on a delayed AppendRequest.
  bool monotonic_commit = true;
  /// 3. Deliver vote replies only to candidates. In other roles libraft reads an inactive union member.
  bool votes_for_candidates_only = true;
  /// 4. Split an AppendRequest so that each membership entry comes first in its part, as libraft assumes.
  bool membership_first = true;
  /// 5. Reply to an old-term pre-vote with a rejection that carries our term. Otherwise elections can stall forever.
  bool reply_to_stale_pre_votes = true;
  /// 6. Allow a membership change only after an entry of the current term and the previous change are applied, and the
  /// last promoted node has stored its promotion. Otherwise quorums may not overlap.
  bool settled_changes_only = true;
  /// 7. A sole voter starts a new term on restart, because learners may hold entries that the voter lost in a crash.
  bool sole_voter_new_term = true;
  /// 8. Snapshot only locally durable entries. Otherwise a crash leaves a gap in the log, and libraft ignores the
  /// snapshot when voting and appending.
  bool snapshot_within_durable = true;
  /// 9. Skip received entries that the local snapshot covers. Rejecting them would make the leader resend everything.
  bool anchor_at_snapshot = true;
  /// 10. Ignore a delayed rejection of entries that the follower has since acknowledged. It would stall replication.
  bool drop_stale_rejections = true;
  /// 11. Let a learner or spare vote, because an entry that it has not received yet may already have made it a voter.
  bool vote_before_promotion = true;
  /// 12. Before a follower rejects a heartbeat because its log is too short, it acknowledges its committed entries.
  /// Otherwise a leader that is offering a snapshot would not learn how far the follower's log has advanced.
  bool ack_before_rejection = true;
  /// 13. Resend a snapshot as soon as an append rejection shows that the follower never received it. Otherwise, if the
  /// leader has taken a newer snapshot meanwhile, libraft waits for the lost InstallRequest to time out.
  bool rejections_of_newer_snapshots = true;
  /// 14. Step down if a follower keeps rejecting entries it acknowledged. The follower has lost them, and libraft never
  /// resends matched entries within a term.
  bool step_down_on_lost_entries = true;
  /// 15. The target of a leadership transfer delays ElectNow (Raft's TimeoutNow) until its log is durable. libraft
  /// would ignore the message, and client requests would block for an election timeout.
  bool campaign_once_durable = true;
  /// 16. On receiving a membership entry, mark the previous one committed, as leaders make one change at a time.
  /// Otherwise libraft reverts both if the later one is truncated.
  bool settle_earlier_change = true;
  /// 17. Run a pre-vote before every term increment. libraft skips it when retrying an election, so a partitioned
  /// candidate keeps raising its term and disrupts the leader when it rejoins.
  bool pre_vote_each_term = true;
};

struct RaftOptions {
  NodeId id = 0;
  std::string address;
  std::uint32_t seed = 1;                   ///< Election jitter seed. Must differ per node.
  std::uint32_t election_timeout_ms = 150;  ///< Jitter adds up to 100%. Use at least 10 times a slow fsync's latency.
  std::uint32_t heartbeat_ms = 15;
  std::uint32_t install_timeout_ms = 30'000;  ///< Time before the leader resends an unanswered InstallRequest.
  std::uint32_t in_flight_entries = 4096;     ///< Maximum unacknowledged entries per follower.
  bool pre_vote = true;                       ///< Stops rejoining nodes from disrupting the leader.
  RaftRules rules{};
};

/// Creates an engine. Call start() next. Fails if built without libraft or if the loaded library does not match its
/// header.
[[nodiscard]] Result<std::unique_ptr<Engine>> make_raft_engine(const RaftOptions& options);

}  // namespace lockstep::consensus
