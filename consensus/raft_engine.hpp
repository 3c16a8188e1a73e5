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
  /// 4. Split AppendRequests before each membership entry, because libraft assumes that it is the first in its request.
  bool membership_first = true;
  /// 5. Reject stale pre-votes with the current term. Otherwise two nodes may never converge on a term.
  bool reply_to_stale_pre_votes = true;
  /// 6. Allow a membership change only after an entry of the current term and the previous change are applied, and the
  /// last promoted node has stored its promotion. Otherwise quorums may not overlap.
  bool settled_changes_only = true;
  /// 7. A sole voter starts a new term on restart. Learners may hold entries of the old term that it lost.
  bool sole_voter_new_term = true;
  /// 8. Snapshot only locally durable entries. Otherwise a crash leaves a gap in the log, and libraft ignores the
  /// snapshot when voting and appending.
  bool snapshot_within_durable = true;
  /// 9. Trim an AppendRequest that starts before the snapshot. Rejecting it would make the leader resend everything.
  bool anchor_at_snapshot = true;
  /// 10. Ignore late rejections of entries a follower has since acknowledged. They stall it until the next election.
  bool drop_stale_rejections = true;
  /// 11. Let non-voters vote. The candidate's log may contain a promotion that they have not received yet.
  bool vote_before_promotion = true;
  /// 12. A follower that rejects a heartbeat because its log is too short first acknowledges its committed entries.
  /// Otherwise a leader that is offering it a snapshot would not notice its progress.
  bool ack_before_rejection = true;
  /// 13. If a follower that was offered a snapshot rejects a later index and still lacks the snapshot, treat the offer
  /// as failed. libraft would wait for the offer to time out.
  bool rejections_of_newer_snapshots = true;
  /// 14. Step down if a follower keeps rejecting entries it acknowledged. The follower has lost them, and libraft never
  /// resends matched entries within a term.
  bool step_down_on_lost_entries = true;
  /// 15. Defer ElectNow until the log is durable. libraft ignores an early one, which blocks requests for an election
  /// timeout.
  bool campaign_once_durable = true;
  /// 16. On receiving a membership entry, mark the previous one committed. Otherwise libraft reverts both if the later
  /// one is truncated.
  bool settle_earlier_change = true;
  /// 17. Run a pre-vote before every term increment. libraft runs only one, so a partitioned candidate disrupts the
  /// leader when it rejoins.
  bool pre_vote_each_term = true;
};

struct RaftOptions {
  NodeId id = 0;
  std::string address;
  std::uint32_t seed = 1;                   ///< Election jitter seed. Must differ per node.
  std::uint32_t election_timeout_ms = 150;  ///< Randomised up to 2x. Use at least 10x a slow fsync.
  std::uint32_t heartbeat_ms = 15;
  std::uint32_t install_timeout_ms = 30'000;  ///< Retry interval for snapshot offers.
  std::uint32_t in_flight_entries = 4096;     ///< Maximum unacknowledged entries per follower.
  bool pre_vote = true;                       ///< Stops rejoining nodes from disrupting the leader.
  RaftRules rules{};
};

/// Creates an engine. Call start() next. Fails if built without libraft or if the loaded library does not match its
/// header.
[[nodiscard]] Result<std::unique_ptr<Engine>> make_raft_engine(const RaftOptions& options);

}  // namespace lockstep::consensus
