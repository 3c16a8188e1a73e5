// SPDX-License-Identifier: Apache-2.0
#include "cluster/consensus/raft_adapter.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <limits>
#include <new>
#include <tuple>
#include <utility>

#include "lockstep/detail/assert.hpp"

namespace lockstep::consensus {

namespace {

ErrorCode code_of(int raft_error) {
  switch (raft_error) {
    case RAFT_NOTLEADER:
    case RAFT_CANTCHANGE:
    case RAFT_BUSY:
      return ErrorCode::busy;
    case RAFT_BADID:
    case RAFT_NOTFOUND:
      return ErrorCode::usage;
    case RAFT_NOMEM:
    case RAFT_NOSPACE:
      return ErrorCode::full;
    case RAFT_MALFORMED:
      return ErrorCode::corrupt;
    default:  // RAFT_SHUTDOWN: the leader's log conflicts with a committed entry.
      return ErrorCode::diverged;
  }
}

}  // namespace

RaftAdapter::RaftAdapter(const RaftOptions& options) : options_(options) {
  if (raft_init(&raft_, nullptr, nullptr, options.id, options.address.c_str()) != 0) throw std::bad_alloc();
  raft_.tracer = nullptr;  // The default tracer uses a static buffer and is not thread-safe.
  raft_seed(&raft_, options.seed);
  raft_set_election_timeout(&raft_, options.election_timeout_ms);
  raft_set_heartbeat_timeout(&raft_, options.heartbeat_ms);
  raft_set_install_snapshot_timeout(&raft_, options.install_timeout_ms);
  raft_set_max_inflight_entries(&raft_, options.in_flight_entries);
  raft_set_pre_vote(&raft_, options.pre_vote);
}

RaftAdapter::~RaftAdapter() {
  raft_close(&raft_, nullptr);
}

Result<void> RaftAdapter::begin_call(std::uint64_t now_ms) {
  if (fatal_error_) return std::unexpected(*fatal_error_);
  LOCKSTEP_ASSERT(now_ms >= now_ms_, "now_ms must not decrease");
  now_ms_ = now_ms;
  return {};
}

Result<void> RaftAdapter::start(const StoredState& state, Update& update) {
  vote_ = state.vote;
  recovery_target_index_ = state.recovery_target_index;
  lost_unsynced_ = state.lost_unsynced;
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
    commit_index_ = mark.index;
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

Result<void> RaftAdapter::persisted(Ticket ticket, Update& update) {
  LOCKSTEP_ASSERT(ticket <= in_flight_.newest(), "ticket must belong to an issued append");
  const Index index = in_flight_.finish(ticket);
  if (index != 0 && (!options_.rules.clamp_in_flight || (index > raft_.last_stored && !installing_))) {
    raft_event event{};
    event.type = RAFT_PERSISTED_ENTRIES;
    event.persisted_entries.index = index;
    LOCKSTEP_TRY(step(event, "cannot mark entries as durable", update));
  }
  return {};
}

Result<void> RaftAdapter::installed(Update& update) {
  LOCKSTEP_ASSERT(installing_.has_value(), "installed() requires a pending snapshot installation");
  snapshot_ = *std::exchange(installing_, std::nullopt);
  const SnapshotMark& mark = snapshot_->mark;
  commit_index_ = std::max(commit_index_, mark.index);
  raft_event event{};
  event.type = RAFT_PERSISTED_SNAPSHOT;
  event.persisted_snapshot.metadata = {mark.index, mark.term, to_raft(mark.membership), mark.membership_index};
  event.persisted_snapshot.last = true;
  return step(event, "cannot complete snapshot installation", update);
}

Result<void> RaftAdapter::timeout(Update& update) {
  if (options_.rules.pre_vote_each_term && raft_.pre_vote && state_of(raft_) == RAFT_CANDIDATE &&
      now_ms_ >= raft_timeout(&raft_)) {
    raft_.candidate_state.in_pre_vote = true;
    raft_.candidate_state.disrupt_leader = false;
  }
  raft_event event{};
  event.type = RAFT_TIMEOUT;
  return step(event, "cannot process Raft timeout", update);
}

/// libraft hands submitted entries back within the same step, so their payloads need no copy.
Result<Index> RaftAdapter::append_batches(std::span<const Descriptor> batches, Update& update) {
  const Term current_term = term();
  lent_entries_.clear();
  for (const Descriptor& batch : batches)
    lent_entries_.push_back({current_term, RAFT_COMMAND, {const_cast<Descriptor*>(&batch), sizeof batch}, this});

  const Index first = log_.last_index() + 1;
  raft_event event{};
  event.type = RAFT_SUBMIT;
  event.submit.entries = lent_entries_.data();
  event.submit.n = static_cast<unsigned>(lent_entries_.size());
  LOCKSTEP_TRY(try_step(event, "cannot submit batches", update));
  return first;
}

/// libraft reads only the terms and types of the entries. Its output, a request to store them, is ignored.
Result<void> RaftAdapter::append_stored(Index count, const Descriptor& last, Update& update) {
  constexpr const char* what = "cannot append committed batches";
  lent_entries_.assign(count, {term(), RAFT_COMMAND, {const_cast<Descriptor*>(&last), sizeof last}, this});
  raft_event submit{};
  submit.type = RAFT_SUBMIT;
  submit.time = now_ms_;
  submit.submit.entries = lent_entries_.data();
  submit.submit.n = static_cast<unsigned>(count);
  raft_update ignored{};
  if (const int failed = raft_step(&raft_, &submit, &ignored); failed != 0) return error_of(failed, what);

  const Entry entry = batch_entry(term(), last);
  log_.reset(last_index());
  log_.replace_from(last_index(), {&entry, 1});

  raft_event persisted{};
  persisted.type = RAFT_PERSISTED_ENTRIES;
  persisted.persisted_entries.index = last_index();
  return step(persisted, what, update);
}

Result<Index> RaftAdapter::append(std::span<const Entry> entries, const char* what, Update& update) {
  const Index first = raft_last_index(&raft_) + 1;
  RaftEntries submitted(entries);
  raft_event event{};
  event.type = RAFT_SUBMIT;
  event.submit.entries = submitted.data();
  event.submit.n = submitted.size();
  LOCKSTEP_TRY(try_step(event, what, update));
  submitted.release_contents();
  return first;
}

Result<void> RaftAdapter::commit_membership(Index index, Update& update) {
  raft_event event{};
  event.type = RAFT_CONFIGURATION;
  event.configuration.index = index;
  event.configuration.conf = to_raft(log_.at(index).membership);
  return step(event, "cannot apply membership change", update);
}

Result<void> RaftAdapter::compact(Snapshot snapshot, Index trailing, Update& update) {
  const SnapshotMark& mark = snapshot.mark;
  raft_event event{};
  event.type = RAFT_SNAPSHOT;
  event.snapshot.metadata = {mark.index, mark.term, to_raft(mark.membership), mark.membership_index};
  event.snapshot.trailing = static_cast<unsigned>(std::min<Index>(trailing, std::numeric_limits<unsigned>::max()));
  LOCKSTEP_TRY(step(event, "cannot register snapshot", update));
  snapshot_ = std::move(snapshot);
  log_.drop_through(raft_.trail.offset);
  return {};
}

Result<void> RaftAdapter::deliver(NodeId peer, raft_message& message, Update& update) {
  const Member* const member = find_member(membership_, peer);
  message.server_id = peer;
  message.server_address = member == nullptr ? "" : member->address.c_str();
  raft_event event{};
  event.type = RAFT_RECEIVE;
  event.receive.message = &message;
  return step(event, "cannot process Raft message", update);
}

Result<void> RaftAdapter::deliver_snapshot(NodeId peer, InstallRequest request, Update& update) {
  // While it installs a snapshot, libraft ignores this request and does not free the request's memory.
  const bool is_ignored = installing_.has_value();
  const SnapshotMark& mark = request.snapshot.mark;
  raft_message message{};
  message.type = RAFT_INSTALL_SNAPSHOT;
  message.install_snapshot.term = request.term;
  message.install_snapshot.last_index = mark.index;
  message.install_snapshot.last_term = mark.term;
  message.install_snapshot.conf = to_raft(mark.membership);
  message.install_snapshot.conf_index = mark.membership_index;
  message.install_snapshot.data = {raft_malloc(1), 1};
  raft_install_snapshot sent = message.install_snapshot;
  incoming_snapshot_ = std::move(request.snapshot);
  auto result = deliver(peer, message, update);
  if (is_ignored) {
    raft_free(sent.data.base);
    raft_configuration_close(&sent.conf);
  }
  return result;
}

void RaftAdapter::vote_for(NodeId candidate, Update& update) {
  raft_.voted_for = candidate;
  report_vote(update);
}

void RaftAdapter::forget_leader() {
  LOCKSTEP_ASSERT(role() == Role::follower, "only a follower has a leader to forget");
  auto& leader = raft_.follower_state.current_leader;
  leader.id = 0;
  raft_free(std::exchange(leader.address, nullptr));
}

void RaftAdapter::end_election_timeout() {
  LOCKSTEP_ASSERT(!leads(), "a leader has no election timeout");
  if (role() == Role::follower)
    raft_.follower_state.randomized_election_timeout = 0;
  else
    raft_.candidate_state.randomized_election_timeout = 0;
}

void RaftAdapter::send_commit_index(NodeId peer, Update& update) const {
  const std::optional<Index> matched = match_index(peer);
  const Term term = matched ? term_of(*matched) : 0;
  if (term == 0) return;
  update.messages.push_back({peer, AppendRequest{raft_current_term(&raft_), *matched, term, commit_index_, {}}});
}

void RaftAdapter::may_lead(bool allowed) {
  may_lead_ = allowed;
  raft_set_pre_vote(&raft_, options_.pre_vote || !may_lead_ || is_recovering());
}

void RaftAdapter::start_recovery() {
  lost_unsynced_ = false;
  recovery_target_index_ = unknown_recovery_target;
  recovery_target_term_ = std::numeric_limits<Term>::max();
  raft_set_pre_vote(&raft_, true);
}

/// A node that has lost log entries must not campaign until its log has grown back to a target index. This function
/// lowers that target to `last_index`. A target that was set in an earlier term need not be lowered, because the node
/// may campaign again as soon as it stores a committed entry of a newer term.
bool RaftAdapter::limit_recovery_target(Term term, Index last_index) {
  if (leads() || term != raft_current_term(&raft_) || last_index >= recovery_target_index_) return false;
  if (recovery_target_index_ != unknown_recovery_target && recovery_target_term_ != term) return false;
  recovery_target_index_ = last_index;
  recovery_target_term_ = term;
  return true;
}

bool RaftAdapter::is_below_recovery_target(Term last_term, Index last_index) const {
  return is_recovering() &&
         std::tuple(last_term, last_index) < std::tuple(recovery_target_term_, recovery_target_index_);
}

void RaftAdapter::refresh() {
  const Index change = raft_.configuration_uncommitted_index;
  if (raft_.configuration.servers != known_servers_ || change != known_change_) {
    known_servers_ = raft_.configuration.servers;
    known_change_ = change;
    membership_ = from_raft(raft_.configuration);
  }
  const Index covered = std::min<Index>(commit_index_, raft_.last_stored);
  if (recovery_target_index_ != 0 && !installing_ &&
      (leads() || covered >= recovery_target_index_ || term_of(covered) > recovery_target_term_))
    recovery_target_index_ = 0;
}

std::optional<PeerProgress> RaftAdapter::progress(NodeId member) const {
  PeerProgress known;
  raft_index match = 0;
  int catch_up = RAFT_CATCH_UP_NONE;
  if (raft_match_index(&raft_, member, &match) != 0 || raft_catch_up(&raft_, member, &catch_up) != 0)
    return std::nullopt;
  known.match_index = match;
  known.catch_up = static_cast<CatchUp>(catch_up);
  return known;
}

std::optional<Index> RaftAdapter::match_index(NodeId member) const {
  raft_index match = 0;
  return raft_match_index(&raft_, member, &match) == 0 ? std::optional<Index>(match) : std::nullopt;
}

Term RaftAdapter::term_of(Index index) const {
  if (log_.holds(index)) return log_.at(index).term;
  return snapshot_ && snapshot_->mark.index == index ? snapshot_->mark.term : 0;
}

Index RaftAdapter::snapshot_sent_to(NodeId peer) const {
  const auto sent = snapshot_sent_to_.find(peer);
  return sent == snapshot_sent_to_.end() ? 0 : sent->second;
}

[[gnu::flatten]] Result<void> RaftAdapter::try_step(raft_event& event, const char* what, Update& update) {
  event.time = now_ms_;
  raft_update output{};
  if (const int failed = raft_step(&raft_, &event, &output); failed != 0) return error_of(failed, what);
  if ((output.flags & (raft_update_term | raft_update_vote)) != 0) report_vote(update);
  if ((output.flags & raft_update_entries) != 0) report_entries(output, update);
  if ((output.flags & raft_update_snapshot) != 0) report_install(output, update);
  if ((output.flags & raft_update_messages) != 0) report_messages(event, output, update);
  if ((output.flags & raft_update_commit) != 0) advance_commit_index();
  return {};
}

Result<void> RaftAdapter::step(raft_event& event, const char* what, Update& update) {
  auto result = try_step(event, what, update);
  if (!result) fatal_error_ = result.error();
  return result;
}

std::unexpected<Error> RaftAdapter::stop(const char* what) {
  std::unexpected<Error> error = error_of(RAFT_SHUTDOWN, what);
  fatal_error_ = error.error();
  return error;
}

[[gnu::cold, gnu::noinline]] std::unexpected<Error> RaftAdapter::error_of(int raft_error, const char* what) const {
  return fail(code_of(raft_error),
              fmt::format("{}: {} (term {}, last entry {}, committed {})", what, raft_strerror(raft_error),
                          raft_current_term(&raft_), log_.last_index(), commit_index_));
}

void RaftAdapter::report_vote(Update& update) {
  const HardVote vote{raft_current_term(&raft_), raft_voted_for(&raft_)};
  if (vote == vote_) return;
  vote_ = vote;
  update.vote = vote;
}

[[gnu::noinline, gnu::flatten]] void RaftAdapter::report_entries(const raft_update& output, Update& update) {
  Append& append = update.appends.emplace_back();
  append.first_index = output.entries.index;
  append.entries.reserve(output.entries.n);
  for (const raft_entry& entry : std::span(output.entries.batch, output.entries.n))
    append.entries.push_back(from_raft(entry));
  if (output.entries.batch != lent_entries_.data()) raft_free(output.entries.batch[0].batch);

  log_.replace_from(append.first_index, append.entries);
  if (options_.rules.clamp_in_flight) in_flight_.truncate(append.first_index);
  append.ticket = in_flight_.begin(log_.last_index());
}

[[gnu::noinline]] void RaftAdapter::report_install(const raft_update& output, Update& update) {
  raft_snapshot_metadata metadata = output.snapshot.metadata;
  raft_configuration_close(&metadata.configuration);
  raft_free(output.snapshot.chunk.base);
  log_.reset(metadata.index + 1);
  if (options_.rules.clamp_in_flight) in_flight_.truncate(1);
  installing_ = std::exchange(incoming_snapshot_, {});
  update.install = installing_;
}

void RaftAdapter::advance_commit_index() {
  const Index index = raft_commit_index(&raft_);
  if (installing_) return;  // The index may refer to the snapshot still being installed.
  if (index > commit_index_ || !options_.rules.monotonic_commit) commit_index_ = index;
}

/// A driver that sends the entries itself needs the append requests of new batches only in place of heartbeats. Each
/// peer has its own time, because libraft sends a peer that it is probing only one request for each heartbeat.
void RaftAdapter::report_messages(const raft_event& cause, const raft_update& output, Update& update) {
  const bool are_heartbeats =
      options_.in_flight_entries == 0 && cause.type == RAFT_SUBMIT && cause.submit.entries[0].type == RAFT_COMMAND;

  for (const raft_message& message : std::span(output.messages.batch, output.messages.n)) {
    if (are_heartbeats && message.type == RAFT_APPEND_ENTRIES) {
      std::uint64_t& due_ms = heartbeat_due_ms_[message.server_id];
      if (now_ms_ < due_ms) continue;
      due_ms = now_ms_ + options_.heartbeat_ms / 3;
    }
    report_message(message, update);
  }
}

[[gnu::noinline]] void RaftAdapter::report_message(const raft_message& message, Update& update) {
  switch (message.type) {
    case RAFT_REQUEST_VOTE: {
      if (!may_campaign()) return;
      const raft_request_vote& vote = message.request_vote;
      update.messages.push_back({message.server_id, VoteRequest{vote.term, vote.last_log_index, vote.last_log_term,
                                                                vote.pre_vote, vote.disrupt_leader}});
      return;
    }
    case RAFT_REQUEST_VOTE_RESULT: {
      const raft_request_vote_result& vote = message.request_vote_result;
      update.messages.push_back({message.server_id, VoteReply{vote.term, vote.vote_granted, vote.pre_vote}});
      return;
    }

    case RAFT_APPEND_ENTRIES: {
      const raft_append_entries& append = message.append_entries;
      AppendRequest request{append.term, append.prev_log_index, append.prev_log_term, append.leader_commit, {}};
      request.entries.reserve(append.n_entries);
      for (Index index = append.prev_log_index + 1; index <= append.prev_log_index + append.n_entries; ++index)
        request.entries.push_back(log_.at(index));
      update.messages.push_back({message.server_id, std::move(request)});
      return;
    }
    case RAFT_APPEND_ENTRIES_RESULT: {
      const raft_append_entries_result& result = message.append_entries_result;
      update.messages.push_back({message.server_id, AppendReply{result.term, result.rejected, result.last_log_index}});
      return;
    }

    case RAFT_INSTALL_SNAPSHOT: {
      const raft_install_snapshot& install = message.install_snapshot;
      LOCKSTEP_ASSERT(
          snapshot_ && snapshot_->mark.index == install.last_index && snapshot_->mark.term == install.last_term,
          "the snapshot that libraft sends to a follower must be this node's latest");
      snapshot_sent_to_[message.server_id] = install.last_index;
      update.messages.push_back({message.server_id, InstallRequest{install.term, *snapshot_}});
      return;
    }

    case RAFT_TIMEOUT_NOW: {
      const raft_timeout_now& now = message.timeout_now;
      update.messages.push_back({message.server_id, ElectNow{now.term, now.last_log_index, now.last_log_term}});
      return;
    }
  }
}

}  // namespace lockstep::consensus
