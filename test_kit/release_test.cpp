// SPDX-License-Identifier: Apache-2.0
/// Tests what a release can change besides fields: the history of hooks, upgraded(), type names and timers.

#include <doctest/doctest.h>

#include <stdexcept>
#include <string>

#include "actors/src/state/upgrade_plan.hpp"
#include "base/text.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "lockstep/test_kit.hpp"
#include "runtime/executor/executor.hpp"
#include "test_messages_generated.h"

namespace lockstep::release_test {

using namespace std::chrono_literals;
using namespace testing;

enum Op : std::uint32_t { create_many, set_timers, cancel_alarms, invoke, invoke_and_fail, pass_on };

/// The changes that a release of Gauge has.
enum Change : std::uint32_t { first_hook = 1, second_hook = 2, new_name = 4, no_alarms = 8, no_renames = 16 };

template <std::uint32_t changes = 0>
struct Gauge {
  static constexpr bool has(Change change) { return (changes & change) != 0; }

  static constexpr auto name = has(new_name) ? "sensor" : "gauge";
  using Renames =
      std::conditional_t<has(new_name) && !has(no_renames), lockstep::Renames<"gauge", "sensor">, lockstep::Renames<>>;
  using Retires = std::conditional_t<has(no_alarms), lockstep::Retires<"lockstep.testing.Alarm">, lockstep::Retires<>>;
  using Accepts = lockstep::Accepts<Pass, Bump>;
  using Receives = std::conditional_t<has(no_alarms), lockstep::Receives<Accrue>, lockstep::Receives<Accrue, Alarm>>;
  using Sends = lockstep::Sends<Bump>;

  std::int64_t level = 0;
  std::int64_t alarms = 0;
  std::int64_t accruals = 0;
  Ref<Gauge> neighbor;
  Stream<4096, Count> levels;

  void on(const Pass& m, Context& cx) {
    if (m.hops() == set_timers) {
      cx.every<Alarm>(1min, 1U);
      cx.after<Alarm>(90s, 100U);
      cx.every<Accrue>(1min, 1U);
      neighbor = ref<Gauge>(2);
    }
    if (m.hops() == cancel_alarms) cx.reply<Count>(cx.cancel<Alarm>());
    if (m.hops() == pass_on) cx.send<Bump>(neighbor, 1);
  }
  void on(const Bump& m, Context& cx) {
    level += m.amount();
    cx.publish<Count>(levels, level);
  }
  void on(const Alarm& m, Context&)
    requires(!has(no_alarms))
  {
    alarms += static_cast<std::int64_t>(m.tag());
  }
  void on(const Accrue&, Context&) { ++accruals; }

  void migrate(From<1>, StateView)
    requires(has(first_hook))
  {
    level *= 100;
  }
  void migrate(From<2>, StateView)
    requires(has(second_hook))
  {
    level += 1;
  }
};

template <class Old, class New>
std::string problems(std::uint32_t from) {
  const Application old = application<Old>().as_release(from);
  return join(plan_upgrade(old.manifest(), application<New>().as_release(from + 1)).problems, "\n");
}

template <class A>
std::int64_t field(const TestKitCore& kit, std::uint64_t key, const char* name) {
  return kit.state(ref<A>(key))[name].template as<std::int64_t>();
}

/// Release 1, in which gauge 1 has three timers and both gauges have a level.
struct Gauges {
  Gauges() {
    TestKit<Gauge<>> kit;
    kit.send<Pass>(ref<Gauge<>>(1), std::uint32_t{set_timers}, 0U, 0U);
    kit.send<Bump>(ref<Gauge<>>(1), 7);
    kit.send<Bump>(ref<Gauge<>>(2), 20);
    next.snapshot = kit.save_snapshot(directory.path());
  }

