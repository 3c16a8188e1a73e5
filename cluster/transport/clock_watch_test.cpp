// SPDX-License-Identifier: Apache-2.0
#include "cluster/transport/clock_watch.hpp"

#include <doctest/doctest.h>

#include "tests/simulator/simulated_members.hpp"

namespace lockstep::clock_watch_test {

using namespace lockstep::cluster;
using consensus::MemberRole;

constexpr std::int64_t second_ns = 1'000'000'000;

/// The leader, node 1, which receives clock samples from its peers once per second.
struct Watched {
  /// Runs for `seconds` and returns the detected skew in seconds. `ahead_s` is the clock error of node 1, and
  /// `others_s` lists those of its peers.
  std::int64_t after(int seconds, std::int64_t ahead_s, std::initializer_list<std::int64_t> others_s) {
    host.step(ahead_s * second_ns - host.off_ns());
    for (; seconds > 0; --seconds) {
      truth.advance(second_ns);
      consensus::NodeId node = 2;
      for (const std::int64_t other_s : others_s)
        watch.receive(node++, {clock.boot_ns(), truth.real_ns() + other_s * second_ns});
      watch.check(members, 1, 0);
    }
    return watch.skew_ns() / second_ns;
  }
  /// Returns cluster time minus the true time.
  std::int64_t error_s() { return (clock.real_ns() - truth.real_ns()) / second_ns; }

  consensus::Membership members{
      {1, "a:1", MemberRole::voter}, {2, "b:1", MemberRole::voter}, {3, "c:1", MemberRole::voter}};
  ManualClock truth{10'000 * second_ns};
  testing::MemberClock host{truth};
  ClusterClock clock{host};
  ClockWatch watch{1, clock};
};

TEST_CASE("a clock that persistently differs from both other voters' clocks is reported as skewed") {
  Watched node;
  CHECK(node.after(10, 4, {0, 0}) == 0);
  CHECK(node.after(2, 60, {0, 1}) == 0);
  CHECK(node.after(1, 60, {0, 1}) == 59);
  CHECK(node.after(1, 0, {0, 1}) == 0);
  CHECK(node.after(3, -7, {0, 1}) == -7);
}

TEST_CASE("no skew is reported unless a majority disagrees") {
  Watched node;
  CHECK(node.after(10, 60, {0}) == 0);       // Node 3 sends no samples.
  CHECK(node.after(10, 0, {3600, 0}) == 0);  // Only node 2 is skewed.
}

TEST_CASE("when three clocks all disagree, only the median clock is not reported as skewed") {
  CHECK(Watched().after(10, 0, {60, 120}) == -60);
  CHECK(Watched().after(10, 60, {0, 120}) == 0);
  CHECK(Watched().after(10, 120, {0, 60}) == 60);
}

TEST_CASE("clock samples are ignored if they are stale or come from a learner") {
  Watched node;
  node.members[2].role = MemberRole::learner;
  node.members.push_back({4, "d:1", MemberRole::voter});
  CHECK(node.after(10, 60, {0, 0}) == 0);
  CHECK(node.after(10, 60, {0, 0, 0}) == 60);
  CHECK(node.after(3, 60, {0}) == 0);
}

TEST_CASE("cluster time follows a lasting jump of a majority, but not that of one clock") {
  for (const std::int64_t jump_s : {3600, -3600}) {
    Watched node;
    node.after(10, jump_s, {0, 0});
    node.after(100, 0, {jump_s, 0});
    node.after(100, jump_s, {0});
    node.after(100, 0, {jump_s});
    node.after(4, jump_s, {jump_s, jump_s});
    CHECK(node.error_s() == 0);
    node.after(101, jump_s, {jump_s});
    CHECK(node.error_s() == (jump_s > 0 ? 3600 : -10));
  }
}

TEST_CASE("if two clocks disagree at startup, the leader waits for the third and then takes the earlier one") {
  Watched node;
  node.after(2, 0, {-3600});
  CHECK_FALSE(node.watch.has_time());
  node.after(1, 0, {-3600});
  CHECK(node.error_s() == -3600);
  node.clock.request_accept();
  node.after(100, 0, {-3600});
  CHECK(node.error_s() == 0);
  node.clock.request_accept();
  node.after(1, 3600, {0, 0});
  CHECK(node.error_s() == 0);
}

TEST_CASE("a jump of the leader's boot clock moves cluster time by at most the tolerance") {
  Watched node;
  node.after(1, 0, {0, 0});
  node.host.suspend(3600 * second_ns);
  CHECK(node.error_s() == 5);
  node.after(1, 3600, {});
  CHECK_FALSE(node.watch.has_time());
  node.after(1, 3600, {0, 0});
  CHECK(node.error_s() == 0);
}

TEST_CASE("delayed clock samples do not move cluster time") {
  Watched node;
  node.after(1, 0, {0, 0});
  for (int i = 0; i < 100; ++i) {
    const ClockBody reply{node.clock.boot_ns(), node.truth.real_ns()};
    node.truth.advance(4 * second_ns);
    for (const consensus::NodeId peer : {2U, 3U}) node.watch.receive(peer, reply);
    node.watch.check(node.members, 1, 0);
  }
  CHECK(node.error_s() == 0);
}

}  // namespace lockstep::clock_watch_test
