// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/placement.hpp"

#include <algorithm>
#include <numeric>
#include <tuple>
#include <vector>

#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

/// Returns the numbers of the shards by descending weight.
std::vector<std::uint32_t> heaviest_shards_first(std::span<const std::uint64_t> weights) {
  std::vector<std::uint32_t> order(weights.size());
  std::iota(order.begin(), order.end(), 0U);
  std::ranges::sort(order, {}, [&](std::uint32_t shard) { return std::tuple(UINT64_MAX - weights[shard], shard); });
  return order;
}

}  // namespace

Placement Placement::balanced(std::uint32_t executors, std::span<const std::uint64_t> loads,
                              std::span<const ShortAddress> likely_actors) {
  LOCKSTEP_ASSERT(executors != 0 && !loads.empty() && loads.size() <= shards_limit,
                  "a placement requires an executor and a valid number of shards");
  Placement placement(executors);
  std::vector<std::uint64_t> totals(executors);
  for (const std::uint32_t shard : heaviest_shards_first(loads)) {
    if (loads[shard] == 0) break;
    const auto least = std::ranges::min_element(totals);
    *least += loads[shard];
    placement.assign(shard, static_cast<std::uint32_t>(least - totals.begin()));
  }
  placement.spread_idle(loads, likely_actors);
  return placement;
}

void Placement::spread_idle(std::span<const std::uint64_t> loads, std::span<const ShortAddress> likely_actors) {
  const auto shards = static_cast<std::uint32_t>(loads.size());
  std::vector<std::vector<std::uint32_t>> likely_types(shards);  // The type of each likely actor, by shard.
  std::vector<std::uint64_t> likely_counts(shards);
  for (const ShortAddress& actor : likely_actors) {
    const std::uint32_t shard = shard_of(actor, shards);
    likely_types[shard].push_back(actor.type);
    ++likely_counts[shard];
  }

  struct Share {
    std::vector<std::uint32_t> likely_types;
    std::uint32_t idle_shards = 0;
    std::uint64_t load = 0;
  };
  std::vector<Share> shares(executors_);
  for (std::uint32_t shard = 0; shard < shards; ++shard) shares[executor_of(shard)].load += loads[shard];
  const auto quota = static_cast<std::uint32_t>((std::ranges::count(loads, 0U) + executors_ - 1) / executors_);
  for (const std::uint32_t shard : heaviest_shards_first(likely_counts)) {
    if (loads[shard] != 0) continue;
    const auto best = std::ranges::min_element(shares, {}, [&](const Share& share) {
      std::ptrdiff_t actors_of_same_type = 0;
      for (const std::uint32_t type : likely_types[shard])
        actors_of_same_type += std::ranges::count(share.likely_types, type);
      return std::tuple(share.idle_shards == quota, actors_of_same_type, share.idle_shards, share.load);
    });
    for (const std::uint32_t type : likely_types[shard]) best->likely_types.push_back(type);
    ++best->idle_shards;
    assign(shard, static_cast<std::uint32_t>(best - shares.begin()));
  }
}

}  // namespace lockstep
