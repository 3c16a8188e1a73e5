// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "cluster/consensus/early_election.hpp"
#include "cluster/consensus/raft_adapter.hpp"
#include "cluster/consensus/raft_receiver.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::consensus {

/// Implements Engine with libraft and the workarounds in RaftRules. RaftCore validates the calls of the local node,
/// tracks the applied entries and computes the Status. RaftReceiver handles the messages of peers. Both drive libraft
/// through one RaftAdapter. Not thread-safe.
class RaftCore final : public Engine {
 public:
  explicit RaftCore(const RaftOptions& options) : options_(options) {}

  Result<void> start(std::uint64_t now_ms, StoredState state, Update& update) override;
  Result<void> receive(std::uint64_t now_ms, Message message, Update& update) override;
  Result<void> persisted(std::uint64_t now_ms, Ticket ticket, Update& update) override;
  Result<void> installed(std::uint64_t now_ms, Update& update) override;
  Result<void> timeout(std::uint64_t now_ms, Update& update) override;
  Result<Index> submit(std::uint64_t now_ms, std::span<const Descriptor> batches, Update& update) override;
  Result<void> submit_committed(std::uint64_t now_ms, Index count, const Descriptor& last, Update& update) override;
  Result<Index> change_membership(std::uint64_t now_ms, const Membership& membership, Update& update) override;
  Result<void> applied(std::uint64_t now_ms, Index index, Update& update) override;
  [[nodiscard]] Result<SnapshotMark> mark(Index index) const override;
  Result<void> snapshot_taken(std::uint64_t now_ms, Snapshot snapshot, Index trailing, Update& update) override;
  Result<void> transfer(std::uint64_t now_ms, NodeId to, Update& update) override;
  Result<void> catch_up(std::uint64_t now_ms, NodeId member, Update& update) override;
  void hint(std::uint64_t now_ms, Update& update) override;
  void leader_gone(std::uint64_t now_ms, NodeId peer) override;
  void may_lead(bool allowed) override { raft_.may_lead(allowed); }
  void start_recovery() override;
  void limit_recovery_target(Term term, Index last_index) override;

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
  Result<void> begin_term(Update& update);
  void refresh();

  RaftOptions options_;
  RaftAdapter raft_{options_};
  EarlyElection early_election_{options_, raft_};
  RaftReceiver receiver_{options_, raft_, early_election_};
  Term no_op_term_ = 0;    ///< Last term in which this node became leader.
  Term settled_term_ = 0;  ///< Last term in which this node, as leader, applied an entry of that term.
  /// The node that the log entry at promoted_index_ made a voter, or 0. The next membership change must wait until that
  /// node has stored the entry, unless the change removes the node.
  NodeId promoted_ = 0;
  Index promoted_index_ = 0;
  Index applied_index_ = 0;
  std::vector<CommittedMembership> memberships_;  ///< The snapshot's membership and all that were applied after it.
};

Result<std::unique_ptr<Engine>> make_raft_engine(const RaftOptions& options) {
  if (options.id == 0) return fail(ErrorCode::usage, "cannot create the Raft engine: node id must be greater than 0");
  return std::make_unique<RaftCore>(options);
}

bool RaftCore::is_sole_voter(const Membership& membership) const {
  return voter_count(membership) == 1 && is_voter(membership, options_.id);
}

Result<void> RaftCore::check_stored(const StoredState& state) const {
  const auto bad = [](std::string_view what) {
    return fail(ErrorCode::corrupt, fmt::format("cannot load Raft state: {}", what));
  };

  const Index snapshot_index = state.snapshot ? state.snapshot->mark.index : 0;
  if (state.first_index == 0 || state.first_index > snapshot_index + 1)
    return bad("there is a gap between the snapshot and the first log entry");

  if (state.snapshot) {
    const SnapshotMark& mark = state.snapshot->mark;
    if (mark.index == 0 || mark.term == 0 || mark.term > state.vote.term || mark.membership_index == 0 ||
        mark.membership_index > mark.index || !fault_of(mark.membership).empty())
      return bad("invalid snapshot metadata");
    const Index last = state.first_index + state.entries.size() - 1;
    if (options_.rules.snapshot_within_durable && last < snapshot_index) return bad("the log ends before the snapshot");
    if (snapshot_index >= state.first_index && snapshot_index <= last &&
        state.entries[snapshot_index - state.first_index].term != mark.term)
      return bad("the log and the snapshot have different terms at the snapshot index");
  } else if (!state.entries.empty() && state.entries.front().kind != EntryKind::membership) {
    return bad("there is no snapshot and the first log entry is not a membership entry");
  }

  Term term = 1;
  for (const Entry& entry : state.entries) {
    if (entry.term < term || entry.term > state.vote.term) return bad("an entry's term is out of order");
    if (entry.kind == EntryKind::membership && !fault_of(entry.membership).empty())
      return bad(fault_of(entry.membership));
    term = entry.term;
  }
  return {};
}

