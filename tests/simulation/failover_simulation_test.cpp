// SPDX-License-Identifier: Apache-2.0
// Tests which events replace a leader before the election timeout. All times are simulated.
#include <doctest/doctest.h>

#include <cstdint>
#include <random>

#include "tests/simulation/cluster_campaign.hpp"

namespace lockstep::failover_simulation_test {

using namespace lockstep::testing;
using Crash = SimulatedMembers::Crash;

constexpr std::int64_t ms = 1'000'000;
constexpr std::uint32_t election_ms = 1000;

/// A cluster under load, with the election timeout of cloud disks.
struct ServingCluster {
  ServingCluster(std::uint32_t size, std::uint64_t seed, bool has_one_address = false)
      : members(campaign_application(), 0, seed), clients(members, 3, seed, 3) {
    members.before_starts([this, has_one_address](NodeConfig& config) {
      config.election_ms = election_ms;
      if (has_one_address) put_behind_one_address(members, config);
    });
    members.found(size, seed);
    if (has_one_address) clients.use_load_balancer(seed);

    REQUIRE_MESSAGE(clients.await_replies(50), members.describe());
    clients.run_for(200 * ms);
  }

  [[nodiscard]] std::uint32_t leader() const { return members.leader().value(); }
  [[nodiscard]] consensus::Term term() const { return members.status(leader()).value().term; }

  SimulatedMembers members;
  TestClients clients;
};

TEST_CASE("a leader whose process ends is replaced long before the election timeout, without a split vote") {
  for (const std::uint64_t seed : chosen_seeds(6)) {
    CAPTURE(seed);
    ServingCluster cluster(seed % 2 == 0 ? 5 : 3, seed, /*has_one_address=*/seed % 3 == 0);
    const std::uint32_t old_leader = cluster.leader();
    const consensus::Term old_term = cluster.term();

    cluster.clients.kill(old_leader, Crash::process_crash);
    const auto has_leader = [&] { return cluster.members.leader().has_value(); };
    REQUIRE_MESSAGE(cluster.clients.run_until(has_leader, 80 * ms), cluster.members.describe());
    CHECK(cluster.term() == old_term + 1);
    CHECK(cluster.clients.await_replies(10, 30 * ms));

    cluster.members.start(old_leader);
    require_convergence(cluster.members, cluster.clients);
  }
}

TEST_CASE("a leader whose host is silent is replaced only after the election timeout") {
  ServingCluster cluster(3, 1);
  const std::uint32_t old_leader = cluster.leader();
  const consensus::Term old_term = cluster.term();
  const auto has_successor = [&] { return cluster.members.leader() && cluster.term() != old_term; };

  SUBCASE("its connections stay open") {}
  SUBCASE("its connections are reset first") {
    cluster.members.fabric().reset_all();
    cluster.members.step();
  }
  cluster.members.isolate(old_leader);

  CHECK_FALSE(cluster.clients.run_until(has_successor, election_ms * ms * 9 / 10));
  CHECK(cluster.clients.run_until(has_successor));
}

TEST_CASE("resets of connections depose no leader") {
  for (const std::uint64_t seed : chosen_seeds(2)) {
    CAPTURE(seed);
    ServingCluster cluster(seed % 2 == 0 ? 5 : 3, seed);
    const consensus::Term term = cluster.term();
    PeerFabric& fabric = cluster.members.fabric();
    std::mt19937_64 random(seed);

    for (int burst = 0; burst != 12; ++burst) {
      for (std::uint64_t resets = 1 + random() % 3; resets != 0; --resets) {
        random() % 2 == 0 ? fabric.reset_all() : fabric.tear_one();
        cluster.clients.run_for(static_cast<std::int64_t>(random() % (5 * ms)));
      }
      fabric.reset_all();  // Ends the half-open connections, which only a timeout would.
      REQUIRE_MESSAGE(cluster.clients.await_replies(20), cluster.members.describe());
      cluster.clients.run_for(static_cast<std::int64_t>(random() % (300 * ms)));
    }

    CHECK(cluster.term() == term);
    require_convergence(cluster.members, cluster.clients);
  }
}

}  // namespace lockstep::failover_simulation_test
