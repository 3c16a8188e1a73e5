// SPDX-License-Identifier: Apache-2.0
#include "runtime/sequencer/cluster_clock.hpp"

#include <doctest/doctest.h>

#include "tests/simulator/simulated_members.hpp"

namespace lockstep::cluster_clock_test {

constexpr std::int64_t second_ns = 1'000'000'000;
constexpr std::int64_t year_s = 31'536'000;

struct Standalone {
  explicit Standalone(std::int64_t downtime_s = 0) {
    clock.start_from_wall(truth.real_ns() - downtime_s * second_ns, {});
  }
  /// Simulates a restart of the node without a reboot of the host, after the wall clock has jumped by `jump_s`.
  Standalone(std::int64_t journal_ns, std::int64_t jump_s) {
    host.set_boot_id(7);
    host.step(jump_s * second_ns);
    clock.start_from_wall(journal_ns, {7, truth.real_ns() - host.boot_ns()});
  }
  /// Steps the wall clock, runs for `seconds`, and returns cluster time minus the true time, in seconds.
  std::int64_t after(std::int64_t step_s, int seconds) {
    host.step(step_s * second_ns);
    for (int i = 0; i < 2 * seconds; ++i) {
      truth.advance(second_ns / 2);
      clock.steer_to_wall();
      clock.update_alarm();
    }
    return (clock.real_ns() - truth.real_ns()) / second_ns;
  }

  ManualClock truth{50 * year_s * second_ns};
  testing::MemberClock host{truth};
  ClusterClock clock{host, {.delay_ns = 60 * second_ns, .max_ns = 86'400 * second_ns}};
};

TEST_CASE("a short jump of a standalone node's clock raises an alarm and does not move time") {
  for (const std::int64_t jump_s : {year_s, -year_s, std::int64_t{10}, std::int64_t{-10}}) {
    Standalone node;
    CHECK(node.after(jump_s, 0) == 0);
    CHECK(node.after(0, 59) == 0);
    CHECK(node.clock.status().ahead_ns == jump_s * second_ns);
    CHECK(node.after(-jump_s, 1) == 0);
    CHECK_FALSE(node.clock.status().alarm);
    CHECK(node.after(jump_s, 59) == 0);
    CHECK(node.clock.status().alarms_total == 2);
  }
}

TEST_CASE("a standalone node follows a lasting jump, but a large one only if an operator accepts it") {
  Standalone node;
  CHECK(node.after(3600, 61) == 3600);
  CHECK(node.after(year_s, 1000) == 3600);
  node.clock.request_accept();
  CHECK(node.after(0, 1) == 3600 + year_s);
  CHECK_FALSE(node.clock.status().alarm);
}

TEST_CASE("small and backward corrections are slewed, and a racing wall clock is not followed") {
  CHECK(Standalone().after(4, 20) == 2);
  CHECK(Standalone().after(-100, 160) == -10);
  CHECK(Standalone().after(-100, 2000) == -100);
  Standalone racing;
  for (int i = 0; i < 200; ++i) REQUIRE(racing.after(1, 1) == 0);
}

TEST_CASE("time passes during a suspend or a downtime, and keeps running if the clock is behind the journal") {
  Standalone laptop;
  laptop.host.suspend(year_s * second_ns);
  CHECK(laptop.after(0, 0) == year_s);
  CHECK(laptop.after(0, 1) == year_s);
  CHECK(laptop.clock.status().alarms_total == 0);
  CHECK(Standalone(year_s).after(0, 0) == 0);
  CHECK(Standalone(-year_s).after(0, 100) == year_s);
}

TEST_CASE("a jump while the node was down is followed only if it lasts") {
  const auto error_s = [](int wrong_s) {
    Standalone node(0, year_s);
    node.after(0, wrong_s);
    node.after(-year_s, 1);
    return node.after(2 * year_s, 100);  // A jump after startup follows the normal jump policy.
  };
  CHECK(error_s(9) == 0);
  CHECK(error_s(11) == year_s);
}

TEST_CASE("an offset from another boot, or an impossible one, does not delay a start") {
  for (const BootClock previous : {BootClock{8, 0}, BootClock{7, INT64_MAX}, BootClock{7, INT64_MIN}, BootClock{}}) {
    ManualClock truth{50 * year_s * second_ns};
    testing::MemberClock host{truth};
    host.set_boot_id(previous.boot_id == 0 ? 0 : 7);
    ClusterClock clock(host);
    clock.start_from_wall(0, previous);
    CHECK(clock.real_ns() == truth.real_ns());
  }
}

}  // namespace lockstep::cluster_clock_test
