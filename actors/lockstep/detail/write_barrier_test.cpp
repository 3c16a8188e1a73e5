// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/write_barrier.hpp"

#include <doctest/doctest.h>

#include <string>

#include "lockstep/hash_map.hpp"
#include "lockstep/map.hpp"
#include "lockstep/pool.hpp"
#include "lockstep/ring.hpp"
#include "lockstep/testing/twin_state.hpp"
#include "lockstep/vector.hpp"

namespace lockstep::write_barrier_test {

using testing::TwinState;
using Number = std::uint64_t;

constexpr std::size_t kib = 1024;

struct Everything {
  Map<String, Vector<String>> map;
  HashMap<Number, Map<Number, String>> hash_map;
  Vector<Vector<Vector<String>>> cube;
  Ring<String> ring;
  Pool<String> pool;
  String text;
};

void fill(Everything& state) {
  const std::string value(100, 'v');
  state.cube.resize(12);
  for (auto& plane : state.cube) plane.resize(12);
  for (Number n = 0; n < 1500; ++n) {
    state.map[value + std::to_string(n)].emplace_back(value);
    state.hash_map[n / 2][n] = value;
    state.cube[n % 12][n / 12 % 12].emplace_back(value);
    state.ring.emplace_back(value);
    state.pool.insert(String(value));
    state.text += value;
  }
}

void clear(Everything& state) {
  state.cube.clear();
  state.map.clear();
  state.hash_map.clear();
  state.ring.clear();
  state.pool.clear();
  state.text = "a shorter text that is not inline";
  state.text.clear();
}

template <class State>
void undo_then_commit(TwinState<State>& twins, auto step) {
  twins.step(false, step);
  twins.step(true, step);
}

struct Counted {
  mutable Number reads = 0;
};
struct Nested {
  Optional<Counted> parts[2];
};
static_assert(detail::has_mutable_member<Nested>());
static_assert(!detail::has_mutable_member<Everything>() && !detail::has_mutable_member<Vector<Counted>>());

struct Counters {
  Vector<Counted> indexed, viewed;
  Ring<Counted> ring;
  Pool<Counted> found, visited;
  Map<Number, Counted> map;
  HashMap<Number, Counted> hash_map;

  void add() {
    indexed.resize(1), viewed.resize(1000), ring.push_back({}), found.insert({}), visited.insert({});
    map[1], hash_map[1];
  }
  void read() const {
    ++indexed[0].reads, ++ring.front().reads, ++found[{0, 1}].reads;
    ++map.at(1).reads, ++hash_map.begin()->second.reads;
    visited.for_each([](auto, const Counted& each) { ++each.reads; });
    for (const Counted& each : viewed.view()) ++each.reads;
  }
};

TEST_SUITE("write_barrier") {
  TEST_CASE("containers that are larger than the undo log can be cleared and assigned") {
    TwinState<Everything> twins(8192 * kib, 64 * kib);
    twins.step(true, fill);
    SUBCASE("clear") {
      undo_then_commit(twins, clear);
    }
    SUBCASE("assign") {
      undo_then_commit(twins, [](Everything& state) { state = {}; });
    }
    CHECK(twins.owns_nothing());
  }

  TEST_CASE("one handler can repeatedly clear and refill containers that take most of the arena") {
    TwinState<Everything> twins(3072 * kib, 4096 * kib);
    twins.step(true, fill);
    undo_then_commit(twins, [](Everything& state) {
      for (int round = 0; round < 3; ++round) clear(state), fill(state);
    });
    CHECK(twins.state().map.size() == 1500);
  }

  TEST_CASE("a vector that takes most of the arena can be refilled and sorted") {
    TwinState<Vector<Number>> twins(96 * kib, 128 * kib);
    twins.step(true, [](auto& list) { list.resize(10'000); });
    undo_then_commit(twins, [](auto& list) {
      list.assign(10'000, 0);
      for (Number n = 0; n < list.size(); ++n) list[n] = n * 7919 % 10'000;
    });
    undo_then_commit(twins, [](auto& list) { std::sort(list.begin(), list.end()); });
    CHECK(twins.state()[1234] == 1234);
  }

  TEST_CASE("the image does not depend on how often a handler accesses elements") {
    TwinState<Everything> twins(8192 * kib, 256 * kib);
    twins.step(true, fill);
    twins.step(true, [](Everything& state) { state.ring[2] = std::string(5000, 'a'); });
    // step() runs the function on two copies of the state. The first run uses up this counter, so only that copy gets
    // the extra accesses.
    std::size_t accesses = 2000;
    twins.step(true, [&](Everything& state) {
      for (; accesses != 0; --accesses) static_cast<void>(state.ring[accesses % 2]);
      state.hash_map[0].clear();
      state.hash_map[0][0] = "new";
      state.ring[2] = std::string(5000, 'b');
    });
  }

  TEST_CASE("one handler can grow any number of temporary vectors in a small arena") {
    TwinState<Number> twins(4 * kib, 4 * kib);
    undo_then_commit(twins, [](Number&) {
      for (int round = 0; round < 200; ++round) {
        Vector<Number> list;
        list.reserve(128);
        list.reserve(256);
      }
    });
    CHECK(twins.owns_nothing());
  }

  TEST_CASE("a write to a mutable member of a const element is undone and marked dirty") {
    TwinState<Counters> twins;
    twins.step(true, [](Counters& state) { state.add(); });
    undo_then_commit(twins, [](const Counters& state) { state.read(); });
  }

  TEST_CASE("repeated loops over a non-const map do not fill the undo log") {
    TwinState<Map<Number, Number>> twins(96 * kib, 128 * kib);
    twins.step(true, [](auto& map) {
      while (map.size() < 4000) map[map.size()] = 0;
    });
    undo_then_commit(twins, [](auto& map) {
      for (int round = 0; round < 10; ++round) {
        for (auto& entry : map) ++entry.second;
      }
    });
    CHECK(twins.state().at(3999) == 10);
  }
}

}  // namespace lockstep::write_barrier_test
