// SPDX-License-Identifier: Apache-2.0
#include "base/eviction.hpp"

#include <doctest/doctest.h>

namespace lockstep::eviction_test {

/// Simulates a flood of connections from one source address, each used once, into a table of 32 slots. `client`
/// connects in the middle of the flood, at the position given by its id. Returns true if `client` is never evicted.
bool survives_flood(const SlotHolder& client) {
  std::vector<SlotHolder> table;
  for (std::uint64_t id = 1; id != 300; ++id) {
    table.push_back(id == client.id ? client : SlotHolder{id, 1, 1, static_cast<std::int64_t>(id)});
    if (table.size() <= 32) continue;
    const std::uint64_t victim = choose_slot_victims(table).at(0).id;
    if (victim == client.id) return false;
    std::erase_if(table, [&](const SlotHolder& holder) { return holder.id == victim; });
  }
  return true;
}

TEST_CASE("a flood evicts only holders that resemble the flood") {
  CHECK_FALSE(survives_flood({.id = 100, .source = 1, .uses = 1}));
  CHECK(survives_flood({.id = 1, .source = 1, .uses = 1}));
  CHECK(survives_flood({.id = 100, .source = 2, .uses = 1}));
  CHECK(survives_flood({.id = 100, .source = 1, .uses = 0}));
  CHECK(survives_flood({.id = 100, .source = 1, .uses = 2}));
  CHECK(survives_flood({.id = 100, .source = 1, .uses = 1, .last_use_ns = 300}));
}

TEST_CASE("choosing many victims at once equals choosing them one after another") {
  std::vector<SlotHolder> table;
  for (std::uint64_t id = 1; id != 400; ++id)
    table.push_back({id, id % 9 == 0 ? id % 4 : id, id % 3, static_cast<std::int64_t>(id * 37 % 101)});
  const std::vector<SlotHolder> victims = choose_slot_victims(table, 60);
  REQUIRE(victims.size() == 60);
  for (const SlotHolder& victim : victims) {
    REQUIRE(choose_slot_victims(table).at(0).id == victim.id);
    std::erase_if(table, [&](const SlotHolder& holder) { return holder.id == victim.id; });
  }
}

TEST_CASE("reserved holders are spared while they have at most half of the slots") {
  for (std::uint64_t reserved = 2; reserved <= 10; ++reserved) {
    std::vector<SlotHolder> table;
    for (std::uint64_t id = 1; id <= 10; ++id)
      table.push_back({.id = id, .source = id <= reserved ? 1 : id, .is_reserved = id <= reserved});
    CHECK(choose_slot_victims(table).at(0).is_reserved == (reserved > 5));
  }
}

TEST_CASE("of sources with equally many slots, the one that has been idle for longest loses a slot") {
  for (std::uint64_t idle = 0; idle != 50; ++idle) {
    std::vector<SlotHolder> table;
    for (std::uint64_t source = 0; source != 50; ++source) {
      table.push_back({.id = source, .source = source, .last_use_ns = source == idle ? 5 : 1});
      table.push_back({.id = 100 + source, .source = source, .last_use_ns = source == idle ? 5 : 9});
    }
    CHECK(choose_slot_victims(table).at(0).source == idle);
  }
}

TEST_CASE("memory is taken from a stalled holder before a larger active one, and never from a small one") {
  const auto victims = choose_memory_victims({{1, 500, 0}, {2, 300, 1'000'000'000}, {3, 100, INT64_MAX}}, 800);
  REQUIRE(victims.size() == 1);
  CHECK(victims[0].id == 2);
}

}  // namespace lockstep::eviction_test
