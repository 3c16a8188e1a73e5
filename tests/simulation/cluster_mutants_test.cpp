// SPDX-License-Identifier: Apache-2.0
// Faults put back into whole nodes, one after the other: each has to be found, by the promise it breaks, within so many
// seeds of a course of events that sound nodes survive. What engines get wrong and no seed drawn at random shows is in
// consensus/mutants_test.cpp.
#include <doctest/doctest.h>

#include <algorithm>
#include <cstdio>
#include <string>
#include <vector>

#include "tests/simulation/apart.hpp"
#include "tests/simulation/cluster_campaign.hpp"
#include "tests/simulation/cluster_scenarios.hpp"

using namespace lockstep;
using namespace lockstep::testing;
using consensus::testing::engine_mutant;

namespace {

using Invariants = std::vector<std::string_view>;

/// What happens to a cluster, with faulty members or without. What was broken, and how; empty if nothing was.
using Scenario = std::string (*)(std::uint64_t seed, const EngineFaults& faults);

std::string verdict(const ClusterOracle& oracle) {
  return oracle.broken().empty() ? std::string() : fmt::format("{}\n{}", oracle.broken(), oracle.complaint());
}
std::string campaign(std::uint64_t seed, const EngineFaults& faults) {
  ClusterCampaign campaign(campaign_application(), seed, faults);
  campaign.run();
  return verdict(campaign.members().oracle());
}
template <void (*happens)(SimulatedMembers&, TestClients&, std::uint64_t)>
std::string directed(std::uint64_t seed, const EngineFaults& faults) {
  SimulatedMembers members(campaign_application(), 3, seed, faults);
  TestClients test_clients(members, 3, seed, 3, 3);
  happens(members, test_clients, seed);
  if (members.complaint().empty()) check_in_peace(members, test_clients);
  return verdict(members.oracle());
}
/// Member 3's actors read something of their own host. Sound members find that out and are fenced, which is no fault.
std::string bias(std::uint64_t seed, const EngineFaults& faults) {
  SimulatedMembers members(application<BiasedBranch>(), 3, seed, faults);
  if (!product_seams().agreement_hears_nothing) members.oracle().leave_states_to_members();
  members.before_polls([](std::uint32_t member) { BiasedBranch::extra = member == 2 ? 1 : 0; });
  TestClients test_clients(members, 3, seed);
  members.wait([&] { return test_clients.act(), test_clients.replied() > 300; });
  return verdict(members.oracle());
}

struct Mutant {
  std::string_view name;
  Invariants breaks = {};  ///< one of these
  EngineFaults engine = {};
  bool ProductSeams::* seam = nullptr;
  Scenario scenario = campaign;
  std::uint64_t seeds = 100;  ///< within which it has to be found
};

Mutant of_engine(std::string_view name, Invariants breaks, Scenario scenario = campaign) {
  return {
      .name = name, .breaks = std::move(breaks), .engine = {.wrap = engine_mutant(name).wrap}, .scenario = scenario};
}
Mutant of_node(std::string_view name, bool ProductSeams::* seam, Invariants breaks, Scenario scenario = campaign) {
  return {.name = name, .breaks = std::move(breaks), .seam = seam, .scenario = scenario};
}
Mutant without_rule(std::string_view name, bool consensus::RaftRules::* rule, Invariants breaks,
                    Scenario scenario = campaign) {
  Mutant mutant{.name = name, .breaks = std::move(breaks), .scenario = scenario};
  mutant.engine.rules.*rule = false;
  return mutant;
}

/// Two members that differ in what is committed may be seen as such, or trip over it first.
const Invariants two_journals{promise::same_journal, promise::one_leader,   promise::one_vote,
                              promise::equal_states, promise::members_live, promise::members_start};

std::vector<Mutant> mutants() {
  using consensus::RaftRules;
  using namespace scenarios;
  return {
      of_engine("stores no vote", two_journals),
      of_engine("takes a refusal for a vote", two_journals),
      of_engine("votes for a log that lacks what it has", two_journals),
      of_engine("acknowledges before its disk has it", two_journals, directed<followers_lose_what_they_were_sent>),
      of_engine("acknowledges what it has not compared",
                {promise::convergence, promise::same_journal, promise::members_live}),
      // The others may never follow it any more, or another leads, and it was too fast.
      of_engine("commits by its own disk alone",
                {promise::same_journal, promise::convergence, promise::members_live, promise::commit_stays}),
      of_engine("commits before any disk has it", two_journals),
      of_engine("commits what it is sent, as a follower", two_journals),
      of_engine("commits what it has not compared", two_journals),
      of_engine("takes itself for settled at once", two_journals),
      of_engine("tells no follower what is committed", {promise::convergence}),
      without_rule("forgets that a write under way was replaced", &RaftRules::clamp_in_flight, two_journals,
                   directed<truncation_while_writes_are_in_flight>),
      without_rule("lets the commit index fall", &RaftRules::commit_never_falls, {promise::commit_stays}),
      of_node("takes its whole journal for committed at a start", &ProductSeams::restart_commits_all, two_journals),
      of_node("lets its sequencer go on behind what was taken back", &ProductSeams::takes_nothing_back, two_journals),
      of_node("stamps behind an older stamp than the last", &ProductSeams::stamps_are_forgotten,
              {promise::time_goes_on}),
      of_node("runs a request of a session whenever it comes", &ProductSeams::sessions_remember_nothing,
              {promise::exactly_once, promise::convergence}),  // a second answer has nobody who waits for it
      of_node("answers queries without asking whether it still leads", &ProductSeams::leaders_ask_nobody,
              {promise::linearizable}, directed<leaders_are_cut_off>),
      of_node("hears nothing of states that differ", &ProductSeams::agreement_hears_nothing, {promise::equal_states},
              bias),
  };
}

struct Found {
  std::string promised;  ///< empty: nothing
  std::string text;
};

Found run(std::uint64_t seed, const Mutant& mutant) {
  const Apart apart = run_apart(120, [&] {
    if (mutant.seam != nullptr) product_seams().*mutant.seam = true;
    return mutant.scenario(seed, mutant.engine);
  });
  if (!apart.ended) return {std::string(promise::members_live), apart.said};
  const std::size_t end = apart.said.find('\n');
  if (end == std::string::npos) return {};
  return {apart.said.substr(0, end), apart.said.substr(end + 1)};
}

}  // namespace

TEST_CASE("each faulty node is found by the promise it breaks, where a sound one keeps all") {
  for (const Mutant& mutant : mutants()) {
    CAPTURE(mutant.name);
    Found found;
    std::uint64_t seed = 0;
    while (found.promised.empty() && seed < mutant.seeds) found = run(++seed, mutant);
    std::puts(fmt::format("{}: {} seeds, {}: {}", mutant.name, seed, found.promised, found.text).c_str());
    CHECK_MESSAGE(std::ranges::count(mutant.breaks, found.promised) == 1, found.promised, ": ", found.text);
    const Found valid = run(seed, {.name = mutant.name, .scenario = mutant.scenario});
    CHECK_MESSAGE(valid.promised.empty(), valid.promised, ": ", valid.text);
  }
}
