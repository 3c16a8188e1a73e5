// SPDX-License-Identifier: Apache-2.0
// Converts libraft's output into an Update.
#include <fmt/format.h>

#include <utility>

#include "consensus/raft_core.hpp"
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

int RaftCore::try_step(raft_event& event, Update& update) {
  event.time = now_ms_;
  raft_update made{};
  if (const int failed = raft_step(&raft_, &event, &made); failed != 0) return failed;
  if ((made.flags & (raft_update_term | raft_update_vote)) != 0) take_vote(update);
  if ((made.flags & raft_update_entries) != 0) take_entries(made, update);
  if ((made.flags & raft_update_snapshot) != 0) take_install(made, update);
  if ((made.flags & raft_update_messages) != 0)
    for (const raft_message& message : std::span(made.messages.batch, made.messages.n)) take_message(message, update);
  if ((made.flags & raft_update_commit) != 0) take_commit();
  return 0;
}

Result<void> RaftCore::step(raft_event& event, const char* what, Update& update) {
  if (const int failed = try_step(event, update); failed != 0) return end(failed, what);
  return {};
}

std::unexpected<Error> RaftCore::rejection(int raft_error, const char* what) const {
  return fail(code_of(raft_error),
              fmt::format("{}: {} (term {}, last entry {}, committed {})", what, raft_strerror(raft_error),
                          raft_current_term(&raft_), log_.last_index(), commit_index_));
}

std::unexpected<Error> RaftCore::end(int raft_error, const char* what) {
  std::unexpected<Error> error = rejection(raft_error, what);
  fatal_error_ = error.error();
  return error;
}

void RaftCore::take_vote(Update& update) {
  const HardVote vote{raft_current_term(&raft_), raft_voted_for(&raft_)};
  if (vote == vote_) return;
  vote_ = vote;
  update.vote = vote;
}

void RaftCore::take_entries(const raft_update& made, Update& update) {
  Append append{0, made.entries.index, {}};
  append.entries.reserve(made.entries.n);
  for (const raft_entry& entry : std::span(made.entries.batch, made.entries.n))
    append.entries.push_back(from_raft(entry));
  raft_free(made.entries.batch[0].batch);
  log_.replace_from(append.first_index, append.entries);
  if (options_.rules.clamp_in_flight) in_flight_.truncate(append.first_index);
  append.ticket = in_flight_.begin(log_.last_index());
  update.appends.push_back(std::move(append));
}

void RaftCore::take_install(const raft_update& made, Update& update) {
  raft_snapshot_metadata metadata = made.snapshot.metadata;
  raft_configuration_close(&metadata.configuration);
  raft_free(made.snapshot.chunk.base);
  log_.reset(metadata.index + 1);
  if (options_.rules.clamp_in_flight) in_flight_.truncate(1);
  installing_ = std::exchange(offered_, {});
  update.install = installing_;
}

void RaftCore::take_commit() {
  const Index index = raft_commit_index(&raft_);
  if (installing_) return;  // The index may refer to the snapshot still being installed.
  if (index > commit_index_ || !options_.rules.monotonic_commit) commit_index_ = index;
}

void RaftCore::take_message(const raft_message& message, Update& update) {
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
      offered_to_[message.server_id] = install.last_index;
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

Result<void> RaftCore::finish(Update& update) {
  // Start every term with a no-op (barrier) entry: applying it proves that the leader has applied all acknowledged
  // writes. libraft appends one itself only if there are uncommitted entries.
  if (leads() && barrier_term_ != raft_current_term(&raft_)) {
    barrier_term_ = raft_current_term(&raft_);
    rejects_since_ms_.clear();
    promoted_ = 0;  // Committing the no-op entry also commits any earlier promotion to voter, so stop tracking it.
    if (log_.last_index() < log_.first_index() || log_.at(log_.last_index()).term != barrier_term_) {
      const Entry barrier = barrier_entry(barrier_term_);
      LOCKSTEP_TRY(append({&barrier, 1}, "cannot append the new leader's no-op entry", update));
    }
  }
  refresh();
  return {};
}

void RaftCore::refresh() {
  const Index change = raft_.configuration_uncommitted_index;
  if (raft_.configuration.servers != known_servers_ || change != known_change_) {
    known_servers_ = raft_.configuration.servers;
    known_change_ = change;
    membership_ = from_raft(raft_.configuration);
  }
  const Index covered = std::min<Index>(commit_index_, raft_.last_stored);
  if (recovery_target_index_ != 0 && !installing_ &&
      (covered >= recovery_target_index_ || term_of(covered) > recovery_target_term_))
    recovery_target_index_ = 0;

  status_.role = leads() ? Role::leader : state_of(raft_) == RAFT_CANDIDATE ? Role::candidate : Role::follower;
  status_.term = raft_current_term(&raft_);
  status_.leader = leads() ? options_.id : leader_of(raft_);
  status_.settled = leads() && settled_term_ == status_.term;
  status_.transferring_to = raft_transferee(&raft_);
  status_.installing = installing_.has_value();
  status_.recovering = recovery_target_index_ != 0;
  status_.commit_index = commit_index_;
  status_.applied_index = applied_index_;
  status_.durable_index = raft_.last_stored;
  status_.last_index = raft_last_index(&raft_);
  status_.deadline_ms = std::max<std::uint64_t>(raft_timeout(&raft_), now_ms_ + 1);
}

Term RaftCore::term_of(Index index) const {
  if (log_.holds(index)) return log_.at(index).term;
  return snapshot_ && snapshot_->mark.index == index ? snapshot_->mark.term : 0;
}

}  // namespace lockstep::consensus
