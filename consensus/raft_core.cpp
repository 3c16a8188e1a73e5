// SPDX-License-Identifier: Apache-2.0
// RaftCore's implementation of the Engine interface, except receive().
#include "consensus/raft_core.hpp"

#include <fmt/format.h>

#include <limits>
#include <new>
#include <utility>

#include "lockstep/detail/assert.hpp"

namespace lockstep::consensus {

Result<std::unique_ptr<Engine>> make_raft_engine(const RaftOptions& options) {
  if (options.id == 0) return fail(ErrorCode::usage, "cannot create the Raft engine: node id must be greater than 0");
  LOCKSTEP_TRY(check_raft_library());
  return std::make_unique<RaftCore>(options);
}

RaftCore::RaftCore(const RaftOptions& options) : options_(options) {
  if (raft_init(&raft_, nullptr, nullptr, options.id, options.address.c_str()) != 0) throw std::bad_alloc();
  raft_.tracer = nullptr;  // The default tracer uses a static buffer and is not thread-safe.
  raft_seed(&raft_, options.seed);
  raft_set_election_timeout(&raft_, options.election_timeout_ms);
  raft_set_heartbeat_timeout(&raft_, options.heartbeat_ms);
  raft_set_install_snapshot_timeout(&raft_, options.install_timeout_ms);
  raft_set_max_inflight_entries(&raft_, options.in_flight_entries);
  raft_set_pre_vote(&raft_, options.pre_vote);
}

RaftCore::~RaftCore() {
  raft_close(&raft_, nullptr);
}

Result<void> RaftCore::begin_call(std::uint64_t now_ms) {
  if (fatal_error_) return std::unexpected(*fatal_error_);
  LOCKSTEP_ASSERT(now_ms >= now_ms_, "now_ms must not decrease");
  now_ms_ = now_ms;
  return {};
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
  LOCKSTEP_TRY(begin_call(now_ms));
  LOCKSTEP_TRY(check_stored(state));
  Membership newest = state.snapshot ? state.snapshot->mark.membership : Membership{};
  for (const Entry& entry : state.entries)
    if (entry.kind == EntryKind::membership) newest = entry.membership;
  if (is_sole_voter(newest)) {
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
  LOCKSTEP_TRY(start_from(state, update));
  return finish(update);
}

Result<void> RaftCore::start_from(const StoredState& state, Update& update) {
  vote_ = state.vote;
  recovery_target_index_ = state.recovery_target_index;
  recovery_target_term_ =
      recovery_target_index_ == unknown_recovery_target ? std::numeric_limits<Term>::max() : state.vote.term;
  if (recovery_target_index_ != 0) raft_set_pre_vote(&raft_, true);
  snapshot_ = state.snapshot;
  log_.reset(state.first_index);
  log_.replace_from(state.first_index, state.entries);
  raft_snapshot_metadata metadata{};
  if (snapshot_) {
    const SnapshotMark& mark = snapshot_->mark;
    metadata = {mark.index, mark.term, to_raft(mark.membership), mark.membership_index};
    memberships_.push_back({mark.membership_index, mark.membership});
    commit_index_ = applied_index_ = mark.index;
  }
  RaftEntries entries(state.entries);
  raft_event event{};
  event.type = RAFT_START;
  event.start.term = state.vote.term;
  event.start.voted_for = state.vote.voted_for;
  event.start.metadata = snapshot_ ? &metadata : nullptr;
  event.start.start_index = state.first_index;
  event.start.entries = entries.data();
  event.start.n_entries = entries.size();
  const auto started = step(event, "cannot load Raft state", update);
  if (!started) entries.release_all();  // On failure, libraft has already freed the entries.
  return started;
}

Result<void> RaftCore::persisted(std::uint64_t now_ms, Ticket ticket, Update& update) {
  LOCKSTEP_TRY(begin_call(now_ms));
  LOCKSTEP_ASSERT(ticket <= in_flight_.newest(), "ticket must belong to an issued append");
  const Index index = in_flight_.finish(ticket);
  if (index != 0 && (!options_.rules.clamp_in_flight || (index > raft_.last_stored && !installing_))) {
    raft_event event{};
    event.type = RAFT_PERSISTED_ENTRIES;
    event.persisted_entries.index = index;
    LOCKSTEP_TRY(step(event, "cannot mark entries as durable", update));
  }
  if (deferred_election_ && raft_.last_stored >= deferred_election_->request.last_index) {
    const DeferredElection asked = *std::exchange(deferred_election_, std::nullopt);
    if (now_ms_ < asked.until_ms) LOCKSTEP_TRY(on(asked.leader, asked.request, update));
  }
  return finish(update);
}

Result<void> RaftCore::installed(std::uint64_t now_ms, Update& update) {
  LOCKSTEP_TRY(begin_call(now_ms));
  LOCKSTEP_ASSERT(installing_.has_value(), "installed() requires a pending snapshot installation");
  snapshot_ = *std::exchange(installing_, std::nullopt);
  const SnapshotMark& mark = snapshot_->mark;
  memberships_ = {{mark.membership_index, mark.membership}};
  applied_index_ = mark.index;
  commit_index_ = std::max(commit_index_, mark.index);
  raft_event event{};
  event.type = RAFT_PERSISTED_SNAPSHOT;
  event.persisted_snapshot.metadata = {mark.index, mark.term, to_raft(mark.membership), mark.membership_index};
  event.persisted_snapshot.last = true;
  LOCKSTEP_TRY(step(event, "cannot complete snapshot installation", update));
  return finish(update);
}

Result<void> RaftCore::timeout(std::uint64_t now_ms, Update& update) {
  LOCKSTEP_TRY(begin_call(now_ms));
  // Pass the timeout to libraft even if this node may not campaign. Otherwise libraft would keep following its old
  // leader and refuse to vote for others. take_message() drops the resulting vote requests. A sole voter that may not
  // campaign gets no timeout, because it would elect itself without sending any request.
  if (may_campaign() || leads() || !is_sole_voter(membership_)) {
    if (options_.rules.pre_vote_each_term && raft_.pre_vote && state_of(raft_) == RAFT_CANDIDATE &&
        now_ms >= raft_timeout(&raft_)) {
      raft_.candidate_state.in_pre_vote = true;
      raft_.candidate_state.disrupt_leader = false;
    }
    raft_event event{};
    event.type = RAFT_TIMEOUT;
    LOCKSTEP_TRY(step(event, "cannot process Raft timeout", update));
  }
  return finish(update);
}

Result<Index> RaftCore::append(std::span<const Entry> entries, const char* what, Update& update) {
  const Index first = raft_last_index(&raft_) + 1;
  RaftEntries submitted(entries);
  raft_event event{};
  event.type = RAFT_SUBMIT;
  event.submit.entries = submitted.data();
  event.submit.n = submitted.size();
  if (const int failed = try_step(event, update); failed != 0) return rejection(failed, what);
  submitted.release_contents();
  return first;
}

Result<Index> RaftCore::submit(std::uint64_t now_ms, std::span<const Descriptor> batches, Update& update) {
  LOCKSTEP_TRY(begin_call(now_ms));
  LOCKSTEP_ASSERT(!batches.empty(), "submit() requires at least one batch");
  std::vector<Entry> entries;
  entries.reserve(batches.size());
  for (const Descriptor& descriptor : batches) entries.push_back(batch_entry(raft_current_term(&raft_), descriptor));
  auto first = LOCKSTEP_TRY(append(entries, "cannot submit batches", update));
  LOCKSTEP_TRY(finish(update));
  return first;
}

Result<void> RaftCore::check_change(const Membership& next) const {
  constexpr auto reject = [](ErrorCode code, std::string_view why) {
    return fail(code, fmt::format("cannot change membership: {}", why));
  };
  if (!leads()) return reject(ErrorCode::busy, "this node is not the leader");
  if (const auto fault = fault_of(next); !fault.empty()) return reject(ErrorCode::usage, fault);
  const Member* promoted = nullptr;
  std::size_t differences = 0;
  for (const Member& member : next) {
    const Member* const before = find_member(membership_, member.id);
    if (before != nullptr && before->role == member.role) continue;  // Addresses do not affect quorums.
    ++differences;
    if (before == nullptr && member.role == MemberRole::voter)
      return reject(ErrorCode::usage, "a new node cannot be a voter; add it as a learner and promote it later");
    if (before != nullptr && before->role != member.role && member.role == MemberRole::voter) promoted = &member;
  }
  for (const Member& member : membership_)
    if (find_member(next, member.id) == nullptr) ++differences;
  if (differences > 1 || next == membership_)
    return reject(ErrorCode::usage, "exactly one member may be added, removed or changed at a time");
  if (voter_count(next) == 1 && voter_count(membership_) > 1)
    return reject(ErrorCode::usage, "a cluster cannot shrink to one voter");
  if (!options_.rules.settled_changes_only) return {};

  if (!status_.settled) return reject(ErrorCode::busy, "this leader has not applied an entry of its own term yet");
  if (raft_.configuration_uncommitted_index != 0)
    return reject(ErrorCode::busy, "the previous membership change is not applied yet");
  const auto waited_for = find_member(next, promoted_) == nullptr ? std::nullopt : progress(promoted_);
  if (waited_for && waited_for->match_index < promoted_index_)
    return reject(ErrorCode::busy, "the last promoted node has not yet stored the entry that made it a voter");
  if (promoted != nullptr) {
    const auto behind = progress(promoted->id);
    if (!behind || (behind->match_index < commit_index_ && behind->catch_up != CatchUp::finished))
      return reject(ErrorCode::busy, "the node to be promoted has not caught up");
  }
  return {};
}

Result<Index> RaftCore::change_membership(std::uint64_t now_ms, const Membership& membership, Update& update) {
  LOCKSTEP_TRY(begin_call(now_ms));
  LOCKSTEP_TRY(check_change(membership));
  NodeId promoted = 0;
  for (const Member& member : membership)
    if (member.role == MemberRole::voter && !is_voter(membership_, member.id)) promoted = member.id;
  const Entry entry = membership_entry(raft_current_term(&raft_), membership);
  auto index = LOCKSTEP_TRY(append({&entry, 1}, "cannot change membership", update));
  promoted_ = promoted;
  promoted_index_ = index;
  LOCKSTEP_TRY(finish(update));
  return index;
}

Result<void> RaftCore::applied(std::uint64_t now_ms, Index index, Update& update) {
  LOCKSTEP_TRY(begin_call(now_ms));
  LOCKSTEP_ASSERT(index <= commit_index_ && !installing_,
                  "applied entries must be committed, with no snapshot installation pending");
  while (applied_index_ < index) {
    const Entry& entry = log_.at(++applied_index_);
    if (leads() && entry.term == raft_current_term(&raft_)) settled_term_ = entry.term;
    if (entry.kind != EntryKind::membership) continue;
    memberships_.push_back({applied_index_, entry.membership});
    LOCKSTEP_TRY(note_change(applied_index_, update));
  }
  return finish(update);
}

/// Notifies libraft that the membership entry at `index` is committed.
Result<void> RaftCore::note_change(Index index, Update& update) {
  raft_event event{};
  event.type = RAFT_CONFIGURATION;
  event.configuration.index = index;
  event.configuration.conf = to_raft(log_.at(index).membership);
  return step(event, "cannot apply membership change", update);
}

Result<SnapshotMark> RaftCore::mark(Index index) const {
  const auto reject = [&](ErrorCode code, std::string_view why) {
    return fail(code, fmt::format("cannot take a snapshot at entry {}: {} (applied {}, durable {})", index, why,
                                  applied_index_, raft_.last_stored));
  };
  if (options_.rules.snapshot_within_durable && index > raft_.last_stored)
    return reject(ErrorCode::busy, "the entry is not durable yet");
  SnapshotMark made{index, index <= applied_index_ ? term_of(index) : 0, 0, {}};
  for (const CommittedMembership& committed : memberships_)
    if (committed.index <= index) made.membership_index = committed.index, made.membership = committed.membership;
  if (made.term == 0 || made.membership_index == 0)
    return reject(ErrorCode::usage, "the entry is not applied yet or was compacted");
  return made;
}

Result<void> RaftCore::snapshot_taken(std::uint64_t now_ms, Snapshot snapshot, Index trailing, Update& update) {
  LOCKSTEP_TRY(begin_call(now_ms));
  if (installing_ || (snapshot_ && snapshot.mark.index <= snapshot_->mark.index)) return finish(update);
  const SnapshotMark& mark = snapshot.mark;
  LOCKSTEP_ASSERT(mark.index <= applied_index_, "snapshot index must not exceed the applied index");
  raft_event event{};
  event.type = RAFT_SNAPSHOT;
  event.snapshot.metadata = {mark.index, mark.term, to_raft(mark.membership), mark.membership_index};
  event.snapshot.trailing = static_cast<unsigned>(std::min<Index>(trailing, std::numeric_limits<unsigned>::max()));
  LOCKSTEP_TRY(step(event, "cannot register snapshot", update));
  snapshot_ = std::move(snapshot);
  log_.drop_through(raft_.trail.offset);
  while (memberships_.size() > 1 && memberships_[1].index <= snapshot_->mark.index)
    memberships_.erase(memberships_.begin());
  return finish(update);
}

Result<void> RaftCore::transfer(std::uint64_t now_ms, NodeId to, Update& update) {
  LOCKSTEP_TRY(begin_call(now_ms));
  raft_event event{};
  event.type = RAFT_TRANSFER;
  event.transfer.server_id = to;
  if (const int failed = try_step(event, update); failed != 0) return rejection(failed, "cannot transfer leadership");
  return finish(update);
}

Result<void> RaftCore::catch_up(std::uint64_t now_ms, NodeId member, Update& update) {
  LOCKSTEP_TRY(begin_call(now_ms));
  const Member* const found = find_member(membership_, member);
  if (!leads()) return fail(ErrorCode::busy, "cannot start catch-up: this node is not the leader");
  if (found == nullptr || found->role == MemberRole::voter || member == options_.id)
    return fail(ErrorCode::usage, fmt::format("cannot start catch-up: node {} is not a non-voting peer", member));
  if (raft_.leader_state.promotee_id != 0)
    return fail(ErrorCode::busy,
                fmt::format("cannot start catch-up: node {} is already catching up", raft_.leader_state.promotee_id));
  raft_event event{};
  event.type = RAFT_CATCH_UP;
  event.catch_up.server_id = member;
  LOCKSTEP_TRY(step(event, "cannot start catch-up", update));
  return finish(update);
}

void RaftCore::hint(std::uint64_t now_ms, Update& update) {
  if (!begin_call(now_ms) || !leads()) return;
  for (const Member& member : membership_)
    if (member.id != options_.id && member.role != MemberRole::spare) hint_to(member.id, update);
  refresh();
}

void RaftCore::hint_to(NodeId peer, Update& update) {
  const auto known = progress(peer);
  const Term term = known ? term_of(known->match_index) : 0;
  if (term == 0) return;
  update.messages.push_back(
      {peer, AppendRequest{raft_current_term(&raft_), known->match_index, term, commit_index_, {}}});
}

void RaftCore::may_lead(bool allowed) {
  may_lead_ = allowed;
  raft_set_pre_vote(&raft_, options_.pre_vote || !may_campaign());
}

void RaftCore::start_recovery() {
  recovery_target_index_ = unknown_recovery_target;
  recovery_target_term_ = std::numeric_limits<Term>::max();
  raft_set_pre_vote(&raft_, true);
  refresh();
}

/// A node that has lost log entries must not campaign until its log has grown back to a target index. This function
/// lowers that target to `last_index`. A target that was set in an earlier term need not be lowered, because the node
/// may campaign again as soon as it stores a committed entry of a newer term.
void RaftCore::limit_recovery_target(Term term, Index last_index) {
  if (leads() || term != raft_current_term(&raft_) || last_index >= recovery_target_index_) return;
  if (recovery_target_index_ != unknown_recovery_target && recovery_target_term_ != term) return;
  recovery_target_index_ = last_index;
  recovery_target_term_ = term;
  refresh();
}

std::optional<PeerProgress> RaftCore::progress(NodeId member) const {
  PeerProgress known;
  raft_index match = 0;
  int catch_up = RAFT_CATCH_UP_NONE;
  if (raft_match_index(&raft_, member, &match) != 0 || raft_catch_up(&raft_, member, &catch_up) != 0)
    return std::nullopt;
  known.match_index = match;
  known.catch_up = static_cast<CatchUp>(catch_up);
  return known;
}

}  // namespace lockstep::consensus
