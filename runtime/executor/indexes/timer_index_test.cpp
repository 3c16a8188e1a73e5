// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/indexes/timer_index.hpp"

#include <doctest/doctest.h>

#include <random>
#include <set>

namespace lockstep::timer_index_test {

TEST_CASE("a timer index drops cancelled timers in small steps, and keeps the others in order") {
  std::mt19937_64 random(1);
  TimerIndex index;
  std::set<TimerIndex::Entry> pending;
  std::size_t lookups = 0;
  const auto is_pending = [&](const TimerIndex::Entry& entry) {
    ++lookups;
    return pending.contains(entry);
  };
  const auto pop_pending = [&] {
    while (!pending.contains(index.earliest())) index.pop();
    REQUIRE(index.pop() == *pending.begin());
    pending.erase(pending.begin());
  };

  std::size_t most_lookups = 0;
  std::size_t largest_size = 0;
  for (std::uint64_t id = 1; id != 100'000; ++id) {
    const TimerIndex::Entry added{static_cast<std::int64_t>(random() % 1000 + id / 100), {}, TimerId{id}};
    index.add(added);
    if (random() % 50 == 0) pending.insert(added);
    index.remove_dead(1, is_pending);
    if (id % 500 == 0) pop_pending();
    most_lookups = std::max(most_lookups, std::exchange(lookups, 0));
    largest_size = std::max(largest_size, index.size());
  }

  CHECK(most_lookups <= 4);
  CHECK(largest_size < 6 * pending.size());
  while (!pending.empty()) pop_pending();
}

}  // namespace lockstep::timer_index_test
