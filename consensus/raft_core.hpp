// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Implements Engine with libraft and the workarounds in RaftRules. libraft tracks only the terms of log entries, so
/// this class stores the entries, snapshot metadata, in-flight appends and memberships. Not thread-safe.

#include <map>

#include "consensus/appends_in_flight.hpp"
#include "consensus/descriptor_log.hpp"
#include "consensus/raft_engine.hpp"
#include "consensus/raft_library.hpp"

namespace lockstep::consensus {

class RaftCore final : public Engine {
 public:
  explicit RaftCore(const RaftOptions& options);
  RaftCore(const RaftCore&) = delete;
  RaftCore& operator=(const RaftCore&) = delete;
  ~RaftCore() override;

  Result<void> start(std::uint64_t now_ms, StoredState state, Update& update) override;
  Result<void> receive(std::uint64_t now_ms, Message message, Update& update) override;
  Result<void> persisted(std::uint64_t now_ms, Ticket ticket, Update& update) override;
  Result<void> installed(std::uint64_t now_ms, Update& update) override;
  Result<void> timeout(std::uint64_t now_ms, Update& update) override;
  Result<Index> submit(std::uint64_t now_ms, std::span<const Descriptor> batches, Update& update) override;
  Result<Index> change_membership(std::uint64_t now_ms, const Membership& membership, Update& update) override;
  Result<void> applied(std::uint64_t now_ms, Index index, Update& update) override;
  [[nodiscard]] Result<SnapshotMark> mark(Index index) const override;
  Result<void> snapshot_taken(std::uint64_t now_ms, Snapshot snapshot, Index trailing, Update& update) override;
  Result<void> transfer(std::uint64_t now_ms, NodeId to, Update& update) override;
  Result<void> catch_up(std::uint64_t now_ms, NodeId member, Update& update) override;
  void hint(std::uint64_t now_ms, Update& update) override;
  void may_lead(bool allowed) override;
  void start_recovery() override;
  void limit_recovery_target(Term term, Index last_index) override;

  [[nodiscard]] const Status& status() const override { return status_; }
  [[nodiscard]] const Membership& membership() const override { return membership_; }
  [[nodiscard]] std::optional<PeerProgress> progress(NodeId member) const override;

 private:
  struct CommittedMembership {
    Index index;
    Membership membership;
  };

  // Defined in raft_core.cpp.
  [[nodiscard]] Result<void> check_stored(const StoredState& state) const;
  Result<void> start_from(const StoredState& state, Update& update);
  Result<void> check_change(const Membership& next) const;
  Result<Index> append(std::span<const Entry> entries, const char* what, Update& update);
  Result<void> begin_call(std::uint64_t now_ms);
  [[nodiscard]] bool leads() const { return state_of(raft_) == RAFT_LEADER; }
  [[nodiscard]] bool may_campaign() const { return may_lead_ && recovery_target_index_ == 0; }
  [[nodiscard]] bool is_sole_voter(const Membership& membership) const;

  // Defined in raft_receive.cpp.
  Result<void> on(NodeId peer, const VoteRequest& request, Update& update);
  Result<void> on(NodeId peer, const VoteReply& reply, Update& update);
  Result<void> on(NodeId peer, AppendRequest& request, Update& update);
  Result<void> on(NodeId peer, const AppendReply& reply, Update& update);
  Result<void> on(NodeId peer, InstallRequest& request, Update& update);
  Result<void> on(NodeId peer, const ElectNow& request, Update& update);
  Result<void> deliver(NodeId peer, raft_message& message, Update& update);
  Result<void> deliver_entries(NodeId peer, const AppendRequest& request, Index previous_index, Term previous_term,
                               std::span<const Entry> entries, Update& update);
  Result<void> deliver_reply(NodeId peer, const AppendReply& reply, Update& update);
  [[nodiscard]] bool has_lost_entries(NodeId peer, const AppendReply& reply, Index matched);
  void anchor_at_snapshot(AppendRequest& request) const;
  void ack_committed_prefix(NodeId peer, const AppendRequest& request, Update& update);
  [[nodiscard]] Result<void> settle_earlier_change(Index previous_index, Term previous_term, Update& update);
  [[nodiscard]] Result<void> note_change(Index index, Update& update);
  [[nodiscard]] bool has_active_leader() const;
  [[nodiscard]] bool is_behind(Index last_index, Term last_term);
  Result<void> vote_before_promotion(NodeId peer, const VoteRequest& request, Update& update);

  // Defined in raft_update.cpp.
  /// Passes `event` to libraft and adds its output to `update`. Returns 0 or a libraft error code.
  [[nodiscard]] int try_step(raft_event& event, Update& update);
  /// Like try_step(), but an error is fatal to the engine.
  Result<void> step(raft_event& event, const char* what, Update& update);
  [[nodiscard]] std::unexpected<Error> rejection(int raft_error, const char* what) const;
  std::unexpected<Error> end(int raft_error, const char* what);
  void take_vote(Update& update);
  void take_entries(const raft_update& made, Update& update);
  void take_install(const raft_update& made, Update& update);
  void take_message(const raft_message& message, Update& update);
  void take_commit();
  /// Runs at the end of an Engine call. Appends a no-op entry if this node was just elected, and refreshes the status.
  Result<void> finish(Update& update);
  void refresh();
  /// Sends `peer` a heartbeat with the commit index. Uses the peer's match index as previous_index, so that the peer's
  /// log consistency check passes.
  void hint_to(NodeId peer, Update& update);
  [[nodiscard]] Term term_of(Index index) const;

  RaftOptions options_;
  ::raft raft_{};
  std::optional<Error> fatal_error_;  ///< The error that stopped the engine. All later calls return it.
  std::uint64_t now_ms_ = 0;
  bool may_lead_ = true;
  HardVote vote_;
  Index recovery_target_index_ = 0;
  Term recovery_target_term_ = 0;
  Term barrier_term_ = 0;  ///< Last term in which this node became leader.
  Term settled_term_ = 0;  ///< Last term in which this node, as leader, applied an entry of that term.
  NodeId promoted_ = 0;    ///< Node made a voter by the log entry at promoted_index_, or 0.
  Index promoted_index_ = 0;
  Index commit_index_ = 0;
  Index applied_index_ = 0;
  std::uint64_t leader_contact_ms_ = 0;  ///< Time of the last message from a leader.
  struct DeferredElection {
    NodeId leader = 0;
    ElectNow request;
    std::uint64_t until_ms = 0;
  };
  /// A request to campaign (leadership transfer) that waits until the local log is durable.
  std::optional<DeferredElection> deferred_election_;

  DescriptorLog log_;
  AppendsInFlight in_flight_;
  std::optional<Snapshot> snapshot_;
  std::optional<Snapshot> installing_;
  std::map<NodeId, Index> offered_to_;                ///< Last snapshot index offered to each peer.
  std::map<NodeId, std::uint64_t> rejects_since_ms_;  ///< When each peer began rejecting entries it had acknowledged.
  Snapshot offered_;                                  ///< Snapshot offered by the leader; not yet accepted by libraft.
  std::vector<CommittedMembership> memberships_;      ///< Applied memberships since the snapshot.
  const raft_server* known_servers_ = nullptr;        ///< libraft's member array when membership_ was last copied.
  Index known_change_ = 0;
  Membership membership_;
  Status status_;
};

}  // namespace lockstep::consensus
