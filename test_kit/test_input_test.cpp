// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/repair/skips.hpp"
#include "journal/repair/slice.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "lockstep/test_kit.hpp"
#include "replay/testing/journal_directory.hpp"
#include "runtime/testing/purse.hpp"

namespace lockstep::test_input_test {

using namespace std::chrono_literals;
using namespace testing;

/// Without the fix, a negative deposit can overdraw the account.
template <bool is_fixed>
struct Account {
  static constexpr auto name = "account";
  using Accepts = lockstep::Accepts<Deposit, Look>;

  std::int64_t balance = 0;

  void start(Context& cx) { cx.every<Deposit>(1h, 0U, 1000); }
  void on(const Deposit& m, Context& cx) {
    if (!is_fixed || balance + m.amount() >= 0) balance += m.amount();
    cx.reply<Count>(balance);
  }
  void on(const Look&, Query& query) const { query.reply<Count>(balance); }
};
constexpr auto account = ref<Account<true>>(1);

/// A recorded part of a journal that starts with a balance of 100. The request at seq 8 overdraws the account. It
/// shares a batch with seq 7, which is from another client.
struct Incident {
  Incident() {
    const Application& faulty = application<Account<false>>();
    MemoryJournal journal(Genesis({.shards = 1, .checkpoint_interval = 1}, faulty.digest()), faulty.schema_id(), 0);
    const std::array sessions{journal.add_session_open(1, route_id(1, 0, 1), 0),
                              journal.add_session_open(2, route_id(1, 0, 2), 0)};
    MessageBuilder builder(256);
    std::uint64_t request = 0;
    for (const auto& amounts : std::vector<std::vector<int>>{{100}, {4, 6}, {5, -500}, {1}}) {
      const auto time_ns = static_cast<std::int64_t>(++request);
      for (std::size_t i = 0; i < amounts.size(); ++i)
        journal.add({account.address(), message_id<Deposit>, Requester::of_session(sessions[i]), request},
                    builder.encode<Deposit>(0U, amounts[i]), time_ns);
      journal.seal(time_ns);
    }
    REQUIRE(write_data_directory(disk, scratch.path() + "/node", faulty, journal, {2}));
    REQUIRE(must(cut_slice(disk, {.from = scratch.path() + "/node", .to = slice, .first_seq = 5})).snapshot == 2);
  }

  PosixDisk disk;
  ScratchDirectory scratch;
  std::string slice = scratch.path() + "/slice";
};

std::int64_t balance_in(const TestKitCore& kit) {
  return kit.state(account)["balance"].as<std::int64_t>();
}

TEST_CASE_FIXTURE(Incident, "a test can start at the last snapshot before a position") {
  const std::string node = scratch.path() + "/node";
  CHECK(TestKit<Account<false>>({.journal = node, .from = "8"}).state(account)["balance"].as<std::int64_t>() == 100);
  CHECK_THROWS_WITH(TestKit<Account<false>>({.journal = node, .from = "80"}), doctest::Contains("after the end"));
}

TEST_CASE_FIXTURE(Incident, "a journal slice reproduces an incident") {
  TestKit<Account<false>> kit({.journal = slice});
  CHECK(balance_in(kit) == 100);
  CHECK_THROWS_WITH(kit.expect_recorded_hashes(), doctest::Contains("no hash"));
  kit.replay_before(8);
  CHECK(balance_in(kit) == 110);
  kit.replay_through(8);
  kit.expect<Count>([](const Count& reply) { CHECK(reply.value() == -385); });
  CHECK_THROWS_WITH(kit.replay_through(7), doctest::Contains("already passed"));
  kit.replay_all();
  kit.expect_none();
  kit.expect_recorded_hashes();
}

TEST_CASE_FIXTURE(Incident, "a fixed handler runs a journal slice, and the test continues with its own input") {
  TestKit<Account<true>> kit({.journal = slice});
  kit.query<Look>(account, 0U);
  kit.expect<Count>([](const Count& reply) { CHECK(reply.value() == 100); });
  kit.replay_through(Time(2ns));
  kit.expect_recorded_hashes();
  kit.replay_through(8);
  kit.expect<Count>([](const Count& reply) { CHECK(reply.value() == 115); });
  CHECK_THROWS_WITH(kit.expect_recorded_hashes(), doctest::Contains("differs"));
  kit.advance(1h);  // The timer comes from the snapshot.
  kit.send<Deposit>(account, 0U, 2);
  kit.expect<Count>([](const Count& reply) { CHECK(reply.value() == 1117); });
  CHECK_THROWS_WITH(kit.replay_all(), doctest::Contains("after send()"));
}

/// Release 2 counts the deposits, and stores the balance in another unit.
struct CountingAccount {
  static constexpr auto name = "account";
  using Accepts = lockstep::Accepts<Deposit>;
  using Retires = lockstep::Retires<"balance">;

  std::int64_t deposits = 0;
  std::int64_t mills = 0;

  void migrate(From<1>, StateView old) { mills = 10 * old["balance"].as<std::int64_t>(); }
  void on(const Deposit& m, Context& cx) {
    ++deposits;
    mills += 10 * m.amount();
    cx.reply<Count>(mills / 10);
  }
};

TEST_CASE_FIXTURE(Incident, "a later release migrates a journal slice") {
  for (const std::uint32_t release : {2U, 5U}) {
    TestKit<CountingAccount> kit({.journal = slice, .release = release});
    kit.replay_through(8);
    kit.expect<Count>([](const Count& reply) { CHECK(reply.value() == -385); });
    CHECK(kit.state(account)["deposits"].as<int>() == 4);
    CHECK_THROWS_WITH(kit.expect_recorded_hashes(), doctest::Contains("cannot be compared"));
  }
}

TEST_CASE_FIXTURE(Incident, "a test can run the invocations that an operator skipped") {
  REQUIRE(store_skip(disk, slice, {{4, 0, 2}}));
  for (const bool run_skipped : {false, true}) {
    TestKit<Account<false>> kit({.journal = slice, .run_skipped = run_skipped});
    kit.replay_all();
    CHECK(balance_in(kit) == (run_skipped ? -384 : 116));
  }
}

TEST_CASE_FIXTURE(Incident, "a test fails on a slice of another application or a position outside the slice") {
  CHECK_THROWS_WITH(TestKit<Purse>({.journal = slice}), doctest::Contains("actor account would be lost"));
  TestKit<Account<true>> kit({.journal = slice});
  CHECK_THROWS_WITH(kit.replay_through(2), doctest::Contains("available"));
  CHECK_THROWS_WITH(kit.replay_through(99), doctest::Contains("available"));
}

}  // namespace lockstep::test_input_test
