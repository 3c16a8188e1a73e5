// SPDX-License-Identifier: Apache-2.0
#include "lockstep/metrics.hpp"

#include <doctest/doctest.h>

#include "base/temporary_directory.hpp"
#include "lockstep/test_kit.hpp"
#include "test_messages_generated.h"

namespace lockstep::metrics_test {

using namespace testing;

struct Till {
  static constexpr auto name = "till";
  using Accepts = lockstep::Accepts<Deposit, Withdraw, Alarm>;

  struct Drawer {
    Map<std::uint64_t, std::int64_t> receipts;
  };
  Fixed<2> cash;
  Drawer drawer;

  using Metrics = lockstep::Metrics<Sum<"cash", &Till::cash>, Sum<"receipts", &Till::drawer, &Drawer::receipts>>;

  void on(const Deposit& m, Context& cx) {
    cash += Fixed<2>::of_units(m.amount());
    drawer.receipts[cx.seq()] = m.amount();
    if (m.amount() == 13) cx.refuse<Rejected>(0U, 0);
  }
  /// Moves cash to the till with the key `account`.
  void on(const Withdraw& m, Transaction& tx) {
    cash -= Fixed<2>::of_units(m.amount());
    tx.invoke<Deposit>(ref<Till>(m.account()), 0U, m.amount());
  }
  void on(const Alarm&, Context& cx) {
    cash = Fixed<2>::of(1000);
    cx.stop();
  }
};

TEST_CASE("a metric follows commits, refusals, transactions, stops and snapshots") {
  TestKit<Till> kit;
  CHECK(kit.metric<Till>("cash") == 0);
  kit.send<Deposit>(ref<Till>(1), 0U, 250);
  kit.send<Deposit>(ref<Till>(2), 0U, -50);
  CHECK(kit.metric<Till>("cash") == 2);

  kit.send<Deposit>(ref<Till>(1), 0U, 13);
  kit.send<Deposit>(ref<Till>(9), 0U, 13);
  kit.send<Withdraw>(ref<Till>(1), 2U, 13);
  kit.send<Withdraw>(ref<Till>(1), 3U, 100);
  CHECK(kit.metric<Till>("cash") == 2);
  CHECK(kit.metric<Till>("receipts") == 3);

  kit.send<Alarm>(ref<Till>(2), 0U);
  kit.send<Alarm>(ref<Till>(8), 0U);
  CHECK(kit.metric<Till>("cash") == 2.5);
  CHECK_THROWS_AS(static_cast<void>(kit.metric<Till>("other")), TestFailure);

  const auto directory = TemporaryDirectory::create("lockstep-").value();
  const TestKit<Till> restored({.snapshot = kit.save_snapshot(directory.path())});
  CHECK(restored.metric<Till>("cash") == 2.5);
  CHECK(restored.metric<Till>("receipts") == 2);
}

}  // namespace lockstep::metrics_test
