// SPDX-License-Identifier: Apache-2.0
#include "server/upgrade/state_trial.hpp"

#include <doctest/doctest.h>

#include <stdexcept>

#include "base/testing/results.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "lockstep/test_kit.hpp"
#include "replay/core/replay_start.hpp"
#include "test_messages_generated.h"

namespace lockstep::state_trial_test {

using namespace lockstep::testing;

struct Original {
  static constexpr auto name = "account";
  using Accepts = lockstep::Accepts<Deposit>;

  std::int64_t balance = 0;
  std::int64_t held = 0;

  void on(const Deposit& m, Context&) {
    balance = m.amount();
    held = 5;
  }
};

/// The hook changes the unit. A faulty one converts only the amount that is held.
template <bool is_faulty>
struct Rescaled {
  static constexpr auto name = "account";
  using Accepts = lockstep::Accepts<Deposit>;

  std::int64_t balance = 0;
  std::int64_t held = 0;

  void on(const Deposit&, Context&) {}
  void migrate(From<1>, StateView) {
    held *= 100;
    if (!is_faulty) balance *= 100;
  }
  void invariants(Invariants& check) const { check("holds are covered", held <= balance); }
};

/// upgraded() fills a new field if the balance is at least `min_filled`, and traps if the balance is negative.
template <std::int64_t min_filled>
struct Backfilled {
  static constexpr auto name = "account";
  using Accepts = lockstep::Accepts<Deposit>;

  std::int64_t balance = 0;
  std::int64_t held = 0;
  std::int64_t available = 0;

  void on(const Deposit&, Context&) {}
  void upgraded(From<1>, Context&) {
    if (balance < 0) throw std::runtime_error("the account is overdrawn");
    if (balance >= min_filled) available = balance - held;
  }
  void invariants(Invariants& check) const { check("the parts add up", available + held == balance); }
};

/// Returns the warnings of a trial on accounts with these balances, or "rejected: " and the error.
template <class Next>
std::string trial_of(std::initializer_list<std::int64_t> balances) {
  const ScratchDirectory directory;
  TestKit<Original> kit;
  std::uint64_t key = 0;
  for (const std::int64_t balance : balances) kit.send<Deposit>(ref<Original>(++key), 0U, balance);

  PosixDisk disk;
  ReplayStart old = must(start_from_snapshot(disk, kit.save_snapshot(directory.path())));
  const Application next = application<Next>().as_release(2);
  const UpgradePlan plan = plan_upgrade(application<Original>().manifest(), next);
  REQUIRE(needs_trial(next, plan));
  const auto warnings = try_migrated_state(*old.snapshot, next, Genesis(*old.genesis, next.digest()), plan);
  return warnings ? join(*warnings, "\n") : "rejected: " + warnings.error().message;
}

TEST_CASE("a trial rejects a hook that breaks an invariant") {
  CHECK(trial_of<Rescaled<false>>({7, 8}) == "");
  CHECK(trial_of<Rescaled<true>>({7, 8, 900}) ==
        "rejected: the upgrade breaks the invariant \"holds are covered\" of account/1 and of 1 more actor; correct "
        "its migrate() or upgraded()");
}

TEST_CASE("a trial tells new violations from old ones") {
  CHECK(trial_of<Rescaled<false>>({7, 1}) ==
        "the old data already breaks the invariant \"holds are covered\" of account/2");
  CHECK(trial_of<Rescaled<true>>({900, 1}).starts_with("the old data already breaks"));
  CHECK(trial_of<Rescaled<true>>({7, 1}).starts_with(
      "rejected: the upgrade breaks the invariant \"holds are covered\" of account/1;"));
}

TEST_CASE("a trial checks the invariants after upgraded()") {
  CHECK(trial_of<Backfilled<0>>({7, 8, 9}) == "");
  CHECK(trial_of<Backfilled<9>>({7, 8, 9}).starts_with("rejected: the migrated state breaks the invariant"));
  CHECK(trial_of<Backfilled<8>>({7, 8, 9}).starts_with("the old data probably breaks the invariant"));
}

TEST_CASE("a trial rejects an upgraded() that traps") {
  const std::string result = trial_of<Backfilled<0>>({7, -1, -2});
  CHECK(result.starts_with("rejected: upgraded() causes 2 traps"));
  CHECK(result.contains("the account is overdrawn"));
}

}  // namespace lockstep::state_trial_test
