// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>
#include <fmt/format.h>

#include <cstdio>

#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulation/crash_campaign.hpp"

namespace lockstep::crash_simulation_test {

using namespace lockstep::testing;

TEST_CASE("a burst of crashing requests is skipped after one round of restarts for each handler") {
  for (std::uint64_t seed = 1; seed <= 4; ++seed) {
    for (const std::uint32_t size : {0U, 1U, 3U}) {
      const CrashOutcome outcome = run_crash_burst(seed, size, seed % 2 == 0 ? 2 : 1);
      CHECK_MESSAGE(outcome.broken.empty(), "seed ", seed, ", size ", size, ": ", outcome.trace);
    }
  }
}

TEST_CASE("an acknowledged request that times out in a replay is not skipped") {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    const CrashOutcome outcome = run_slow_replay(seed, seed % 2 == 0 ? 0 : 3);
    CHECK_MESSAGE(outcome.broken.empty(), "seed ", seed, ": ", outcome.trace);
  }
}

TEST_CASE("the hashes from before a confirmed skip fence no member that has the skip") {
  using enum ThirdMember;
  for (const std::uint64_t seed : chosen_seeds(3)) {
    for (const ThirdMember third : {is_connected, is_down, is_fenced, has_no_crash}) {
      const CrashOutcome outcome = run_confirmed_skip(seed, third);
      CHECK_MESSAGE(outcome.broken.empty(), "seed ", seed, ", third member ", third, ": ", outcome.trace);
    }
  }
}

TEST_CASE("a confirmation on a stopped member lapses if its journal lacks an acknowledged request") {
  using enum MissedRequests;
  for (const std::uint64_t seed : chosen_seeds(3)) {
    for (const MissedRequests missed : {none, after_its_log, within_its_log}) {
      const CrashOutcome outcome = run_offline_skip(seed, missed);
      CHECK_MESSAGE(outcome.broken.empty(), "seed ", seed, ", missed requests ", missed, ": ", outcome.trace);
    }
  }
}

TEST_CASE("a member that was down before a crash neither halts the cluster, nor executes what it skips") {
  for (const std::uint64_t seed : chosen_seeds(8)) {
    const CrashOutcome outcome = run_absent_member(seed);
    CHECK_MESSAGE(outcome.broken.empty(), "seed ", seed, ": ", outcome.trace);
  }
}

TEST_CASE("no result that a client saw is undone by handlers that crash, loop and run slowly") {
  const Seeds seeds = chosen_seeds(5);
  CrashStats sum;
  for (const std::uint64_t seed : seeds) {
    const CrashOutcome outcome = run_crash_campaign(seed);
    CHECK_MESSAGE(outcome.broken.empty(), outcome.trace, "repeat with: LOCKSTEP_SEED=", seed,
                  " ./dev test crash_simulation");
    sum.results += outcome.stats.results;
    sum.skipped += outcome.stats.skipped;
    sum.crashes += outcome.stats.crashes;
    sum.repairs += outcome.stats.repairs;
  }
  std::puts(fmt::format("{} seeds: {} results checked, {} crashes, {} requests skipped, {} halts ended by the operator",
                        seeds.size(), sum.results, sum.crashes, sum.skipped, sum.repairs)
                .c_str());
  if (seeds.size() >= 40) CHECK((sum.skipped != 0 && sum.repairs != 0));
}

}  // namespace lockstep::crash_simulation_test
