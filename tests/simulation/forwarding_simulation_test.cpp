// SPDX-License-Identifier: Apache-2.0
// Tests that clients behind one address keep exactly-once execution and linearizability under random faults.
#include <doctest/doctest.h>

#include <cstdint>

#include "tests/simulation/cluster_campaign.hpp"

namespace lockstep::forwarding_simulation_test {

using namespace lockstep::testing;

TEST_CASE("clients of a load balancer lose and repeat nothing under crashes and partitions") {
  std::uint64_t forwarded_replies = 0;
  for (const std::uint64_t seed : chosen_seeds(6)) {
    CAPTURE(seed);
    SimulatedMembers members(campaign_application(), 0, seed);
    members.before_starts([&members](NodeConfig& config) { put_behind_one_address(members, config); });
    members.found(3, seed);
    TestClients test_clients(members, 3, seed, 3);
    test_clients.use_load_balancer(seed);
    FaultInjector injector(members, seed, [&](std::uint32_t member) { test_clients.on_member_crash(member); });

    for (int step = 0; step < 12'000 && members.violation().empty(); ++step) {
      injector.step();
      reopen_pending(members, test_clients);
      test_clients.act();
      members.step();
    }

    REQUIRE_MESSAGE(members.violation().empty(), members.describe());
    injector.stop();
    require_convergence(members, test_clients);
    forwarded_replies += test_clients.forwarded_replies();
  }
  CHECK(forwarded_replies > 1000);
}

}  // namespace lockstep::forwarding_simulation_test
