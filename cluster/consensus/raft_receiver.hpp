// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Validates the Raft messages of peers, applies the workarounds in RaftRules, and passes the messages to libraft.
/// libraft itself either asserts on invalid input or does not check it. Not thread-safe.

#include <map>

#include "cluster/consensus/early_election.hpp"
#include "cluster/consensus/raft_adapter.hpp"

namespace lockstep::consensus {

class RaftReceiver {
 public:
  /// The arguments must outlive this object.
  RaftReceiver(const RaftOptions& options, RaftAdapter& raft, EarlyElection& early_election)
      : options_(options), raft_(raft), early_election_(early_election) {}

  /// Handles one message. An invalid message changes nothing and returns ErrorCode::corrupt.
  Result<void> receive(Message& message, Update& update);
  /// Call when more entries are durable. Starts the election of a leadership transfer that was waiting for them.
  Result<void> start_deferred_election(Update& update);
  /// Call when this node becomes leader. The rejections of an earlier term must not count as signs of lost entries.
  void forget_rejections() { rejects_since_ms_.clear(); }

  /// See Status::resumed_after_index.
  [[nodiscard]] Index resumed_after_index() const { return resumed_after_index_; }
  void note_resumed(Index last_index) { resumed_after_index_ = last_index; }

 private:
  /// The votes that this node has been granted in one phase of one election.
  struct Ballot {
    Term term = 0;
    bool is_pre_vote = false;
    std::map<NodeId, VoteReply> granted = {};
  };
  /// A request to campaign (leadership transfer) that waits until the local log is durable.
  struct DeferredElection {
    NodeId leader = 0;
    ElectNow request;
    std::uint64_t until_ms = 0;
  };

  Result<void> on(NodeId peer, const VoteRequest& request, Update& update);
  Result<void> on(NodeId peer, const VoteReply& reply, Update& update);
  Result<void> on(NodeId peer, AppendRequest& request, Update& update);
  Result<void> on(NodeId peer, const AppendReply& reply, Update& update);
  Result<void> on(NodeId peer, InstallRequest& request, Update& update);
  Result<void> on(NodeId peer, const ElectNow& request, Update& update);
  Result<void> count_vote(NodeId peer, const VoteReply& reply, Update& update);
  Result<void> deliver_vote(NodeId peer, const VoteReply& reply, Update& update);
  Result<void> deliver_entries(NodeId peer, const AppendRequest& request, Index previous_index, Term previous_term,
                               std::span<const Entry> entries, Update& update);
  Result<void> deliver_reply(NodeId peer, const AppendReply& reply, Update& update);
  [[nodiscard]] bool has_lost_entries(NodeId peer, const AppendReply& reply, Index matched);
  void anchor_at_snapshot(AppendRequest& request) const;
  void ack_committed_prefix(NodeId peer, const AppendRequest& request, Update& update);
  [[nodiscard]] Result<void> settle_earlier_change(Index previous_index, Term previous_term, Update& update);
  [[nodiscard]] bool has_active_leader() const;
  [[nodiscard]] bool is_behind(Index last_index, Term last_term) const;
  Result<void> vote_before_promotion(NodeId peer, const VoteRequest& request, Update& update);

  const RaftOptions& options_;
  RaftAdapter& raft_;
  EarlyElection& early_election_;
  std::uint64_t leader_contact_ms_ = 0;  ///< Time of the last message from a leader.
  Ballot ballot_;
  Index resumed_after_index_ = 0;
  std::optional<DeferredElection> deferred_election_;
  std::map<NodeId, std::uint64_t> rejects_since_ms_;  ///< When each peer began rejecting entries it had acknowledged.
};

}  // namespace lockstep::consensus
