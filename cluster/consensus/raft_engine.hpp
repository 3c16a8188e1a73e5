// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Raft engine built on the I/O-free raft_step() API of libraft 0.22 (cowsql/raft). Not thread-safe.
///
/// The build rejects Debian 12's libraft 0.15, which violates Raft's safety rules: it commits old-term entries by
/// counting replicas, and it acknowledges entries that may not match the leader's. Version 0.22.1 can lose writes or
/// stall without the workarounds in RaftRules.

#include <memory>

#include "cluster/consensus/engine.hpp"

namespace lockstep::consensus {

/// Workarounds for libraft, always enabled in production. raft_rules_test.cpp disables each one to reproduce the
/// failure it prevents.
struct RaftRules {
  /// 1. When a disk write completes, do not count its entries as durable if a later append or snapshot has replaced
  /// them. Otherwise a follower would acknowledge entries that it has not stored yet.
  bool clamp_in_flight = true;
  /// 2. Keep the commit index monotonic. libraft lowers it on a delayed AppendRequest.
  bool monotonic_commit = true;
  /// 3. Deliver vote replies only to candidates. In other roles libraft reads an inactive union member.
  bool votes_for_candidates_only = true;
  /// 4. Split an AppendRequest before each membership entry, because libraft assumes that such an entry is the first in
  ///    its request.
  bool membership_first = true;
  /// 5. Reply to an old-term pre-vote with a rejection that carries our term. Otherwise elections can stall forever.
  bool reply_to_stale_pre_votes = true;
  /// 6. Allow a membership change only after the leader has applied both an entry of its own term and the previous
  ///    change. The last node promoted to voter must also have stored that promotion. Otherwise the old and new quorums
  ///    may not overlap.
  bool settled_changes_only = true;
  /// 7. A sole voter starts a new term on restart, because learners may hold entries that the voter lost in a crash.
  bool sole_voter_new_term = true;
  /// 8. A snapshot may cover only entries that are durable on this node. Otherwise, after a crash, the log could end
  /// before the snapshot, and libraft would ignore the snapshot when it votes and appends.
  bool snapshot_within_durable = true;
  /// 9. Skip received entries that the local snapshot covers. Rejecting them would make the leader resend everything.
  bool anchor_at_snapshot = true;
  /// 10. Ignore a delayed rejection of entries that the follower has since acknowledged. Passing it to libraft would
  /// stall replication.
  bool drop_stale_rejections = true;
  /// 11. Let a non-voter answer vote requests, because an entry that it has not received yet may already have made it a
  /// voter.
  bool vote_before_promotion = true;
  /// 12. Before a follower rejects a heartbeat because its log is too short, it acknowledges its committed entries.
  /// Otherwise a leader that is offering a snapshot would not learn how far the follower's log has advanced.
  bool ack_before_rejection = true;
  /// 13. Resend a snapshot as soon as an append rejection shows that the follower never received it. Otherwise, if the
  /// leader has taken a newer snapshot meanwhile, libraft waits for the lost InstallRequest to time out.
  bool rejections_of_newer_snapshots = true;
  /// 14. Step down if a follower keeps rejecting entries it acknowledged. The follower has lost them, and libraft
  /// resends acknowledged entries only in a new term.
  bool step_down_on_lost_entries = true;
  /// 15. The target of a leadership transfer delays ElectNow (Raft's TimeoutNow) until its log is durable. Otherwise
  /// libraft would ignore the message, and client requests would block for an election timeout.
  bool campaign_once_durable = true;
  /// 16. When a membership entry arrives, tell libraft that the previous membership entry is committed. Otherwise,
  /// truncating the new entry makes libraft revert both changes. The previous entry must be committed, because a leader
  /// makes one change at a time.
  bool settle_earlier_change = true;
  /// 17. Run a pre-vote before every term increment. libraft skips it when retrying an election, so a partitioned
  /// candidate keeps raising its term and disrupts the leader when it rejoins.
  bool pre_vote_each_term = true;
  /// 18. Count the vote of a node that lost unsynced entries only if all voters agree. Otherwise it could elect a
  /// leader that lacks an entry which the node had acknowledged.
  bool unanimity_after_loss = true;
  /// 19. A follower with entries that it has not stored votes once its leader has been silent for an election timeout.
  /// libraft would follow that leader until they are stored, and storing them may need a new leader's commit index.
  bool vote_while_storing = true;
};

struct RaftOptions {
  NodeId id = 0;
  std::string address;
  std::uint32_t seed = 1;  ///< Election jitter seed. Must differ per node.
  /// Minimum election timeout. Random jitter can double it. Set it to at least 10 times the latency of a slow fsync.
  std::uint32_t election_timeout_ms = 150;
  std::uint32_t heartbeat_ms = 15;
  std::uint32_t install_timeout_ms = 30'000;  ///< Time before the leader resends an unanswered InstallRequest.
  /// Maximum unacknowledged entries per follower. With 0, append requests have no entries, and the driver must send
  /// those itself; see Engine::entry().
  std::uint32_t in_flight_entries = 4096;
  /// Enables Raft's pre-vote, so that a rejoining node cannot depose the leader.
  bool pre_vote = true;
  RaftRules rules{};
};

/// Creates an engine. Call start() next. Fails if the loaded libraft does not match its header.
[[nodiscard]] Result<std::unique_ptr<Engine>> make_raft_engine(const RaftOptions& options);

}  // namespace lockstep::consensus