  ScratchDirectory directory;
  TestKitOptions next{.release = 2};
};

TEST_CASE("a hook that has never run and never would is an error") {
  CHECK(problems<Gauge<>, Gauge<first_hook>>(1) == "");
  CHECK(problems<Gauge<first_hook>, Gauge<first_hook | second_hook>>(2) == "");
  CHECK(problems<Gauge<first_hook>, Gauge<>>(2) == "");

  const std::string after_hotfix = problems<Gauge<>, Gauge<first_hook>>(2);
  CHECK(after_hotfix.contains("hook for From<1>, which would never run"));
  CHECK(after_hotfix.contains("change it to From<2>"));
  CHECK(problems<Gauge<second_hook>, Gauge<first_hook | second_hook>>(3).contains("From<1>, which would never run"));
}

TEST_CASE_FIXTURE(Gauges, "a renamed type keeps its actors, references, timers and streams") {
  using Sensor = Gauge<new_name | first_hook>;
  TestKit<Sensor> kit(next);
  kit.send<Pass>(ref<Sensor>(1), std::uint32_t{pass_on}, 0U, 0U);
  kit.advance(2min);

  CHECK(field<Sensor>(kit, 1, "level") == 700);
  CHECK(field<Sensor>(kit, 1, "alarms") == 102);
  CHECK(field<Sensor>(kit, 2, "level") == 2001);
  const std::vector<TestStreamItem> events = kit.events(ref<Sensor>(2), "levels");
  REQUIRE(events.size() == 2);
  CHECK(events[0].as<Count>()->value() == 20);
  for (const char* name : {"gauge", "sensor"})
    CHECK(application<Sensor>().resolve_actor_type(name_id(name)) == ref<Sensor>(1).address().type);
}

TEST_CASE("a release must declare a rename, and the later ones must keep it") {
  using Undeclared = Gauge<new_name | no_renames>;
  CHECK(problems<Gauge<>, Undeclared>(1).contains(R"(Renames<"gauge", "NEW_NAME">)"));
  CHECK(problems<Gauge<new_name>, Gauge<new_name>>(2) == "");
  CHECK(problems<Gauge<new_name>, Undeclared>(2).contains("list each rename that the type has had"));
  CHECK(problems<Gauge<new_name>, Gauge<>>(2).contains("old clients can no longer call it sensor"));
}

TEST_CASE("a renamed type cannot take the name of a type that the release retires") {
  const Application& both = application<Gauge<>, Gauge<new_name | no_renames>>();
  const Application next = application<Gauge<new_name>>().as_release(2, {"sensor"});
  CHECK(join(plan_upgrade(both.manifest(), next).problems, "\n").contains("old clients of sensor would reach"));
}

TEST_CASE_FIXTURE(Gauges, "a release drops the timers of a retired message, and keeps the others") {
  TestKit<Gauge<no_alarms>> kit(next);
  kit.advance(3min);
  CHECK(field<Gauge<no_alarms>>(kit, 1, "accruals") == 3);
  kit.expect_no_traps();
}

TEST_CASE_FIXTURE(Gauges, "a handler cancels its timers by message type") {
  TestKit<Gauge<>> kit(next);
  for (const std::int64_t cancelled : {2, 0}) {
    kit.send<Pass>(ref<Gauge<>>(1), std::uint32_t{cancel_alarms}, 0U, 0U);
    kit.expect<Count>([&](const Count& count) { CHECK(count.value() == cancelled); });
  }
  kit.advance(3min);
  CHECK(field<Gauge<>>(kit, 1, "alarms") == 0);
  CHECK(field<Gauge<>>(kit, 1, "accruals") == 3);
}

// The handler upgraded().

constexpr std::int64_t fatal_level = 13;
constexpr std::int64_t final_level = 99;

/// Counts the messages that upgraded() sends.
struct Register {
  static constexpr auto name = "register";
  using Receives = lockstep::Receives<Count>;

  std::int64_t reports = 0;

  void on(const Count&, Context&) { ++reports; }
};

/// Release 1 never runs upgraded(). That handler multiplies the level, which shows whether a Bump ran before it.
template <class Level = std::int32_t, bool is_faulty = false, std::uint32_t from = 1>
struct Dial {
  static constexpr auto name = "dial";
  using Accepts = lockstep::Accepts<Pass, Bump, Look>;
  using Receives = lockstep::Receives<Alarm>;
  using Sends = lockstep::Sends<Bump, Count>;

  Level level = 0;

  void on(const Pass& m, Transaction& tx) {
    if (m.hops() == create_many)
      for (std::uint64_t key = m.a(); key != m.b(); ++key) tx.send<Bump>(ref<Dial>(key), 1);
    if (m.hops() == set_timers) tx.after<Alarm>(0s, 1U);
    if (m.hops() == pass_on) tx.send<Bump>(ref<Dial>(m.a()), 1);
    if (m.hops() == invoke || m.hops() == invoke_and_fail) static_cast<void>(tx.invoke<Bump>(ref<Dial>(m.a()), 1));
    if (m.hops() == invoke_and_fail) throw std::runtime_error("the transaction fails");
  }
  void on(const Bump& m, Context&) { level += static_cast<Level>(m.amount()); }
  void on(const Alarm& m, Context&) { level += static_cast<Level>(m.tag()); }
  void on(const Look&, Query& query) const { query.reply<Count>(level); }

  void upgraded(From<from>, Context& cx) {
    cx.send<Count>(ref<Register>(0), level);
    if (level == final_level) return cx.stop();
    if (is_faulty && level == fatal_level) throw std::runtime_error("a bug that the next release fixes");
    level *= 10;
    cx.after<Alarm>(1h, 1000U);
  }
};

/// Release 1 with more dials than four batches can upgrade. Each has level 1. The lowest keys have their turn last.
struct Dials {
  static constexpr std::uint64_t count = 5 * Executor::upgrades_per_batch;
  static constexpr Limits limits{.shards = 1};

