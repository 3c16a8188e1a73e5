// SPDX-License-Identifier: Apache-2.0
#include "regions.hpp"

#include <doctest/doctest.h>

#include <lockstep/test_kit.hpp>

namespace regions::regions_test {

TEST_CASE("a transfer reaches another region, or is refunded") {
  lockstep::TestKit<Branch, Link> us, eu;
  lockstep::TestRelay relay({{"us", us}, {"eu", eu}});
  const auto payer = lockstep::ref<Branch>(1);
  us.send<Deposit>(payer, 1U, 100U);
  us.send<Transfer>(payer, 1U, "eu", 2U, 30U);
  us.send<Transfer>(payer, 1U, "mars", 2U, 5U);
  CHECK(us.state(payer)["unsettled_cents"].as<int>() == 30);

  relay.run();
  CHECK(us.state(payer)["accounts[1]"].as<int>() == 70);
  CHECK(eu.state(lockstep::ref<Branch>(2))["accounts[2]"].as<int>() == 30);
}

TEST_CASE("one kit can stand for all regions") {
  lockstep::TestKit<Branch, Link> kit;
  lockstep::TestRelay relay({{"us", kit}, {"eu", kit}});
  const auto payer = lockstep::ref<Branch>(1);
  kit.send<Deposit>(payer, 1U, 100U);
  kit.send<Transfer>(payer, 1U, "eu", 2U, 30U);
  kit.send<Transfer>(payer, 1U, "us", 2U, 5U);
  relay.run();
  CHECK(kit.state(lockstep::ref<Branch>(2))["accounts[2]"].as<int>() == 35);
}

}  // namespace regions::regions_test
