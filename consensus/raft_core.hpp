// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Implements Engine with libraft and the workarounds in RaftRules. RaftCore validates the calls of the local node,
/// tracks the applied entries and computes the Status. RaftReceiver handles the messages of peers. Both drive libraft
/// through one RaftAdapter. Not thread-safe.

#include "consensus/raft_adapter.hpp"
#include "consensus/raft_receiver.hpp"

namespace lockstep::consensus {

class RaftCore final : public Engine {
 public:
  explicit RaftCore(const RaftOptions& options) : options_(options), raft_(options_), receiver_(options_, raft_) {}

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
  void may_lead(bool allowed) override { raft_.may_lead(allowed); }
  void start_recovery() override;
  void limit_recovery_target(Term term, Index last_index) override;

  [[nodiscard]] const Status& status() const override { return status_; }
  [[nodiscard]] const Membership& membership() const override { return raft_.membership(); }
  [[nodiscard]] const Entry* entry(Index index) const override {
    return raft_.log().holds(index) ? &raft_.log().at(index) : nullptr;
  }
  [[nodiscard]] std::optional<PeerProgress> progress(NodeId member) const override { return raft_.progress(member); }

 private:
  struct CommittedMembership {
    Index index;
    Membership membership;
  };

  [[nodiscard]] Result<void> check_stored(const StoredState& state) const;
  [[nodiscard]] Result<void> check_change(const Membership& next) const;
  [[nodiscard]] bool is_sole_voter(const Membership& membership) const;
  void restore_applied(const SnapshotMark& mark);
  /// Runs at the end of an Engine call. Appends a no-op entry if this node was just elected, and refreshes the status.
  Result<void> finish(Update& update);
  void refresh();

  RaftOptions options_;
  RaftAdapter raft_;
  RaftReceiver receiver_;
  Term barrier_term_ = 0;  ///< Last term in which this node became leader.
  Term settled_term_ = 0;  ///< Last term in which this node, as leader, applied an entry of that term.
  /// The node that the log entry at promoted_index_ made a voter, or 0. The next membership change must wait until that
  /// node has stored the entry, unless the change removes the node.
  NodeId promoted_ = 0;
  Index promoted_index_ = 0;
  Index applied_index_ = 0;
  std::vector<CommittedMembership> memberships_;  ///< The snapshot's membership and all that were applied after it.
  Status status_;
};

}  // namespace lockstep::consensus