  Dials() {
    for (std::uint64_t first = 0; first != count; first += Executor::upgrades_per_batch)
      run(first_release, create_many, first, first + Executor::upgrades_per_batch);
  }
  static void run(TestKitCore& kit, Op op, std::uint64_t a, std::uint64_t b = 0, std::uint64_t key = 0) {
    kit.send<Pass>(ref<Dial<>>(key), std::uint32_t{op}, a, b);
  }
  TestKitOptions after(TestKitCore& kit, std::uint32_t release, bool run_deferred = false) {
    return {.run_deferred = run_deferred, .release = release, .snapshot = kit.save_snapshot(directory.path())};
  }
  static std::int64_t level(const TestKitCore& kit, std::uint64_t key) { return field<Dial<>>(kit, key, "level"); }
  static std::int64_t reports(const TestKitCore& kit) { return field<Register>(kit, 0, "reports"); }

  ScratchDirectory directory;
  TestKit<Dial<>, Register> first_release{{.limits = limits, .run_deferred = false}};
};

TEST_CASE_FIXTURE(Dials, "upgraded() runs once for each existing actor, and can send, set timers and stop") {
  first_release.send<Bump>(ref<Dial<>>(5), final_level - 1);
  TestKit<Dial<>, Register> kit(after(first_release, 2, /*run_deferred=*/true));
  kit.send<Bump>(ref<Dial<>>(count), 1);
  kit.advance(1h);

  CHECK(reports(kit) == count);
  CHECK_THROWS(level(kit, 5));
  for (std::uint64_t key = 6; key != count; ++key) REQUIRE(level(kit, key) == 1010);
  CHECK(level(kit, count) == 1);
}

TEST_CASE_FIXTURE(Dials, "upgraded() runs in bounded steps, and before any other message to its actor") {
  run(first_release, set_timers, 0, 0, 4);
  TestKit<Dial<>, Register> kit(after(first_release, 2));
  kit.query<Look>(ref<Dial<>>(1), 0U);
  kit.expect<Count>([](const Count& waiting) { CHECK(waiting.value() == 1); });

  kit.together([&] {
    kit.send<Bump>(ref<Dial<>>(1), 1);
    run(kit, pass_on, 2);
    run(kit, invoke, 3);
  });
  for (std::uint64_t key = 1; key <= 4; ++key) CHECK(level(kit, key) == 11);
  CHECK(reports(kit) == Executor::upgrades_per_batch + 5);
}

TEST_CASE_FIXTURE(Dials, "an actor keeps waiting if the transaction that ran its upgraded() fails") {
  TestKit<Dial<>, Register> kit(after(first_release, 2));
  run(kit, invoke_and_fail, 1);
  kit.expect_trap(TrapKind::exception);
  CHECK(level(kit, 1) == 1);

  kit.advance(1s);
  CHECK(level(kit, 1) == 10);
  CHECK(reports(kit) == count);
}

TEST_CASE_FIXTURE(Dials, "actors keep waiting through a further upgrade, unless that has its own hook for them") {
  TestKit<Dial<>, Register> second(after(first_release, 2));
  second.send<Bump>(ref<Dial<>>(1), 1);
  const TestKitOptions next = after(second, 3, /*run_deferred=*/true);
  using Later = TestKit<Dial<std::int32_t, false, 2>, Register>;
  CHECK_THROWS_WITH(Later{next}, doctest::Contains("still waits for the upgraded() of the running release"));

  const TestKit<Dial<std::int64_t>, Register> third(next);
  CHECK(reports(third) == count);
  CHECK(level(third, 1) == 11);
  for (std::uint64_t key = 2; key != count; ++key) REQUIRE(level(third, key) == 10);
}

TEST_CASE_FIXTURE(Dials, "an actor whose upgraded() has failed takes no messages until a release fixes that") {
  first_release.send<Bump>(ref<Dial<>>(1), fatal_level - 1);
  TestKit<Dial<std::int32_t, true>, Register> faulty(after(first_release, 2));
  faulty.advance(1min);
  CHECK(faulty.traps().size() == 1);
  faulty.send<Bump>(ref<Dial<>>(1), 1);
  faulty.expect_trap(TrapKind::upgrade_failed);
  run(faulty, invoke, 1);
  faulty.expect_trap(TrapKind::upgrade_failed);
  CHECK(reports(faulty) == count - 1);

  const TestKit<Dial<>, Register> fixed(after(faulty, 3, /*run_deferred=*/true));
  CHECK(level(fixed, 1) == 10 * fatal_level);
  CHECK(reports(fixed) == count);
}

TEST_CASE("an upgraded() for another upgrade is an error, unless the previous release had it") {
  using Later = Dial<std::int32_t, false, 2>;
  CHECK(problems<Dial<>, Dial<>>(2) == "");
  CHECK(problems<Dial<>, Later>(1).contains("set `.release = 3`"));
  CHECK(problems<Dial<>, Later>(3).contains("upgraded() for From<2>, which would never run"));
}

}  // namespace lockstep::release_test
