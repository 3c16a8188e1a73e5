// SPDX-License-Identifier: Apache-2.0
#include "base/connection_slots.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <cstdint>
#include <deque>
#include <random>
#include <vector>

namespace lockstep::connection_slots_test {

/// The connections of one thread.
struct Port {
  explicit Port(const ConnectionSlots::Limits& limits) : slots(limits) {}

  void add(ConnectionKind kind, const SlotHolder& usage) {
    if (slots.is_full_for(kind)) {
      const std::vector<std::uint64_t> victims = slots.choose_victims(kind, holders);
      REQUIRE_FALSE(victims.empty());
      for (const std::uint64_t id : victims) REQUIRE(remove(id).kind == kind);
    }

    slots.add(kind);
    holders.push_back({usage, kind});
  }

  ConnectionHolder remove(std::uint64_t id) {
    const auto found = std::ranges::find(holders, id, [](const ConnectionHolder& each) { return each.usage.id; });
    const ConnectionHolder holder = *found;
    holders.erase(found);
    slots.remove(holder.kind);
    return holder;
  }

  [[nodiscard]] std::int64_t count(ConnectionKind kind) const {
    return std::ranges::count(holders, kind, &ConnectionHolder::kind);
  }

  ConnectionSlots slots;
  std::vector<ConnectionHolder> holders;
};

TEST_CASE("a flood from many addresses evicts no new client of a proxy that has sent other input") {
  Port port({.max_connections = 64});
  for (std::uint64_t id = 1; id != 1000; ++id) {
    const bool is_client = id >= 100 && id < 103;
    port.add(ConnectionKind::stranger,
             {.id = id, .source = is_client ? 0 : id, .uses = uses_of_input(is_client ? 500 : 1)});
  }
  CHECK(std::ranges::count(port.holders, 0U, [](const ConnectionHolder& each) { return each.usage.source; }) == 3);
}

TEST_CASE("a flood from two addresses evicts no other client, however it varies its input") {
  std::vector<ConnectionHolder> holders;
  for (std::uint64_t id = 0; id != 27; ++id) holders.push_back({{.id = id, .source = id % 2, .uses = 1U << (id % 9)}});
  for (std::uint64_t id = 27; id != 32; ++id) holders.push_back({{.id = id, .source = id}});
  CHECK(choose_connection_victims(ConnectionKind::stranger, holders).back() < 27);
}

TEST_CASE("an identified connection is evicted only if identified connections alone exceed the limit") {
  using enum ConnectionKind;
  constexpr std::uint32_t limit = 128;
  for (const std::uint32_t threads : {1U, 2U}) {
    const ConnectionSlots::Limits limits{limit, ConnectionSlots::guarantee_of(limit, threads)};
    std::deque<Port> ports;
    for (std::uint32_t i = 0; i != threads; ++i) ports.emplace_back(limits);

    std::mt19937_64 random(threads);
    for (std::uint64_t id = 1; id != 5000; ++id) {
      Port& port = ports[random() % threads];
      const std::int64_t identified_before = port.count(identified);
      port.add(stranger, {.id = id, .source = random() % 3, .uses = random() % 4});
      REQUIRE(port.count(identified) == identified_before);

      std::int64_t taken = 0;
      for (const Port& each : ports)
        taken += std::max<std::int64_t>(each.count(identified), limits.guaranteed_connections);
      REQUIRE(taken <= limit);
      REQUIRE(port.holders.size() <= limit + ConnectionSlots::max_extra_slots);
      if (random() % 16 != 0) continue;

      port.add(identified, port.remove(id).usage);
      if (taken < limit) REQUIRE(port.count(identified) == identified_before + 1);
    }
  }
}

TEST_CASE("new clients have slots although identified connections have reached the limit") {
  Port port({.max_connections = 4096});
  for (std::uint64_t id = 1; id <= 4096; ++id) port.add(ConnectionKind::identified, {.id = id});
  for (std::uint64_t id = 5001; id <= 5032; ++id) port.add(ConnectionKind::stranger, {.id = id});
  CHECK(port.holders.size() == 4096 + 32);
  CHECK(port.slots.is_full_for(ConnectionKind::stranger));
}

}  // namespace lockstep::connection_slots_test
