// SPDX-License-Identifier: Apache-2.0
#include "cluster/status_publisher.hpp"

#include <algorithm>
#include <string>
#include <utility>

#include "base/log.hpp"

namespace lockstep::cluster {
namespace {

constexpr std::pair<consensus::Role, const char*> roles[] = {
    {consensus::Role::follower, "follower"},
    {consensus::Role::candidate, "candidate"},
    {consensus::Role::leader, "leader"},
};

void add_log(const consensus::Status& status, std::vector<Sample>& all) {
  const auto add = [&](const char* name, const char* help, consensus::Index index) {
    all.push_back({Sample::Kind::gauge, name, help, static_cast<double>(index), {}});
  };
  add("lockstep_cluster_batch_last", "Index of the last batch in this member's log, committed or not.",
      status.last_index);
  add("lockstep_cluster_batch_durable", "Index of the last batch durable on this member.", status.durable_index);
  add("lockstep_cluster_batch_committed", "Index of the last committed batch.", status.commit_index);
  add("lockstep_cluster_batch_applied", "Index of the last batch applied by this member.", status.applied_index);
}

/// Adds per-peer samples. Uses one loop per metric, because samples with the same name must be adjacent.
void add_others(const MemberFacts& facts, std::vector<Sample>& all) {
  const auto add = [&](const char* name, const char* help, const MemberView& of, double value) {
    all.push_back({Sample::Kind::gauge, name, help, value, {{"node", std::to_string(of.member.id)}}});
  };
  for (const MemberView& other : facts.members)
    if (other.member.id != facts.self)
      add("lockstep_cluster_peer_connected", "1 if the peer is connected.", other, other.is_connected ? 1 : 0);
  for (const MemberView& other : facts.members)
    if (other.progress && other.progress->match_index != 0)  // Otherwise the peer has not answered in this term.
      add("lockstep_cluster_peer_lag_batches", "Batches in the leader's log that are not yet durable on the peer.",
          other,
          static_cast<double>(facts.status.last_index -
                              std::min(facts.status.last_index, other.progress->match_index)));
  for (const MemberView& other : facts.members)
    if (other.member.id != facts.self)
      add("lockstep_cluster_peer_diverged", "1 if the peer's last checkpoint diverged from the majority.", other,
          other.differs_at != 0 ? 1 : 0);
}

}  // namespace

void add_member_samples(const MemberFacts& facts, std::vector<Sample>& all) {
  const consensus::Status& status = facts.status;
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, std::uint64_t value) {
    all.push_back({kind, name, help, static_cast<double>(value), {}});
  };

  for (const auto& [role, name] : roles)
    all.push_back({Sample::Kind::gauge,
                   "lockstep_cluster_role",
                   "1 for this member's current Raft role.",
                   status.role == role ? 1.0 : 0.0,
                   {{"role", name}}});
  add(Sample::Kind::gauge, "lockstep_cluster_accepts_requests", "1 if this member is the leader and accepts requests.",
      facts.accepts_requests);
  add(Sample::Kind::gauge, "lockstep_cluster_term", "Current Raft term.", status.term);
  add(Sample::Kind::gauge, "lockstep_cluster_leader", "Node ID of the leader, or 0 if unknown.", status.leader);
  add(Sample::Kind::counter, "lockstep_cluster_leaders_total", "Leader changes seen by this member.",
      facts.leaders_total);

  add_log(status, all);
  add(Sample::Kind::gauge, "lockstep_cluster_voters", "Number of voting members.",
      static_cast<std::uint64_t>(std::ranges::count_if(
          facts.members, [](const MemberView& of) { return of.member.role == consensus::MemberRole::voter; })));
  add_others(facts, all);

  add(Sample::Kind::gauge, "lockstep_cluster_recovering",
      "1 if this member is new or lost log entries, and its voting is restricted until it catches up.",
      status.recovering);
  add(Sample::Kind::gauge, "lockstep_cluster_fenced",
      "1 if this member diverged and stopped executing. It still stores the log and votes.", facts.is_fenced);
}

namespace {

constexpr std::uint64_t members_refresh_interval_ms = 50;

}  // namespace

void StatusPublisher::publish(std::uint64_t now_ms, const std::optional<FetchProgress>& download,
                              const MemberHealth& verdict) {
  const consensus::Status& current = context_.engine.status();
  if (current.leader != 0 && led_term_ != current.term) {
    led_term_ = current.term;
    counters_.leaders_total.add();
  }
  const std::lock_guard lock(mutex_);
  status_ = current;
  fetching_ = download;
  if (verdict.has_lost_batches && !health_.has_lost_batches) counters_.losses_total.add();
  health_ = verdict;

  const bool has_same_members = std::ranges::equal(context_.engine.membership(), members_, {}, {}, &MemberView::member);
  if (has_same_members && now_ms < next_refresh_ms_) return;
  next_refresh_ms_ = now_ms + members_refresh_interval_ms;
  members_ = view_of(context_.engine, [this](consensus::NodeId node) { return context_.peers.is_connected(node); });
  const auto& diverged = context_.agreement.differing();
  for (MemberView& each : members_)
    if (const auto found = diverged.find(each.member.id); found != diverged.end()) each.differs_at = found->second;
}

void StatusPublisher::watch_space() {
  const bool lacks = context_.writer.out_of_space().has_value();
  if (lacks == lacks_space()) return;
  lacks_space_.store(lacks, std::memory_order_relaxed);
  if (lacks)
    log(LogLevel::error, "journal",
        "{}; the journal stops once the preallocated segments are full; free disk space or enlarge the disk",
        context_.writer.out_of_space()->message);
  else
    log(LogLevel::info, "journal", "disk space is available again");
}

consensus::Status StatusPublisher::status() const {
  const std::lock_guard lock(mutex_);
  return status_;
}

MemberHealth StatusPublisher::health() const {
  const std::lock_guard lock(mutex_);
  return health_;
}

MembershipView StatusPublisher::members() const {
  const std::lock_guard lock(mutex_);
  return members_;
}

std::optional<FetchProgress> StatusPublisher::fetching() const {
  const std::lock_guard lock(mutex_);
  return fetching_;
}

}  // namespace lockstep::cluster
