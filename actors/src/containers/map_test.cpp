// SPDX-License-Identifier: Apache-2.0
#include "lockstep/map.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <map>
#include <random>
#include <string>

#include "actors/testing/twin_state.hpp"
#include "lockstep/vector.hpp"

namespace lockstep::map_test {

using lockstep::testing::allocated_bytes;
using lockstep::testing::RandomOp;
using lockstep::testing::TwinState;

struct Price {
  std::int64_t level = 0;
  std::uint64_t order = 0;
  auto operator<=>(const Price&) const = default;
};
struct Wide {
  std::uint64_t words[40] = {};
  bool operator==(const Wide&) const = default;
};

struct Numbers {
  using Model = std::map<std::uint64_t, std::int64_t>;
  Map<std::uint64_t, std::int64_t> map;
  static std::uint64_t key(std::uint64_t n) { return n; }
  static std::int64_t value(std::uint64_t n) { return static_cast<std::int64_t>(n); }
};
struct Strings {  // Covers inline and allocated string keys.
  using Model = std::map<std::string, std::string>;
  Map<String, String> map;
  static std::string key(std::uint64_t n) { return std::to_string(n * 7919) + std::string(n % 3 * 10, 'k'); }
  static String value(std::uint64_t n) { return String(std::to_string(n)); }
};
struct Levels {
  using Model = std::map<Price, Wide>;
  Map<Price, Wide> map;
  static Price key(std::uint64_t n) { return {-static_cast<std::int64_t>(n / 4), n}; }
  static Wide value(std::uint64_t n) { return {{n, n + 1}}; }
};
struct Sides {
  using Model = std::map<std::uint8_t, bool>;
  Map<std::uint8_t, bool> map;
  static std::uint8_t key(std::uint64_t n) { return static_cast<std::uint8_t>(n); }
  static bool value(std::uint64_t n) { return n % 2 != 0; }
};

template <class State>
void run(State& state, const RandomOp& op) {
  if (op.kind < testing::common_map_ops) return testing::apply_to_map(state, op);
  if (const auto at = state.map.lower_bound(State::key(op.key)); at != state.map.end()) state.map.erase(at);
}

template <class State>
void run_on_model(typename State::Model& model, const RandomOp& op) {
  if (op.kind < testing::common_map_ops) return testing::apply_to_model<State>(model, op);
  if (const auto at = model.lower_bound(State::key(op.key)); at != model.end()) model.erase(at);
}

template <class State>
void check_equal(const State& state, const typename State::Model& model, std::uint64_t probe) {
  REQUIRE(state.map.size() == model.size());
  auto at = state.map.begin();
  for (const auto& [key, value] : model) {
    REQUIRE(at != state.map.end());
    REQUIRE(at->first == key);
    REQUIRE(at->second == value);
    ++at;
  }
  REQUIRE(at == state.map.end());
  for (auto expected = model.rbegin(); expected != model.rend(); ++expected) REQUIRE((--at)->first == expected->first);
  const auto key = State::key(probe);
  const auto bound = model.upper_bound(key);
  REQUIRE((state.map.upper_bound(key) == state.map.end()) == (bound == model.end()));
  if (bound != model.end()) REQUIRE(state.map.upper_bound(key)->first == bound->first);
  REQUIRE(state.map.contains(key) == model.contains(key));
}

template <class State>
void run_random_operations(std::uint64_t seed, int steps, std::uint64_t keys) {
  std::mt19937_64 random(seed);
  TwinState<State> twins;
  typename State::Model model;
  for (int step = 0; step < steps; ++step) {
    const bool growing = step / 100 % 2 == 0;  // Alternate between filling and draining.
    std::vector<RandomOp> ops(random() % 20 + 1);
    for (RandomOp& op : ops) {
      const std::uint64_t kind = random() % 10;
      op = {growing ? (kind < 6 ? 0U : static_cast<std::uint32_t>(kind - 5))
                    : (kind < 6 ? 2U : static_cast<std::uint32_t>(kind - 5)),
            random() % keys, random() % 1'000'000};
    }
    const bool keep = random() % 4 != 0;
    twins.step(keep, [&ops](State& state) {
      for (const RandomOp& op : ops) run(state, op);
    });
    if (keep)
      for (const RandomOp& op : ops) run_on_model<State>(model, op);
    if (step % 5 == 0) check_equal(twins.state(), model, random() % keys);
    if (step % 50 == 0) twins.relocate();
  }
  check_equal(twins.state(), model, 0);
  twins.step(true, [](State& state) { state.map.erase_if([](const auto&, const auto&) { return true; }); });
  CHECK(twins.owns_nothing());
}

TEST_SUITE("map") {
  TEST_CASE("random operations on integer keys match std::map, with rollbacks and memory relocation") {
    run_random_operations<Numbers>(3, 600, 2000);
  }
  TEST_CASE("random operations on string keys match std::map, with rollbacks and memory relocation") {
    run_random_operations<Strings>(4, 600, 1000);
  }
  TEST_CASE("random operations on aggregate keys and large values match std::map") {
    run_random_operations<Levels>(5, 600, 500);
  }
  TEST_CASE("random operations on 8-bit keys match std::map") {
    run_random_operations<Sides>(6, 600, 256);
  }
  TEST_CASE("random operations on a map that changes between a list and a tree match std::map") {
    for (const std::uint64_t keys : {3U, 9U, 11U}) {
      run_random_operations<Numbers>(keys, 250, keys);
      run_random_operations<Strings>(keys, 250, keys);
      run_random_operations<Levels>(keys, 250, keys);
    }
  }

  TEST_CASE("a map of up to eight entries takes 32 bytes more than its entries") {
    StandaloneArena fixture;
    Map<std::uint64_t, std::uint64_t> map;
    for (std::uint64_t size = 1; size <= 8; ++size) {
      map[size] = size;
      CHECK(fixture.arena().image().size() == sizeof(ArenaHeader) + 32 + 16 * size);
    }
  }

  TEST_CASE("the iterators of a small map stay valid while it grows a tree") {
    StandaloneArena fixture;
    Map<int, int> map;
    const auto middle = map.emplace(0, 7).first;
    for (int key = 30; key > 0; --key) {
      const auto above = map.emplace(key, key).first;
      const auto below = map.emplace(-key, key).first;
      REQUIRE(middle->second == 7);
      REQUIRE(std::next(middle) == above);
      REQUIRE(std::prev(middle) == below);
      REQUIRE(std::next(below) == middle);
    }
  }

  TEST_CASE("a million random keys can be inserted, found and erased") {
    StandaloneArena fixture(std::uint64_t{1} << 26, std::size_t{1} << 25);
    Map<std::uint64_t, std::uint64_t> map;
    constexpr std::uint64_t n = 1'000'000;
    const auto key = [](std::uint64_t i) { return i * 0x9E3779B97F4A7C15ULL; };
    for (std::uint64_t i = 0; i < n; ++i) map[key(i)] = i;
    CHECK(map.size() == n);
    std::uint64_t wrong = 0, before = 0;
    for (std::uint64_t i = 0; i < n; ++i) wrong += map.get(key(i), n) != i;
    for (const auto& [at, value] : std::as_const(map)) {
      wrong += at < before;
      before = at;
    }
    CHECK(wrong == 0);
    for (std::uint64_t i = 0; i < n; ++i) wrong += !map.erase(key(i));
    CHECK(wrong == 0);
    CHECK(map.empty());
    CHECK(allocated_bytes(fixture) == 0);
  }

  TEST_CASE("ascending inserts fill leaves completely") {
    StandaloneArena fixture(std::uint64_t{1} << 24, std::size_t{1} << 26);
    Map<std::uint64_t, std::uint64_t> map;
    for (std::uint64_t i = 0; i < 100'000; ++i) map[i] = i;
    CHECK(allocated_bytes(fixture) < 100'000 * 22);  // 16 bytes per entry plus overhead.
  }

  TEST_CASE("writes through a mutable iterator can be undone") {
    StandaloneArena fixture;
    Map<std::uint32_t, std::uint32_t> map;
    for (std::uint32_t i = 0; i < 1000; ++i) map[i] = i;
    fixture.commit();
    const auto before = fixture.copy_image();
    for (auto& [key, value] : map) value += key;
    CHECK(map.get(500, 0) == 1000);
    fixture.undo();
    CHECK(fixture.has_image(before));
  }

  TEST_CASE("peek, get, contains and const iteration add nothing to the undo log") {
    StandaloneArena fixture;
    Map<std::uint64_t, std::uint64_t> map;
    for (std::uint64_t i = 0; i < 100; ++i) map[i] = i;
    fixture.commit();
    CHECK(*map.peek(5) == 5);
    CHECK(map.get(100, 7) == 7);
    CHECK(!map.contains(100));
    std::uint64_t sum = 0;
    for (const auto& [key, value] : std::as_const(map)) sum += value;
    CHECK(sum == 4950);
    CHECK(fixture.arena().undo_log().used_bytes() == 0);
  }

  TEST_CASE("clone deep-copies nested containers") {
    StandaloneArena fixture;
    const auto start = allocated_bytes(fixture);
    {
      Map<String, Map<std::uint64_t, Vector<String>>> map;
      map["a book with a long name"][3].emplace_back("a string of more than twelve bytes");
      map["b"][4].emplace_back("x");
      const auto copy = map.clone();
      CHECK(copy == map);
      map["b"][4][0].append("y");
      CHECK(!(copy == map));
      CHECK(copy.peek("b")->peek(4)->peek(0) == "x");
    }
    CHECK(allocated_bytes(fixture) == start);
  }
}

TEST_CASE("a Map orders 128-bit keys that arrive before, at and after its last key") {
  StandaloneArena memory;
  Map<UInt128, std::uint64_t> map;
  std::map<UInt128, std::uint64_t> model;
  std::mt19937_64 random(1);
  for (std::uint64_t step = 0; step != 5000; ++step) {
    const UInt128 key = UInt128{step + random() % 8} << 60U;
    if (random() % 4 == 0) {
      REQUIRE(map.erase(key) == model.erase(key));
    } else {
      REQUIRE(map.insert(key, step) == model.emplace(key, step).second);
    }
  }
  CHECK(std::equal(map.cbegin(), map.cend(), model.begin(), model.end()));
}

}  // namespace lockstep::map_test