Result<void> RaftCore::start(std::uint64_t now_ms, StoredState state, Update& update) {
  LOCKSTEP_TRY(raft_.begin_call(now_ms));
  LOCKSTEP_TRY(check_stored(state));

  Membership newest = state.snapshot ? state.snapshot->mark.membership : Membership{};
  for (const Entry& entry : state.entries)
    if (entry.kind == EntryKind::membership) newest = entry.membership;

  if (is_sole_voter(newest)) {
    if (state.lost_unsynced) {
      state.recovery_target_index = 0;
      receiver_.note_resumed(state.first_index + state.entries.size() - 1);
    }
    if (state.recovery_target_index == unknown_recovery_target)
      return fail(ErrorCode::ambiguous,
                  "cannot load Raft state: this node has not finished joining, but its log lists it as the only voter; "
                  "clear its data directory and join again");
    if (state.recovery_target_index != 0)
      return fail(ErrorCode::ambiguous,
                  "cannot load Raft state: acknowledged batches may be missing and there is no other voter to recover "
                  "them from");

    if (options_.rules.sole_voter_new_term) {
      state.vote = {state.vote.term + 1, 0};
      update.vote = state.vote;
    }
  }

  if (state.snapshot) restore_applied(state.snapshot->mark);
  LOCKSTEP_TRY(raft_.start(state, update));
  return finish(update);
}

/// Marks the entries up to a snapshot as applied.
void RaftCore::restore_applied(const SnapshotMark& mark) {
  memberships_ = {{mark.membership_index, mark.membership}};
  applied_index_ = mark.index;
}

Result<void> RaftCore::receive(std::uint64_t now_ms, Message message, Update& update) {
  LOCKSTEP_TRY(raft_.begin_call(now_ms));
  LOCKSTEP_TRY(receiver_.receive(message, update));
  return finish(update);
}

[[gnu::flatten, gnu::no_stack_protector]] Result<void> RaftCore::persisted(std::uint64_t now_ms, Ticket ticket,
                                                                           Update& update) {
  LOCKSTEP_TRY(raft_.begin_call(now_ms));
  LOCKSTEP_TRY(raft_.persisted(ticket, update));
  LOCKSTEP_TRY(receiver_.start_deferred_election(update));
  return finish(update);
}

Result<void> RaftCore::installed(std::uint64_t now_ms, Update& update) {
  LOCKSTEP_TRY(raft_.begin_call(now_ms));
  const Result<void> result = raft_.installed(update);
  restore_applied(raft_.snapshot()->mark);  // The snapshot has replaced the log even if libraft reports an error.
  if (!result) return result;
  return finish(update);
}

Result<void> RaftCore::timeout(std::uint64_t now_ms, Update& update) {
  LOCKSTEP_TRY(raft_.begin_call(now_ms));
  early_election_.poll();

  // Pass the timeout to libraft even if this node may not campaign. Otherwise libraft would keep following its old
  // leader and deny its vote to others. RaftAdapter drops the resulting vote requests. A sole voter that may not
  // campaign gets no timeout, because it would elect itself without sending any request.
  if (raft_.may_campaign() || raft_.leads() || !is_sole_voter(raft_.membership())) LOCKSTEP_TRY(raft_.timeout(update));
  return finish(update);
}

[[gnu::flatten, gnu::no_stack_protector]] Result<Index> RaftCore::submit(std::uint64_t now_ms,
                                                                         std::span<const Descriptor> batches,
                                                                         Update& update) {
  LOCKSTEP_TRY(raft_.begin_call(now_ms));
  LOCKSTEP_ASSERT(!batches.empty(), "submit() requires at least one batch");
  auto first = LOCKSTEP_TRY(raft_.append_batches(batches, update));
  LOCKSTEP_TRY(finish(update));
  return first;
}

Result<void> RaftCore::submit_committed(std::uint64_t now_ms, Index count, const Descriptor& last, Update& update) {
  LOCKSTEP_TRY(raft_.begin_call(now_ms));
  LOCKSTEP_ASSERT(status_.settled && raft_.membership().size() == 1 && status_.commit_index == status_.last_index,
                  "only the sole member may commit batches itself, and only after its whole log");
  LOCKSTEP_ASSERT(count != 0, "submit_committed() requires at least one batch");

  LOCKSTEP_TRY(raft_.append_stored(count, last, update));
  return finish(update);
}

