// SPDX-License-Identifier: Apache-2.0
#pragma once

/// RaftCore: libraft behind the seam, and the rules (RaftRules) that make it safe there. libraft remembers of the log
/// only which terms it has; this keeps the descriptors, the snapshot, the appends in flight and the memberships, fills
/// messages from them, and filters what libraft would answer wrongly. In raft_core.cpp what a driver asks for, in
/// raft_receive.cpp what peers send, in raft_update.cpp what libraft wants done. One thread.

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
  void limit_recovery_target(Term term, Index last_index) override;

  [[nodiscard]] const Status& status() const override { return status_; }
  [[nodiscard]] const Membership& membership() const override { return membership_; }
  [[nodiscard]] std::optional<PeerProgress> progress(NodeId member) const override;

 private:
  struct CommittedMembership {
    Index index;
    Membership membership;
  };

  // raft_core.cpp
  [[nodiscard]] Result<void> check_stored(const StoredState& state) const;
  Result<void> start_from(const StoredState& state, Update& update);
  Result<void> check_change(const Membership& next) const;
  Result<Index> append(std::span<const Entry> entries, const char* what, Update& update);
  Result<void> begin_call(std::uint64_t now_ms);
  [[nodiscard]] bool leads() const { return raft_.state == RAFT_LEADER; }
  [[nodiscard]] bool may_stand() const { return may_lead_ && recovery_target_index_ == 0; }
  [[nodiscard]] bool is_sole_voter(const Membership& membership) const;

  // raft_receive.cpp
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
  void say_committed(NodeId peer, const AppendRequest& request, Update& update);
  [[nodiscard]] Result<void> settle_earlier_change(Index previous_index, Term previous_term, Update& update);
  [[nodiscard]] Result<void> note_change(Index index, Update& update);
  [[nodiscard]] bool hears_leader() const;
  [[nodiscard]] bool is_behind(Index last_index, Term last_term);
  Result<void> vote_before_promotion(NodeId peer, const VoteRequest& request, Update& update);

  // raft_update.cpp
  /// One event, and what comes of it: 0, or libraft's refusal.
  [[nodiscard]] int try_step(raft_event& event, Update& update);
  /// The same where a refusal ends the engine.
  Result<void> step(raft_event& event, const char* what, Update& update);
  [[nodiscard]] std::unexpected<Error> rejection(int raft_error, const char* what) const;
  std::unexpected<Error> end(int raft_error, const char* what);
  void take_vote(Update& update);
  void take_entries(const raft_update& made, Update& update);
  void take_install(const raft_update& made, Update& update);
  void take_message(const raft_message& message, Update& update);
  void take_commit();
  /// At the end of each call: a new leader's barrier, and the status.
  Result<void> finish(Update& update);
  void refresh();
  /// Tells a peer the commit index, as far as it is known to have the log.
  void hint_to(NodeId peer, Update& update);
  [[nodiscard]] Term term_of(Index index) const;

  RaftOptions options_;
  ::raft raft_{};
  std::optional<Error> ended_;  ///< what all calls answer from then on
  std::uint64_t now_ms_ = 0;
  bool may_lead_ = true;
  HardVote vote_;
  Index recovery_target_index_ = 0;
  Term recovery_target_term_ = 0;
  Term barrier_term_ = 0;  ///< the last one that this node began as leader
  Term settled_term_ = 0;  ///< the last one in which it applied an entry of its own term
  NodeId promoted_ = 0;    ///< by the change at promoted_index_
  Index promoted_index_ = 0;
  Index commit_index_ = 0;
  Index applied_index_ = 0;
  std::uint64_t heard_ms_ = 0;  ///< when a leader last said something
  struct AskedToStand {
    NodeId leader = 0;
    ElectNow request;
    std::uint64_t until_ms = 0;
  };
  std::optional<AskedToStand> asked_to_stand_;  ///< before this node's disk had all the leader's log

  DescriptorLog log_;
  AppendsInFlight in_flight_;
  std::optional<Snapshot> snapshot_;
  std::optional<Snapshot> installing_;
  std::map<NodeId, Index> offered_to_;                ///< the last snapshot that each peer was offered
  std::map<NodeId, std::uint64_t> rejects_since_ms_;  ///< who refuses what it had acknowledged to this leader
  Snapshot offered_;                                  ///< what libraft is looking at
  std::vector<CommittedMembership> memberships_;      ///< applied, from the snapshot's on
  const raft_server* known_servers_ = nullptr;        ///< what membership_ was read from
  Index known_change_ = 0;
  Membership membership_;
  Status status_;
};

}  // namespace lockstep::consensus
