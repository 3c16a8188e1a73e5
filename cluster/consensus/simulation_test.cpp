// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>
#include <fmt/format.h>

#include <cstdio>
#include <string>

#include "base/testing/seeds.hpp"
#include "cluster/consensus/testing/simulated_cluster.hpp"

namespace lockstep::simulation_test {

using namespace lockstep::consensus;
using namespace lockstep::consensus::testing;

void run_seeds(const char* test, SimulationOptions options) {
  const lockstep::testing::Seeds seeds = lockstep::testing::chosen_seeds(12);
  SimulationStats sum;
  for (const std::uint64_t seed : seeds) {
    options.seed = seed;
    SimulatedCluster cluster(options);
    const std::string violation = cluster.run();
    CHECK_MESSAGE(violation.empty(),
                  fmt::format("{}\n{}reproduce with: LOCKSTEP_SEED={} build/main/tests/consensus_test -tc='{}'",
                              violation, cluster.describe(), options.seed, test));
    const SimulationStats& stats = cluster.stats();
    sum.acknowledged += stats.acknowledged;
    sum.messages += stats.messages;
    sum.terms += stats.terms;
    sum.crashes += stats.crashes;
    sum.snapshots += stats.snapshots;
    sum.installs += stats.installs;
    sum.changes += stats.changes;
    sum.transfers += stats.transfers;
    sum.recoveries += stats.recoveries;
  }
  const std::string text = fmt::format(
      "{}: {} acknowledged, {} messages, {} terms, {} crashes, {} snapshots, {} installed, {} membership changes, {} "
      "transfers, {} log tails lost",
      test, sum.acknowledged, sum.messages, sum.terms, sum.crashes, sum.snapshots, sum.installs, sum.changes,
      sum.transfers, sum.recoveries);
  if (seeds.size() > 12) std::puts(text.c_str());
  CHECK_MESSAGE(sum.acknowledged > 0, text);
}

/// Returns true if disabling the libraft workaround `rule` violates an invariant within `seeds` runs.
/// raft_rules_test.cpp covers the workarounds that random runs do not exercise.
bool is_found(bool RaftRules::* rule, SimulationOptions options, std::uint64_t seeds) {
  options.rules.*rule = false;
  for (options.seed = 1; options.seed <= seeds; ++options.seed)
    if (SimulatedCluster cluster(options); !cluster.run().empty()) return true;
  return false;
}

SimulationOptions with(bool snapshots, bool reorder, bool membership, bool lose_tail) {
  SimulationOptions options;
  options.snapshots = snapshots;
  options.reorder = reorder;
  options.membership = membership;
  options.lose_tail = lose_tail;
  return options;
}

TEST_CASE("Raft tolerates crashes and network faults") {
  run_seeds("Raft tolerates crashes and network faults", with(false, false, false, false));
}

TEST_CASE("Raft tolerates faults with snapshots enabled") {
  run_seeds("Raft tolerates faults with snapshots enabled", with(true, false, false, false));
}

TEST_CASE("Raft tolerates reordered and duplicated messages") {
  run_seeds("Raft tolerates reordered and duplicated messages", with(true, true, false, false));
}

TEST_CASE("Raft tolerates lost log tails") {
  run_seeds("Raft tolerates lost log tails", with(true, true, false, true));
}

TEST_CASE("Raft tolerates faults during membership changes") {
  run_seeds("Raft tolerates faults during membership changes", with(true, true, true, false));
}

TEST_CASE("the simulation detects disabled libraft workarounds") {
  CHECK(is_found(&RaftRules::clamp_in_flight, with(true, true, true, false), 300));
  CHECK(is_found(&RaftRules::monotonic_commit, with(false, false, false, false), 10));
  CHECK(is_found(&RaftRules::membership_first, with(true, true, true, false), 300));
  CHECK(is_found(&RaftRules::snapshot_within_durable, with(true, true, true, false), 30));
}

}  // namespace lockstep::simulation_test