Result<void> RaftCore::check_change(const Membership& next) const {
  constexpr auto reject = [](ErrorCode code, std::string_view why) {
    return fail(code, fmt::format("cannot change membership: {}", why));
  };
  if (!raft_.leads()) return reject(ErrorCode::busy, "this node is not the leader");
  if (const auto fault = fault_of(next); !fault.empty()) return reject(ErrorCode::usage, fault);

  const Member* promoted = nullptr;
  std::size_t differences = 0;
  for (const Member& member : next) {
    const Member* const before = find_member(raft_.membership(), member.id);
    if (before != nullptr && before->role == member.role) continue;  // Addresses do not affect quorums.
    ++differences;
    if (before == nullptr && member.role == MemberRole::voter)
      return reject(ErrorCode::usage, "a new node cannot be a voter; add it as a learner and promote it later");
    if (before != nullptr && before->role != member.role && member.role == MemberRole::voter) promoted = &member;
  }
  for (const Member& member : raft_.membership())
    if (find_member(next, member.id) == nullptr) ++differences;

  if (differences > 1 || next == raft_.membership())
    return reject(ErrorCode::usage, "exactly one member may be added, removed or changed at a time");
  // A sole voter commits its whole log at startup. That is safe only if the voter has appended this entry itself.
  if (voter_count(next) == 1 && !is_voter(next, options_.id))
    return reject(ErrorCode::usage, "only the leader can become the sole voter");
  if (!options_.rules.settled_changes_only) return {};

  if (!status_.settled) return reject(ErrorCode::busy, "this leader has not applied an entry of its own term yet");
  if (raft_.uncommitted_membership_index() != 0)
    return reject(ErrorCode::busy, "the previous membership change is not applied yet");
  const auto waited_for = find_member(next, promoted_) == nullptr ? std::nullopt : raft_.progress(promoted_);
  if (waited_for && waited_for->match_index < promoted_index_)
    return reject(ErrorCode::busy, "the last promoted node has not yet stored the entry that made it a voter");
  if (promoted != nullptr) {
    const auto behind = raft_.progress(promoted->id);
    if (!behind || (behind->match_index < raft_.commit_index() && behind->catch_up != CatchUp::finished))
      return reject(ErrorCode::busy, "the node to be promoted has not caught up");
  }
  return {};
}

Result<Index> RaftCore::change_membership(std::uint64_t now_ms, const Membership& membership, Update& update) {
  LOCKSTEP_TRY(raft_.begin_call(now_ms));
  LOCKSTEP_TRY(check_change(membership));
  NodeId promoted = 0;
  for (const Member& member : membership)
    if (member.role == MemberRole::voter && !is_voter(raft_.membership(), member.id)) promoted = member.id;
  const Entry entry = membership_entry(raft_.term(), membership);
  auto index = LOCKSTEP_TRY(raft_.append({&entry, 1}, "cannot change membership", update));
  promoted_ = promoted;
  promoted_index_ = index;
  LOCKSTEP_TRY(finish(update));
  return index;
}

Result<void> RaftCore::applied(std::uint64_t now_ms, Index index, Update& update) {
  LOCKSTEP_TRY(raft_.begin_call(now_ms));
  LOCKSTEP_ASSERT(index <= raft_.commit_index() && !raft_.is_installing(),
                  "applied entries must be committed, with no snapshot installation pending");
  // The entries that submit_committed() has dropped are batches of a settled leader, which need no action.
  applied_index_ = std::max(applied_index_, std::min(index, raft_.log().first_index() - 1));
  while (applied_index_ < index) {
    const Entry& entry = raft_.log().at(++applied_index_);
    if (raft_.leads() && entry.term == raft_.term()) settled_term_ = entry.term;
    if (entry.kind != EntryKind::membership) continue;
    memberships_.push_back({applied_index_, entry.membership});
    LOCKSTEP_TRY(raft_.commit_membership(applied_index_, update));
  }
  return finish(update);
}

Result<SnapshotMark> RaftCore::mark(Index index) const {
  const auto reject = [&](ErrorCode code, std::string_view why) {
    return fail(code, fmt::format("cannot take a snapshot at entry {}: {} (applied {}, durable {})", index, why,
                                  applied_index_, raft_.durable_index()));
  };
  if (options_.rules.snapshot_within_durable && index > raft_.durable_index())
    return reject(ErrorCode::busy, "the entry is not durable yet");
  SnapshotMark result{index, index <= applied_index_ ? raft_.term_of(index) : 0, 0, {}};
  for (const CommittedMembership& committed : memberships_)
    if (committed.index <= index) {
      result.membership_index = committed.index;
      result.membership = committed.membership;
    }
  if (result.term == 0 || result.membership_index == 0)
    return reject(ErrorCode::usage, "the entry is not applied yet or was compacted");
  return result;
}

