// SPDX-License-Identifier: Apache-2.0
#include "lockstep/cursor.hpp"

#include <doctest/doctest.h>

#include <set>
#include <string>

#include "actors/testing/twin_state.hpp"
#include "lockstep/hash_map.hpp"
#include "lockstep/map.hpp"
#include "lockstep/pool.hpp"
#include "lockstep/ring.hpp"

namespace lockstep::cursor_test {

static_assert(Persistent<Cursor<>> && Persistent<Cursor<String>>);

using Ordered = Map<String, std::uint64_t>;
using Hashed = HashMap<String, std::uint64_t>;

TEST_SUITE("cursor") {
  TEST_CASE_TEMPLATE("a sweep visits each lasting key once while the map grows and shrinks", AnyMap, Ordered, Hashed) {
    StandaloneArena fixture(1 << 22);
    const auto key_of = [](std::uint64_t n) { return "a key stored in a block " + std::to_string(n); };
    AnyMap map;
    for (std::uint64_t n = 0; n < 5000; n += 25) map[key_of(n)] = n;
    Cursor<String> cursor;
    std::set<std::uint64_t> visited;
    const auto visit = [&](const String& key, std::uint64_t n) {
      REQUIRE(visited.insert(n).second);
      if (n % 2 == 0) map.erase(key);
      REQUIRE(key == key_of(n));
    };
    for (std::size_t calls = 1; !map.sweep(cursor, 30, visit); ++calls) {
      REQUIRE(visited.size() == calls * 30);
      for (std::uint64_t n = 0; n < 5000; ++n) {
        if (n % 25 != 0 && calls % 2 != 0) map[key_of(n)] = n;
        if (n % 25 != 0 && calls % 2 == 0) map.erase(key_of(n));
      }
      fixture.commit();
    }
    CHECK(std::ranges::count_if(visited, [](std::uint64_t n) { return n % 25 == 0; }) == 200);
    CHECK(!cursor.active());
    CHECK(testing::is_misuse([&] { map.sweep(cursor, 0, visit); }));
  }

  TEST_CASE("a sweep of a Ring keeps its place when the front changes and the ring grows") {
    StandaloneArena fixture;
    Ring<int> ring;
    for (int n = 0; n < 8; ++n) ring.push_back(n);
    Cursor<> cursor;
    std::vector<int> visited;
    const auto visit = [&](int n) { visited.push_back(n); };
    CHECK(!ring.sweep(cursor, 2, visit));
    for (int n = 0; n < 100; ++n) ring.push_front(-1);
    CHECK(!ring.sweep(cursor, 2, visit));
    while (ring.front() != 6) ring.pop_front();
    CHECK(ring.sweep(cursor, 2, visit));
    CHECK(visited == std::vector{0, 1, 2, 3, 6, 7});
  }

  TEST_CASE("a sweep of a Pool can erase the objects that it visits") {
    StandaloneArena fixture;
    Pool<int> pool;
    for (int n = 0; n < 100; ++n) pool.insert(n);
    Cursor<> cursor;
    int calls = 1;
    while (!pool.sweep(cursor, 10, [&](Handle<int> handle, int&) { pool.erase(handle); })) ++calls;
    CHECK(calls == 10);
    CHECK(pool.empty());
  }
}

}  // namespace lockstep::cursor_test
