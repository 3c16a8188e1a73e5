// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/placement.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <random>
#include <vector>

namespace lockstep::placement_test {

using Loads = std::vector<std::uint64_t>;

std::uint64_t busiest(const Placement& placement, const Loads& loads) {
  Loads totals(placement.executors());
  for (std::uint32_t shard = 0; shard < loads.size(); ++shard) totals.at(placement.executor_of(shard)) += loads[shard];
  return std::ranges::max(totals);
}

TEST_CASE("equally busy shards and idle shards are both divided evenly") {
  for (std::uint32_t seed = 0; seed < 20; ++seed) {
    CAPTURE(seed);
    Loads loads(64);
    std::fill_n(loads.begin(), 16, 1000);
    std::ranges::shuffle(loads, std::mt19937(seed));
    const ShortAddress likely[] = {{seed, 0, 0}, {seed, 0, 1}};
    for (const std::uint32_t executors : {1U, 2U, 4U, 8U}) {
      const Placement placement = Placement::balanced(executors, loads, likely);
      CHECK(busiest(placement, loads) == 16'000 / executors);
      CHECK(busiest(placement, Loads(64, 1)) == 64 / executors);
    }
  }
}

TEST_CASE("the busiest shard gets an executor of its own") {
  const Loads loads{1, 2, 1, 2, 6};
  for (const std::uint32_t executors : {2U, 9U}) CHECK(busiest(Placement::balanced(executors, loads, {}), loads) == 6);
}

TEST_CASE("without loads, the likely actors of a type are divided evenly") {
  for (std::uint32_t type = 0; type < 2000; type += 100) {
    CAPTURE(type);
    Loads actors(64);
    std::vector<ShortAddress> likely;
    for (std::uint64_t key = 0; key < 16; ++key) likely.push_back({type, 0, key});
    for (const ShortAddress& actor : likely) ++actors[shard_of(actor, 64)];
    for (const std::uint32_t executors : {2U, 4U})
      CHECK(busiest(Placement::balanced(executors, Loads(64), likely), actors) == 16 / executors);
  }
}

}  // namespace lockstep::placement_test