Result<void> RaftCore::snapshot_taken(std::uint64_t now_ms, Snapshot snapshot, Index trailing, Update& update) {
  LOCKSTEP_TRY(raft_.begin_call(now_ms));
  const Index index = snapshot.mark.index;
  if (raft_.is_installing() || (raft_.snapshot() && index <= raft_.snapshot()->mark.index)) return finish(update);
  LOCKSTEP_ASSERT(index <= applied_index_, "snapshot index must not exceed the applied index");
  LOCKSTEP_TRY(raft_.compact(std::move(snapshot), trailing, update));
  while (memberships_.size() > 1 && memberships_[1].index <= index) memberships_.erase(memberships_.begin());
  return finish(update);
}

Result<void> RaftCore::transfer(std::uint64_t now_ms, NodeId to, Update& update) {
  LOCKSTEP_TRY(raft_.begin_call(now_ms));
  raft_event event{};
  event.type = RAFT_TRANSFER;
  event.transfer.server_id = to;
  LOCKSTEP_TRY(raft_.try_step(event, "cannot transfer leadership", update));
  return finish(update);
}

Result<void> RaftCore::catch_up(std::uint64_t now_ms, NodeId member, Update& update) {
  LOCKSTEP_TRY(raft_.begin_call(now_ms));
  const Member* const found = find_member(raft_.membership(), member);
  if (!raft_.leads()) return fail(ErrorCode::busy, "cannot start catch-up: this node is not the leader");
  if (found == nullptr || found->role == MemberRole::voter || member == options_.id)
    return fail(ErrorCode::usage, fmt::format("cannot start catch-up: node {} is not a non-voting peer", member));
  if (raft_.state().leader_state.promotee_id != 0)
    return fail(ErrorCode::busy, fmt::format("cannot start catch-up: node {} is already catching up",
                                             raft_.state().leader_state.promotee_id));
  raft_event event{};
  event.type = RAFT_CATCH_UP;
  event.catch_up.server_id = member;
  LOCKSTEP_TRY(raft_.step(event, "cannot start catch-up", update));
  return finish(update);
}

void RaftCore::hint(std::uint64_t now_ms, Update& update) {
  if (!raft_.begin_call(now_ms) || !raft_.leads()) return;
  for (const Member& member : raft_.membership())
    if (member.id != options_.id && member.role != MemberRole::spare) raft_.send_commit_index(member.id, update);
  refresh();
}

void RaftCore::leader_gone(std::uint64_t now_ms, NodeId peer) {
  const bool was_leader = status_.role == Role::follower && status_.leader == peer;
  if (!was_leader || !raft_.begin_call(now_ms)) return;

  early_election_.begin();
  refresh();
}

void RaftCore::start_recovery() {
  raft_.start_recovery();
  refresh();
}

void RaftCore::limit_recovery_target(Term term, Index last_index) {
  if (raft_.limit_recovery_target(term, last_index)) refresh();
}

inline Result<void> RaftCore::finish(Update& update) {
  refresh();
  const bool is_new_leader = status_.role == Role::leader && no_op_term_ != status_.term;
  return is_new_leader ? begin_term(update) : Result<void>{};
}

/// Starts the term with a no-op entry: applying it proves that the leader has applied all acknowledged writes. libraft
/// appends one itself only if there are uncommitted entries.
[[gnu::noinline]] Result<void> RaftCore::begin_term(Update& update) {
  no_op_term_ = raft_.term();
  receiver_.forget_rejections();
  promoted_ = 0;  // Committing the no-op entry also commits any earlier promotion to voter, so stop tracking it.

  const DescriptorLog& log = raft_.log();
  const bool has_entry_of_term = log.holds(log.last_index()) && log.at(log.last_index()).term == no_op_term_;
  if (has_entry_of_term) return {};

  const Entry no_op = no_op_entry(no_op_term_);
  LOCKSTEP_TRY(raft_.append({&no_op, 1}, "cannot append the new leader's no-op entry", update));
  refresh();
  return {};
}

[[gnu::flatten]] void RaftCore::refresh() {
  raft_.refresh();
  status_.role = raft_.role();
  status_.term = raft_.term();
  status_.leader = status_.role == Role::leader ? options_.id : leader_of(raft_.state());
  status_.settled = status_.role == Role::leader && settled_term_ == status_.term;
  status_.transferring_to = raft_transferee(&raft_.state());
  status_.installing = raft_.is_installing();
  status_.recovering = raft_.is_recovering();
  status_.commit_index = raft_.commit_index();
  status_.applied_index = applied_index_;
  status_.durable_index = raft_.durable_index();
  status_.last_index = raft_.last_index();
  status_.last_term = raft_.term_of(status_.last_index);
  status_.resumed_after_index = receiver_.resumed_after_index();
  const auto deadline_ms = std::min<std::uint64_t>(raft_timeout(&raft_.state()), early_election_.deadline_ms());
  status_.deadline_ms = std::max(deadline_ms, raft_.now_ms() + 1);
}

}  // namespace lockstep::consensus
