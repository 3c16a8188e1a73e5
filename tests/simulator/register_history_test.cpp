// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <algorithm>
#include <random>
#include <vector>

#include "tests/simulator/register_history.hpp"
#include "tests/simulator/simulated_members.hpp"

namespace lockstep::register_history_test {

using namespace lockstep::testing;

using Operation = RegisterHistory::Operation;
constexpr std::int64_t never = RegisterHistory::never;

Operation wrote(std::int64_t value, std::int64_t begin, std::int64_t end) {
  return {0, true, value, begin, end};
}
Operation saw(std::int64_t value, std::int64_t begin, std::int64_t end) {
  return {0, false, value, begin, end};
}

bool is_linearizable(const std::vector<Operation>& operations) {
  RegisterHistory history;
  for (const Operation& operation : operations) history.add(operation);
  return history.fault().empty();
}

/// Checks linearizability by brute force: tries every order of the operations.
bool has_order(std::vector<Operation> rest, std::int64_t holds = 0) {
  if (std::ranges::all_of(rest, [](const Operation& each) { return each.end_ns == never; })) return true;
  for (std::size_t i = 0; i < rest.size(); ++i) {
    const Operation next = rest[i];
    if (!next.is_write && next.value != holds) continue;
    if (std::ranges::any_of(rest, [&](const Operation& each) { return each.end_ns < next.begin_ns; })) continue;
    std::vector<Operation> others = rest;
    others.erase(others.begin() + static_cast<std::ptrdiff_t>(i));
    if (has_order(std::move(others), next.is_write ? next.value : holds)) return true;
  }
  return false;
}

TEST_CASE("the linearizability checker rejects impossible reads") {
  CHECK(is_linearizable({wrote(1, 0, 10), saw(1, 20, 30)}));
  CHECK(is_linearizable({wrote(1, 0, 10), saw(0, 5, 8)}));
  CHECK(is_linearizable({wrote(1, 0, never), saw(0, 5, 8), saw(1, 20, 30)}));
  CHECK_FALSE(is_linearizable({wrote(1, 0, 10), saw(0, 20, 30)}));
  CHECK_FALSE(is_linearizable({wrote(1, 0, 10), wrote(2, 20, 30), saw(1, 40, 50)}));
  CHECK_FALSE(is_linearizable({wrote(1, 0, 100), saw(1, 10, 20), saw(0, 30, 40)}));
  CHECK_FALSE(is_linearizable({saw(1, 0, 10), wrote(1, 20, 30)}));
  CHECK_FALSE(is_linearizable({saw(7, 0, 10)}));
}

TEST_CASE("the linearizability checker agrees with brute force") {
  std::mt19937_64 random(1);
  std::size_t explained = 0;
  std::size_t faulty = 0;
  for (int round = 0; round < 4000; ++round) {
    std::vector<Operation> operations;
    const std::size_t writes = 1 + random() % 3;
    for (std::size_t i = 0; i < 3 + random() % 4; ++i) {
      const auto begin = static_cast<std::int64_t>(random() % 20);
      const std::int64_t end = begin + 1 + static_cast<std::int64_t>(random() % 12);
      if (i < writes)
        operations.push_back(wrote(static_cast<std::int64_t>(i) + 1, begin, random() % 4 == 0 ? never : end));
      else
        operations.push_back(saw(static_cast<std::int64_t>(random() % (writes + 1)), begin, end));
    }
    const bool expected = has_order(operations);
    CHECK(is_linearizable(operations) == expected);
    ++(expected ? explained : faulty);
  }
  CHECK(explained > 500);
  CHECK(faulty > 500);
}

TEST_CASE("MemberClock keeps steady time monotonic under drift and wall clock jumps") {
  ManualClock true_time(1'000'000'000'000);
  true_time.advance(5'000'000);
  MemberClock clock(true_time);
  CHECK(clock.real_ns() == true_time.real_ns());
  std::int64_t before_ns = clock.steady_ns();
  for (const std::int64_t ppm : {100'000, -500'000, 0, 1000}) {
    clock.drift(ppm);
    clock.step(ppm > 0 ? -3'000'000'000 : 7);
    CHECK(clock.steady_ns() == before_ns);
    true_time.advance(10'000'000);
    CHECK(clock.steady_ns() == before_ns + 10'000'000 + 10 * ppm);
    before_ns = clock.steady_ns();
  }
  CHECK(clock.real_ns() == true_time.real_ns() + 10 * (100'000 - 500'000 + 1000) - 6'000'000'000 + 14);
}

}  // namespace lockstep::register_history_test
