// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/transport/clock_watch.hpp"

#include <doctest/doctest.h>

namespace lockstep::clock_watch_test {

using namespace lockstep::cluster;
using consensus::MemberRole;

constexpr std::int64_t second_ns = 1'000'000'000;

/// Node 1, which receives clock samples from its peers once per second.
struct Watched {
  /// Runs for `seconds` and returns the detected skew in seconds. `ahead_s` is the clock error of node 1, and
  /// `others_s` lists those of its peers.
  std::int64_t after(int seconds, std::int64_t ahead_s, std::initializer_list<std::int64_t> others_s) {
    std::int64_t found_ns = 0;
    for (; seconds > 0; --seconds) {
      now_s += 1;
      const Now now{.real_ns = (1000 + now_s + ahead_s) * second_ns, .steady_ns = now_s * second_ns};
      consensus::NodeId node = 2;
      for (const std::int64_t other_s : others_s) watch.note(node++, (1000 + now_s + other_s) * second_ns, now);
      found_ns = watch.evaluate(members, now);
    }
    return found_ns / second_ns;
  }

  consensus::Membership members{
      {1, "a:1", MemberRole::voter}, {2, "b:1", MemberRole::voter}, {3, "c:1", MemberRole::voter}};
  ClockWatch watch{1};
  std::int64_t now_s = 0;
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

}  // namespace lockstep::clock_watch_test
