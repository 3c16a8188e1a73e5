// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>
#include <fmt/format.h>

#include <cstdio>
#include <cstdlib>
#include <string>

#include "consensus/testing/simulated_cluster.hpp"

using namespace lockstep::consensus;
using namespace lockstep::consensus::testing;

namespace {

std::uint64_t from_environment(const char* name) {
  const char* const text = std::getenv(name);  // NOLINT(concurrency-mt-unsafe): one thread
  return text == nullptr ? 0 : std::strtoull(text, nullptr, 10);
}

/// LOCKSTEP_SEED=N runs that seed alone, LOCKSTEP_SEEDS=N the first N.
void run_seeds(const char* test, SimulationOptions options) {
  const std::uint64_t one = from_environment("LOCKSTEP_SEED");
  const std::uint64_t many = from_environment("LOCKSTEP_SEEDS");
  SimulationFigures sum;
  const std::uint64_t last = one != 0 ? one : many != 0 ? many : 12;
  for (options.seed = one != 0 ? one : 1; options.seed <= last; ++options.seed) {
    SimulatedCluster cluster(options);
    const std::string violation = cluster.run();
    CHECK_MESSAGE(violation.empty(),
                  fmt::format("{}\n{}again: LOCKSTEP_SEED={} build/test/consensus/consensus_simulation_test "
                              "-tc='{}'",
                              violation, cluster.describe(), options.seed, test));
    const SimulationFigures& figures = cluster.figures();
    sum.acknowledged += figures.acknowledged, sum.messages += figures.messages, sum.terms += figures.terms;
    sum.crashes += figures.crashes, sum.snapshots += figures.snapshots, sum.installs += figures.installs;
    sum.changes += figures.changes, sum.transfers += figures.transfers, sum.recoveries += figures.recoveries;
  }
  const std::string text = fmt::format(
      "{}: {} acknowledged, {} messages, {} terms, {} crashes, {} snapshots, {} installed, {} changes of members, {} "
      "transfers, "
      "{} tails lost",
      test, sum.acknowledged, sum.messages, sum.terms, sum.crashes, sum.snapshots, sum.installs, sum.changes,
      sum.transfers, sum.recoveries);
  if (many != 0) std::puts(text.c_str());
  CHECK_MESSAGE(sum.acknowledged > 0, text);
}

/// Whether the first seeds show that a rule is off. The rules not tried here need a script (raft_rules_test.cpp).
bool is_found(bool RaftRules::* rule, SimulationOptions options, std::uint64_t seeds) {
  options.rules.*rule = false;
  for (options.seed = 1; options.seed <= seeds; ++options.seed)
    if (SimulatedCluster cluster(options); !cluster.run().empty()) return true;
  return false;
}

SimulationOptions with(bool snapshots, bool reorder, bool membership, bool rot) {
  SimulationOptions options;
  options.snapshots = snapshots;
  options.reorder = reorder;
  options.membership = membership;
  options.rot = rot;
  return options;
}

}  // namespace

TEST_CASE("crashes, partitions and loss") {
  run_seeds("crashes, partitions and loss", with(false, false, false, false));
}

TEST_CASE("the same with snapshots") {
  run_seeds("the same with snapshots", with(true, false, false, false));
}

TEST_CASE("the same with snapshots, reordering and doubling") {
  run_seeds("the same with snapshots, reordering and doubling", with(true, true, false, false));
}

TEST_CASE("the same with lost tails") {
  run_seeds("the same with lost tails", with(true, true, false, true));
}

TEST_CASE("the same with changes of members") {
  run_seeds("the same with changes of members", with(true, true, true, false));
}

TEST_CASE("the simulation finds what some rules are for, truncation under writes in flight among it") {
  CHECK(is_found(&RaftRules::clamp_in_flight, with(true, true, true, false), 300));
  CHECK(is_found(&RaftRules::commit_never_falls, with(false, false, false, false), 10));
  CHECK(is_found(&RaftRules::membership_first, with(true, true, true, false), 300));
  CHECK(is_found(&RaftRules::snapshot_within_durable, with(true, true, true, false), 30));
}
