// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/member_metrics.hpp"

#include <algorithm>
#include <string>
#include <utility>

namespace lockstep::cluster {
namespace {

using Kind = Sample::Kind;

constexpr std::pair<consensus::Role, const char*> roles[] = {
    {consensus::Role::follower, "follower"},
    {consensus::Role::candidate, "candidate"},
    {consensus::Role::leader, "leader"},
};

void add_log(const consensus::Status& status, std::vector<Sample>& all) {
  const auto add = [&](const char* name, const char* help, consensus::Index index) {
    all.push_back({Kind::gauge, name, help, static_cast<double>(index), {}});
  };
  add("lockstep_cluster_batch_last", "Last batch of this member's log, committed or not.", status.last_index);
  add("lockstep_cluster_batch_durable", "Last batch on this member's own disk.", status.durable_index);
  add("lockstep_cluster_batch_committed", "Last batch that a majority's disks have.", status.commit_index);
  add("lockstep_cluster_batch_applied", "Last batch that this member executed.", status.applied_index);
}

/// Samples of one name stand together, so the others are gone through once for each.
void add_others(const MemberFacts& facts, std::vector<Sample>& all) {
  const auto add = [&](const char* name, const char* help, const MemberView& of, double value) {
    all.push_back({Kind::gauge, name, help, value, {{"node", std::to_string(of.member.id)}}});
  };
  for (const MemberView& other : facts.members)
    if (other.member.id != facts.self)
      add("lockstep_cluster_peer_connected", "1: connected with that member.", other, other.is_connected ? 1 : 0);
  for (const MemberView& other : facts.members)
    if (other.progress)
      add("lockstep_cluster_peer_lag_batches", "Of the leader's log, what that member's disk does not have yet.", other,
          static_cast<double>(facts.status.last_index -
                              std::min(facts.status.last_index, other.progress->match_index)));
  for (const MemberView& other : facts.members)
    if (other.member.id != facts.self)
      add("lockstep_cluster_peer_diverged",
          "1: that member came to another state than the majority at the last checkpoint it told of.", other,
          other.differs_at != 0 ? 1 : 0);
}

}  // namespace

void add_member_samples(const MemberFacts& facts, std::vector<Sample>& all) {
  const consensus::Status& status = facts.status;
  const auto add = [&](Kind kind, const char* name, const char* help, std::uint64_t value) {
    all.push_back({kind, name, help, static_cast<double>(value), {}});
  };
  for (const auto& [role, name] : roles)
    all.push_back({Kind::gauge,
                   "lockstep_cluster_role",
                   "1: the role that this member has.",
                   status.role == role ? 1.0 : 0.0,
                   {{"role", name}}});
  add(Kind::gauge, "lockstep_cluster_accepts_requests", "1: it leads, and stamps what clients send.", facts.stamps);
  add(Kind::gauge, "lockstep_cluster_term", "Of the newest election that this member knows.", status.term);
  add(Kind::gauge, "lockstep_cluster_leader", "Number of the member that leads; 0: none is known.", status.leader);
  add(Kind::counter, "lockstep_cluster_leaders_total", "Times that a leader took over, as this member saw it.",
      facts.leaders_total);
  add_log(status, all);
  add(Kind::gauge, "lockstep_cluster_voters", "Members that a majority is counted of.",
      static_cast<std::uint64_t>(std::ranges::count_if(
          facts.members, [](const MemberView& of) { return of.member.role == consensus::MemberRole::voter; })));
  add_others(facts, all);
  add(Kind::gauge, "lockstep_cluster_recovering",
      "1: it is new or was damaged, and gives no vote until the leader has brought it up to date.", status.recovering);
  add(Kind::gauge, "lockstep_cluster_fenced",
      "1: its state was not the majority's; it stores and votes, and executes nothing.", facts.is_fenced);
}

}  // namespace lockstep::cluster
