// SPDX-License-Identifier: Apache-2.0
#include "lockstep/access.hpp"

#include <doctest/doctest.h>

#include <string>
#include <vector>

#include "actors/src/state/upgrade_plan.hpp"
#include "lockstep/test_kit.hpp"
#include "test_messages_generated.h"

namespace lockstep::access_test {

using namespace testing;

constexpr Principal alice = first_user + 1;
constexpr Principal bob = first_user + 2;

template <class Accepted, class Streams>
struct Safe {
  static constexpr auto name = "safe";
  using Accepts = Accepted;
  using PublicStreams = Streams;

  std::int64_t direct_deposits = 0;
  Stream<256, Count> audit, statement;

  void on(const Deposit&, Context& cx) {
    direct_deposits += cx.is_from_client() ? 1 : 0;
    cx.reply<Count>(direct_deposits);
  }
  void on(const Withdraw& m, Transaction& tx) {
    if (const Count* const count = tx.invoke<Deposit, Count>(ref<Safe>(m.account()), 0U, 0)) tx.reply<Count>(*count);
  }
  void on(const Look&, Query& q) const { q.reply<Count>(direct_deposits); }
};

using Guarded =
    Safe<Accepts<Deposit, ForOwner<Withdraw>, ForUsers<Look>>, PublicStreams<"audit", for_owner("statement")>>;
using Changed = Safe<Accepts<ForUsers<Deposit>, Withdraw, ForUsers<Look>>,
                     PublicStreams<for_users("audit"), for_owner("statement")>>;

TEST_CASE("TestKit rejects what a node would, and the rules do not apply between actors") {
  TestKit<Guarded> kit;
  kit.act_as(alice);
  kit.send<Deposit>(ref<Guarded>(alice), 0U, 0);
  kit.expect_forbidden();
  kit.send<Withdraw>(ref<Guarded>(bob), 0U, 0);
  kit.expect_forbidden();
  CHECK_THROWS_AS(static_cast<void>(kit.state(ref<Guarded>(alice))), TestFailure);

  kit.send<Withdraw>(ref<Guarded>(alice), bob, 0);
  kit.expect<Count>([](const Count& m) { return m.value() == 0; });
  kit.query<Look>(ref<Guarded>(bob), 0U);
  kit.expect<Count>();
  CHECK_NOTHROW(static_cast<void>(kit.events(ref<Guarded>(alice), "statement")));
  CHECK_THROWS_AS(static_cast<void>(kit.events(ref<Guarded>(bob), "statement")), TestFailure);
  CHECK_THROWS_AS(static_cast<void>(kit.events(ref<Guarded>(alice), "audit")), TestFailure);

  kit.act_as(7);
  kit.send<Deposit>(ref<Guarded>(bob), 0U, 0);
  CHECK_THROWS_WITH(kit.expect_forbidden(), doctest::Contains("expected the error forbidden"));
  CHECK(kit.state(ref<Guarded>(bob))["direct_deposits"].as<std::int64_t>() == 1);
}

TEST_CASE("the plan of an upgrade lists each change of access, and warns of a loss") {
  const UpgradePlan plan = plan_upgrade(application<Guarded>().manifest(), application<Changed>().as_release(2));
  CHECK(plan.is_compatible());
  std::vector<std::string> changes = plan.changes;
  std::erase_if(changes, [](const std::string& change) { return !change.starts_with("actor "); });
  CHECK(changes ==
        std::vector<std::string>{
            "actor safe: message lockstep.testing.Deposit is open to services and all users, instead of services",
            "actor safe: message lockstep.testing.Withdraw is open to services, instead of services and the owner",
            "actor safe: stream audit is open to services and all users, instead of services"});
  REQUIRE(plan.warnings.size() == 1);
  CHECK(plan.warnings[0].contains("lose access to message lockstep.testing.Withdraw;"));
}

}  // namespace lockstep::access_test
