// SPDX-License-Identifier: Apache-2.0
#include "cluster/consensus/early_election.hpp"

#include <algorithm>

namespace lockstep::consensus {

namespace {

/// Longer than a round trip within one region.
constexpr std::uint64_t pre_vote_interval_ms = 10;

}  // namespace

void EarlyElection::begin() {
  const NodeId leader = leader_of(raft_.state());
  const auto goes_first = [&](const Member& member) {
    return member.role == MemberRole::voter && member.id < options_.id && member.id != leader;
  };
  const auto rank = static_cast<std::uint64_t>(std::ranges::count_if(raft_.membership(), goes_first));

  raft_.forget_leader();
  term_ = raft_.term();
  due_ms_ = raft_.now_ms() + rank * pre_vote_interval_ms;
  // By this time, a peer that has noticed nothing has reached its own timeout.
  end_ms_ = raft_.now_ms() + 2 * std::uint64_t{options_.election_timeout_ms};
}

void EarlyElection::give_up() {
  if (is_running()) has_given_up_ = true;
  due_ms_ = never;
}

void EarlyElection::poll() {
  has_given_up_ = false;  // A timeout starts a new pre-vote.
  if (!is_running()) due_ms_ = never;
  if (raft_.now_ms() < due_ms_) return;

  due_ms_ = raft_.now_ms() + pre_vote_interval_ms;
  raft_.end_election_timeout();
}

bool EarlyElection::outranks(NodeId candidate, const VoteRequest& request) const {
  if (!request.pre_vote || !is_running() || raft_.role() != Role::candidate) return false;

  const Index last_index = raft_.last_index();
  const bool has_equal_log = request.last_index == last_index && request.last_term == raft_.term_of(last_index);
  return has_equal_log && options_.id < candidate;
}

/// A new term means that some node has won its pre-vote.
bool EarlyElection::is_running() const {
  if (due_ms_ == never || raft_.now_ms() >= end_ms_) return false;

  const bool has_new_term_or_leader = raft_.term() != term_ || leader_of(raft_.state()) != 0;
  return !has_new_term_or_leader && options_.pre_vote && raft_.may_campaign();
}

}  // namespace lockstep::consensus
