// SPDX-License-Identifier: Apache-2.0
// Mutation tests: each injects a bug into a simulated cluster, which must then violate an expected invariant within a
// bounded number of seeds. Select one bug with -sc=NAME. See cluster/consensus/mutants_test.cpp for scripted Raft
// cases.
#include <doctest/doctest.h>

#include <algorithm>
#include <cstdio>
#include <string>
#include <vector>

#include "base/audit.hpp"
#include "tests/simulation/child_process.hpp"
#include "tests/simulation/cluster_campaign.hpp"
#include "tests/simulation/cluster_scenarios.hpp"
#include "tests/simulation/crash_campaign.hpp"
#include "tests/simulation/node_bugs.hpp"

namespace lockstep::cluster_mutants_test {

using namespace lockstep::testing;
using consensus::testing::engine_mutant;

using Invariants = std::vector<std::string_view>;

/// Runs one simulation. Returns the violated invariant and details, or an empty string.
using Scenario = std::string (*)(std::uint64_t seed, const EngineFaults& faults);

std::string verdict(const ClusterOracle& oracle) {
  return oracle.broken().empty() ? std::string() : fmt::format("{}\n{}", oracle.broken(), oracle.violation());
}
std::string campaign(std::uint64_t seed, const EngineFaults& faults) {
  ClusterCampaign campaign(campaign_application(), seed, faults);
  campaign.run();
  return verdict(campaign.members().oracle());
}
template <void (*happens)(SimulatedMembers&, TestClients&, std::uint64_t), Durability durability = Durability::fsync>
std::string directed(std::uint64_t seed, const EngineFaults& faults) {
  SimulatedMembers members(campaign_application(), 3, seed, faults, 0, nullptr, durability);
  TestClients test_clients(members, 3, seed, 3, 3);
  happens(members, test_clients, seed);
  if (members.violation().empty()) check_convergence(members, test_clients);
  return verdict(members.oracle());
}
/// Makes node 3's state differ from the others'. A correct cluster detects this and takes the node out of service.
std::string bias(std::uint64_t seed, const EngineFaults& faults) {
  SimulatedMembers members(application<BiasedBranch>(), 3, seed, faults);
  if (injected_bug != NodeBug::ignore_checkpoints) members.oracle().disable_state_checks();
  members.before_polls([](std::uint32_t member) { BiasedBranch::extra = member == 2 ? 1 : 0; });
  TestClients test_clients(members, 3, seed);
  test_clients.await_replies(300);
  return verdict(members.oracle());
}

template <std::uint32_t size>
std::string slow_replay(std::uint64_t seed, const EngineFaults& /*faults*/) {
  const CrashOutcome outcome = run_slow_replay(seed, size);
  return outcome.broken.empty() ? std::string() : fmt::format("{}\n{}", outcome.broken, outcome.violation);
}

struct Mutant {
  std::string_view name;
  Invariants breaks = {};  ///< The injected bug must violate one of these invariants.
  EngineFaults engine = {};
  NodeBug bug = NodeBug::none;
  Scenario scenario = campaign;
  std::uint64_t seeds = 100;  ///< Maximum number of seeds to try.
};

Mutant mutant_in_engine(std::string_view name, Invariants breaks, Scenario scenario = campaign) {
  return {
      .name = name, .breaks = std::move(breaks), .engine = {.wrap = engine_mutant(name).wrap}, .scenario = scenario};
}
Mutant mutant_in_node(std::string_view name, NodeBug bug, Invariants breaks, Scenario scenario = campaign) {
  return {.name = name, .breaks = std::move(breaks), .bug = bug, .scenario = scenario};
}
Mutant without_rule(std::string_view name, bool consensus::RaftRules::* rule, Invariants breaks,
                    Scenario scenario = campaign) {
  Mutant mutant{.name = name, .breaks = std::move(breaks), .scenario = scenario};
  mutant.engine.rules.*rule = false;
  return mutant;
}

/// A bug that makes members commit different entries can show up as a violation of any of these invariants.
const Invariants two_journals{invariant::same_journal, invariant::one_leader,      invariant::one_vote,
                              invariant::equal_states, invariant::members_stay_up, invariant::members_start};

std::vector<Mutant> mutants() {
  const Invariants changed_results{invariant::results_are_final};
  using consensus::RaftRules;
  using namespace scenarios;
  return {
      mutant_in_engine("stores no vote", two_journals),
      mutant_in_engine("counts rejections as votes", two_journals),
      mutant_in_engine("votes for an outdated log", two_journals),
      mutant_in_engine("acknowledges entries before they are durable", two_journals,
                       directed<followers_lose_what_they_were_sent>),
      mutant_in_engine("acknowledges unmatched entries",
                       {invariant::convergence, invariant::same_journal, invariant::members_stay_up}),
      // Committing without a quorum either stalls replication or conflicts with the next leader's log.
      mutant_in_engine("commits without a quorum", {invariant::same_journal, invariant::convergence,
                                                    invariant::members_stay_up, invariant::commit_monotonic}),
      mutant_in_engine("commits entries before they are durable", two_journals),
      mutant_in_engine("commits on receipt as a follower", two_journals),
      mutant_in_engine("commits unmatched entries", two_journals),
      mutant_in_engine("serves before applying its no-op entry", two_journals),
      mutant_in_engine("ignores the leader's commit index", {invariant::convergence}),
      without_rule("treats replaced in-flight writes as durable", &RaftRules::clamp_in_flight, two_journals,
                   directed<truncation_while_writes_are_in_flight>),
      without_rule("lets the commit index decrease", &RaftRules::monotonic_commit, {invariant::commit_monotonic},
                   directed<a_stream_restarts_below_the_commit_index>),
      without_rule("votes while recovering from a power cut", &RaftRules::unanimity_after_loss,
                   {invariant::same_journal}, directed<the_only_copy_is_cut_off, Durability::write>),
      mutant_in_node("treats the whole journal as committed on restart", NodeBug::restart_commits_all, two_journals),
      mutant_in_node("does not rewind the sequencer after truncation", NodeBug::skip_rewind, two_journals),
      // A follower may reject the decreasing timestamp, and stop, before the batch commits.
      mutant_in_node("forgets the previous batch's timestamp", NodeBug::drop_timestamps,
                     {invariant::time_monotonic, invariant::members_stay_up}),
      // This bug can also lose a reply, which violates `convergence`.
      mutant_in_node("does not deduplicate requests", NodeBug::skip_deduplication,
                     {invariant::exactly_once, invariant::convergence}),
      mutant_in_node("serves queries without confirming leadership", NodeBug::skip_leadership_check,
                     {invariant::linearizable}, directed<leaders_are_cut_off>),
      mutant_in_node("ignores state hash mismatches", NodeBug::ignore_checkpoints, {invariant::equal_states}, bias),
      mutant_in_node("skips a batch that was released", NodeBug::skip_released_batch, changed_results, slow_replay<3>),
      mutant_in_node("trusts an unsynced crash record", NodeBug::trust_unsynced_file, changed_results, slow_replay<0>),
  };
}

struct Found {
  std::string violated;  ///< Empty if no invariant was violated.
  std::string text;
};

Found run(std::uint64_t seed, const Mutant& mutant, bool has_cross_checks = true) {
  const ChildResult child = run_in_child(120, [&] {
    injected_bug = mutant.bug;
    cross_checks_are_muted = !has_cross_checks;
    std::string result = mutant.scenario(seed, mutant.engine);
    // Ignore the result if the injected bug never ran, because the bug cannot have caused it.
    if (mutant.bug == NodeBug::none || intercepted_calls != 0) return result;
    return std::string("\nthe linker wrap intercepted no call; see runtime_wrapped_sources in runtime/meson.build");
  });
  if (!child.ended) return {std::string(invariant::members_stay_up), child.output};
  const std::size_t end = child.output.find('\n');
  if (end == std::string::npos) return {};
  return {child.output.substr(0, end), child.output.substr(end + 1)};
}

TEST_CASE("each injected bug violates its expected invariant and a correct node violates none") {
  for (const Mutant& mutant : mutants()) {
    SUBCASE(std::string(mutant.name).c_str()) {
      Found found;
      std::uint64_t seed = 0;
      // A seed may expose the bug through another invariant first.
      while (std::ranges::count(mutant.breaks, found.violated) == 0 && seed < mutant.seeds)
        found = run(++seed, mutant, /*has_cross_checks=*/false);
      std::puts(fmt::format("{}: {} seeds, {}: {}", mutant.name, seed, found.violated, found.text).c_str());
      CHECK_MESSAGE(std::ranges::count(mutant.breaks, found.violated) == 1, found.violated, ": ", found.text);
      const Found valid = run(seed, {.name = mutant.name, .scenario = mutant.scenario});
      CHECK_MESSAGE(valid.violated.empty(), valid.violated, ": ", valid.text);
    }
  }
}

TEST_CASE("for at least half of the injected bugs, an assertion fails before the oracle sees a violation") {
  for (const bool is_in_node : {false, true}) {
    std::size_t total = 0;
    std::size_t asserted = 0;
    for (const Mutant& mutant : mutants()) {
      if ((mutant.bug != NodeBug::none) != is_in_node) continue;
      Found found;
      for (std::uint64_t seed = 1; found.violated.empty() && seed <= mutant.seeds; ++seed) found = run(seed, mutant);
      ++total;
      if (found.text.contains("assertion failed")) ++asserted;
    }
    MESSAGE(fmt::format("assertions find {} of {} bugs in the {}", asserted, total, is_in_node ? "node" : "engine"));
    CHECK(2 * asserted >= total);
  }
}

}  // namespace lockstep::cluster_mutants_test
