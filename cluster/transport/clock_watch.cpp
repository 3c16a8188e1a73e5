// SPDX-License-Identifier: Apache-2.0
#include "cluster/transport/clock_watch.hpp"

#include <algorithm>
#include <cstdlib>
#include <vector>

namespace lockstep::cluster {

std::optional<ClockBody> ClockWatch::receive(consensus::NodeId peer, const ClockBody& body) {
  if (body.wall_ns == ClockBody::none)
    return ClockBody{body.asked_ns, clock_.wall_ns(), clock_.is_set() ? clock_.real_ns() : ClockBody::none};
  const std::int64_t now_ns = clock_.boot_ns();
  if (body.asked_ns > now_ns || body.asked_ns < now_ns - ClusterClock::tolerance_ns) return std::nullopt;
  const auto offset_of = [&](std::int64_t time_ns) {
    time_ns = std::clamp<std::int64_t>(time_ns, 0, ClusterClock::max_time_ns);
    return ClockOffset{time_ns - now_ns, time_ns - body.asked_ns};
  };
  samples_[peer] = {now_ns, offset_of(body.wall_ns),
                    body.cluster_ns == ClockBody::none ? std::nullopt : std::optional(offset_of(body.cluster_ns))};
  return std::nullopt;
}

void ClockWatch::check(const consensus::Membership& members, consensus::NodeId leader, std::int64_t journal_time_ns) {
  constexpr JumpPolicy majority_policy{.delay_ns = 5'000'000'000};
  const std::int64_t oldest_ns = clock_.boot_ns() - 4 * ClusterClock::check_interval_ns;
  std::erase_if(samples_, [&](const auto& entry) { return entry.second.received_ns < oldest_ns; });
  const auto majority = find_majority(members);
  update_skew(majority);

  const bool steers = leader == self_ && majority;
  if (const auto sample = samples_.find(leader); sample != samples_.end() && sample->second.cluster)
    clock_.set(*sample->second.cluster);
  if (steers && !clock_.is_set()) start_time(members, *majority);
  has_time_ = clock_.is_set();
  if (!has_time_) return;

  disputed_since_ns_.reset();
  const bool is_alone = consensus::voter_count(members) == 1;
  clock_.expire_after(is_alone ? std::nullopt : std::optional(ClusterClock::tolerance_ns));
  clock_.raise_to(journal_time_ns);
  // `lockstep recover clock` moves cluster time to this node's wall clock. Cancel such a request if that clock
  // disagrees with the majority.
  if (skewed_since_ns_) clock_.request_accept(false);
  if (steers) is_alone ? clock_.steer_to_wall() : clock_.steer(majority->median, majority_policy);
  clock_.update_alarm();
}

std::optional<ClockWatch::Majority> ClockWatch::find_majority(const consensus::Membership& members) const {
  std::vector<std::int64_t> lows;
  std::vector<std::int64_t> highs;
  const auto add = [&](consensus::NodeId node, const ClockOffset& wall) {
    if (!consensus::is_voter(members, node)) return;
    lows.push_back(wall.low_ns);
    highs.push_back(wall.high_ns);
  };
  add(self_, clock_.wall_offset());
  for (const auto& [node, sample] : samples_) add(node, sample.wall);
  const std::size_t voters = consensus::voter_count(members);
  const std::size_t quorum = voters / 2 + 1;
  if (lows.size() < quorum) return std::nullopt;
  std::ranges::sort(lows);
  std::ranges::sort(highs);
  const std::size_t reached = lows.size() - quorum;
  return Majority{{lows[reached], highs[quorum - 1]}, {lows[reached], highs[reached]}, lows.size() == voters};
}

/// Initialises the clock used for timestamps (cluster time) on a leader that does not know it yet. Takes the earliest
/// time that a voter reports, because the clock can jump forward later but must never go back.
void ClockWatch::start_time(const consensus::Membership& members, const Majority& majority) {
  std::optional<ClockOffset> known;
  for (const auto& [node, sample] : samples_)
    if (sample.cluster && consensus::is_voter(members, node) && (!known || sample.cluster->low_ns < known->low_ns))
      known = sample.cluster;
  if (known) return clock_.set(*known);
  // No voter has cluster time yet, so start from the voters' wall clocks. If these disagree, first wait briefly for the
  // voters that have not answered.
  const bool agrees = majority.median.high_ns - majority.median.low_ns <= ClusterClock::tolerance_ns;
  if (agrees || majority.has_all_voters || has_persisted(disputed_since_ns_)) clock_.set(majority.reached);
}

void ClockWatch::update_skew(const std::optional<Majority>& majority) {
  const std::int64_t own_ns = clock_.wall_offset().low_ns;
  const std::int64_t ahead_ns =
      majority ? own_ns - std::clamp(own_ns, majority->median.low_ns, majority->median.high_ns) : 0;
  const bool differs = std::abs(ahead_ns) > ClusterClock::tolerance_ns;
  if (!differs) skewed_since_ns_.reset();
  skew_ns_ = differs && has_persisted(skewed_since_ns_) ? ahead_ns : 0;
}

/// Starts the timer `since_ns` if it is not running, and returns true once a grace period has passed.
bool ClockWatch::has_persisted(std::optional<std::int64_t>& since_ns) const {
  constexpr std::int64_t grace_period_ns = 2'000'000'000;
  if (!since_ns) since_ns = clock_.steady_ns();
  return clock_.steady_ns() - *since_ns >= grace_period_ns;
}

}  // namespace lockstep::cluster
