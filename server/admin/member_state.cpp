// SPDX-License-Identifier: Apache-2.0
#include "server/admin/member_state.hpp"

#include <algorithm>
#include <iterator>
#include <utility>

namespace lockstep {

std::vector<Condition> conditions_of(const NodeStatus& status) {
  const NodeStatus::Cluster& cluster = status.cluster;
  const bool is_standalone = cluster.peers.empty();
  // A node that has just started does not list the members yet.
  const bool is_listed =
      cluster.members.empty() || std::ranges::count(cluster.members, cluster.node, &NodeStatus::Member::node) != 0;

  using enum Condition;
  const std::pair<Condition, bool> checks[] = {
      {failed, status.failed},
      {fenced, status.fenced.has_value()},
      {halted, status.halted.has_value()},
      {disk_full, status.disk_full || cluster.disk_full},
      {memory_full, status.memory_full},
      {stalled, status.stalled || cluster.stale},
      {not_a_member, !is_listed},
      {lost_writes, cluster.resumed_after_batch != 0},
      {corrupt_journal, status.journal_corrupt && is_standalone},
      {wrong_clock, status.clock.alarm},
      {replaying, status.replaying.has_value()},
      {repairing, cluster.repairing || (status.journal_corrupt && !is_standalone)},
      {recovering, cluster.recovering || cluster.lost_batches},
      {fetching_snapshot, cluster.installing || cluster.fetching},
  };
  std::vector<Condition> conditions;
  for (const auto& [condition, holds] : checks)
    if (holds) conditions.push_back(condition);

  if (conditions.empty() && status.not_ready) conditions.push_back(cluster.leader == 0 ? no_leader : behind);
  return conditions;
}

std::string_view state_name(std::span<const Condition> conditions) {
  if (conditions.empty()) return "serving";
  return needs_operator(conditions.front()) ? "needs_operator" : "catching_up";
}

std::string_view reason_name(Condition condition) {
  constexpr std::string_view names[] = {"unreachable", "failed",    "fenced",       "halted",      "disk_full",
                                        "memory_full", "stalled",   "not_a_member", "lost_writes", "corrupt_journal",
                                        "wrong_clock", "replaying", "repairing",    "recovering",  "fetching_snapshot",
                                        "no_leader",   "behind"};
  static_assert(std::size(names) == std::to_underlying(Condition::behind) + 1);
  return names[std::to_underlying(condition)];
}

}  // namespace lockstep
