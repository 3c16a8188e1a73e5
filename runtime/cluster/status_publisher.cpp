// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/status_publisher.hpp"

#include <utility>

#include "base/log.hpp"

namespace lockstep::cluster {

namespace {

constexpr std::uint64_t members_refresh_interval_ms = 50;

}  // namespace

void StatusPublisher::publish(std::uint64_t now_ms, const std::optional<FetchProgress>& download,
                              const MemberHealth& verdict) {
  const consensus::Status& current = context_.engine.status();
  if (current.leader != 0 && std::exchange(led_term_, current.term) != current.term) counters_.leaders_total.add();
  const std::lock_guard lock(mutex_);
  status_ = current;
  fetching_ = download;
  if (verdict.has_lost_batches && !health_.has_lost_batches) counters_.losses_total.add();
  health_ = verdict;
  if (now_ms < next_refresh_ms_) return;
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
