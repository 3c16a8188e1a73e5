// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/transport/clock_watch.hpp"

#include <algorithm>
#include <cstdlib>

namespace lockstep::cluster {

std::int64_t ClockWatch::evaluate(const consensus::Membership& members, const Now& now) {
  const std::int64_t own_lead_ns = now.real_ns - now.steady_ns;
  // Count the voters whose clocks are far ahead of or far behind ours, and track the smallest offset in each group. Our
  // clock is skewed only if one group is a majority, so the node with the median clock is never considered skewed.
  struct Side {
    std::size_t voters = 0;
    std::int64_t nearest_ns = INT64_MAX;
  };
  Side ahead;
  Side behind;
  for (const consensus::Member& member : members) {
    const auto sample = others_.find(member.id);
    if (member.id == self_ || member.role != consensus::MemberRole::voter || sample == others_.end()) continue;
    if (now.steady_ns - sample->second.last_received_ns > 4 * every_ns) continue;  // Stale sample.
    const std::int64_t ahead_ns = own_lead_ns - sample->second.lead_ns;
    if (std::abs(ahead_ns) <= bound_ns) continue;
    Side& side = ahead_ns > 0 ? ahead : behind;
    ++side.voters;
    side.nearest_ns = std::min(side.nearest_ns, std::abs(ahead_ns));
  }
  if (2 * std::max(ahead.voters, behind.voters) <= consensus::voter_count(members)) {
    off_since_ns_ = INT64_MAX;
    return 0;
  }
  if (off_since_ns_ == INT64_MAX) off_since_ns_ = now.steady_ns;
  if (now.steady_ns - off_since_ns_ < grace_period_ns) return 0;
  return ahead.voters > behind.voters ? ahead.nearest_ns : -behind.nearest_ns;
}

}  // namespace lockstep::cluster
