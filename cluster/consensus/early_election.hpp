// SPDX-License-Identifier: Apache-2.0
#pragma once

/// EarlyElection replaces a leader that is known to be gone, without waiting for the election timeout.
///
/// All followers learn of the loss at about the same time, so two rules avoid a split vote:
/// * The voters start their pre-votes one interval apart, in the order of their IDs.
/// * A voter gives up once it grants a pre-vote. Of two candidates with equal logs, only the higher ID grants one.
///
/// Two followers then never split their votes. More followers can, if a message takes longer than the interval.
///
/// Until it gives up, a voter repeats its pre-vote, because a peer may not know of the loss yet. A pre-vote changes no
/// term, so a wrong suspicion cannot depose a leader that a quorum follows. If nobody wins, the usual timeout applies.
///
/// Not thread-safe.

#include "cluster/consensus/raft_adapter.hpp"

namespace lockstep::consensus {

class EarlyElection {
 public:
  /// `options` and `raft` must outlive this object.
  EarlyElection(const RaftOptions& options, RaftAdapter& raft) : options_(options), raft_(raft) {}

  /// Makes this node forget its leader, and schedules its first pre-vote. This node must be a follower.
  void begin();
  /// Call when this node has granted a vote or a pre-vote.
  void give_up();
  /// Ends libraft's election timeout if a pre-vote is due. Call before libraft handles a timeout.
  void poll();

  /// Returns true if this node must ignore `request`, because its own pre-vote has priority.
  [[nodiscard]] bool outranks(NodeId candidate, const VoteRequest& request) const;
  /// Returns true if this node must ignore the replies to its latest pre-vote.
  [[nodiscard]] bool has_given_up() const { return has_given_up_; }
  [[nodiscard]] std::uint64_t deadline_ms() const { return due_ms_; }

 private:
  static constexpr std::uint64_t never = UINT64_MAX;

  [[nodiscard]] bool is_running() const;

  const RaftOptions& options_;
  RaftAdapter& raft_;
  Term term_ = 0;  ///< Of the leader that is gone.
  std::uint64_t due_ms_ = never;
  std::uint64_t end_ms_ = 0;
  bool has_given_up_ = false;
};

}  // namespace lockstep::consensus
