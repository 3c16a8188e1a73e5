// SPDX-License-Identifier: Apache-2.0
/// Runs the same standard C++ on lockstep containers and on their std counterparts.

#include <doctest/doctest.h>

#include <deque>
#include <map>
#include <numeric>
#include <random>
#include <ranges>
#include <string>

#include "actors/testing/twin_state.hpp"
#include "lockstep/hash_map.hpp"
#include "lockstep/map.hpp"
#include "lockstep/ring.hpp"
#include "lockstep/vector.hpp"

namespace lockstep::containers_test {

using testing::is_misuse;
using testing::TwinState;
using Number = std::uint64_t;
using Ordered = Map<Number, Number>;
using Hashed = HashMap<Number, Number>;

static_assert(std::ranges::random_access_range<Vector<String>> && std::ranges::random_access_range<const Ring<int>>);
static_assert(!std::ranges::contiguous_range<Vector<int>>, "a pointer made from an iterator would bypass the undo log");
static_assert(std::ranges::bidirectional_range<Map<String, String>> && std::ranges::forward_range<const Hashed>);

struct Interrupted {};

/// Provides the random choices of one handler call. Throws after `ticks_left` calls of tick(), to simulate a failure.
struct Script {
  std::mt19937_64 random;
  Number ticks_left = UINT64_MAX;

  Number below(Number limit) { return tick(random() % limit); }
  Number tick(Number value) {
    if (ticks_left-- == 0) throw Interrupted{};
    return value;
  }
};

template <class List>
void change_ends(List& list, Script& script) {
  if constexpr (requires { list.data(); }) {
    list.data()[script.below(list.size())] += 1;
    std::span<Number>(list).back() += 1;
    list.insert(list.end() - 2, list.front());
    list.erase(list.begin() + 1, list.begin() + 4);
  } else {
    const auto third = list.begin() + 2;
    list.pop_front();
    *third += static_cast<Number>(third - list.begin());
    for (Number n = script.below(4); n != 0; --n) list.push_front(list.back());
  }
}

template <class List>
void change_list(List& list, Script& script) {
  while (list.size() < 1000) list.push_back(script.random() % 1000);
  const auto length = static_cast<std::ptrdiff_t>(script.below(100) + 2);
  const auto last = list.end() - static_cast<std::ptrdiff_t>(script.below(800));
  const auto first = last - length;
  const auto less = [&](Number a, Number b) { return script.tick(a) < b; };
  const auto next = [&](Number a) { return script.tick(a) + 1; };
  switch (script.below(12)) {
    case 0:
      *(list.end() - 1) += 5, last[-2] += 1;
      break;
    case 1:
      std::sort(first, last, less);
      break;
    case 2:
      std::ranges::sort(list.rbegin(), list.rbegin() + length, less);
      break;
    case 3:
      std::rotate(first, first + length / 3, last);
      break;
    case 4:
      std::transform(first, last, list.begin(), next);
      break;
    case 5:
      std::copy_backward(first, last - 1, last);
      break;
    case 6:
      std::make_heap(first, last, less);
      break;
    case 7:
      std::swap_ranges(first, last, list.begin());
      break;
    case 8:
      for (Number& n : list | std::views::reverse | std::views::take(length)) n = next(n);
      break;
    case 9:
      std::partial_sum(first, last, first);
      break;
    case 10:
      for (auto n = length; n != 0; --n) list.push_back(list[0]);
      break;
    default:
      change_ends(list, script);
  }
}

/// Inserts or erases a run of keys other than `a` and `b`. Long runs split and merge nodes and buckets.
void change_other_keys(auto& map, Script& script, Number a, Number b) {
  const bool inserts = script.below(2) == 0;
  for (Number key = script.below(1000), end = key + script.below(200); key < end; ++key) {
    if (script.tick(key) == a || key == b) continue;
    if (inserts) map.insert({key, key});
    if (!inserts) map.erase(key);
  }
}

void change_map(auto& map, Script& script) {
  const Number a = script.below(1000);
  const Number b = script.below(1000);
  Number& from = map[a];
  const auto to = map.try_emplace(b, 100U).first;
  change_other_keys(map, script, a, b);
  from -= 40;
  to->second += 40;
  switch (script.below(12)) {
    case 0:
      for (auto at = map.begin(); at != map.end();) {
        if (script.tick(at->first) % 7 > a % 7) {
          map.erase(at++);
        } else {
          ++at;
        }
      }
      break;
    case 1:
      for (Number& value : map | std::views::values) value += script.tick(1);
      break;
    case 2:
      map[a + 1] = map[b + 1];
      break;
    case 3:
      map.insert_or_assign(a + 1, map.at(b));
      break;
    case 4:
      map.erase(to->first);
      break;
    case 5:
      if (a % 8 == 0) map.clear();
      break;
    default:
      std::swap(map.find(a)->second, map.at(b));
  }
}

void change_ordered_map(auto& map, Script& script) {
  const Number key = script.below(1000);
  const auto kept = map.emplace(key, key).first;
  change_other_keys(map, script, key, key);
  if (kept != map.begin()) std::prev(kept)->second += 1;
  map.erase(std::next(kept), map.upper_bound(key + 30));
  map.rbegin()->second += 1;
  std::ranges::reverse(std::ranges::subrange(map.lower_bound(key - key % 64), kept) | std::views::values);
  change_map(map, script);
}

template <class Container, class Model>
void compare_with_std(auto change) {
  TwinState<Container> twins(1 << 20, 1 << 17);  // A 1 MiB arena with a deliberately small undo log.
  Model model;
  for (Number seed = 0; seed < 300; ++seed) {
    CAPTURE(seed);
    const auto run = [&](auto& container, Number ticks) {
      Script script{std::mt19937_64(seed), ticks};
      for (int i = 0; i < 2; ++i) change(container, script);
      return ticks - script.ticks_left;
    };
    const Number throw_at = std::mt19937_64(~seed)() % run(model, UINT64_MAX);
    twins.step(false, [&](Container& container) { CHECK_THROWS_AS(run(container, throw_at), Interrupted); });
    twins.step(true, [&](Container& container) { run(container, UINT64_MAX); });
    REQUIRE(twins.state().size() == model.size());
    REQUIRE((Model(twins.state().begin(), twins.state().end()) == model));
  }
  twins.step(true, [](Container& container) { container = {}; });
  CHECK(twins.owns_nothing());
}

struct Tree {
  String name;
  Vector<Tree> list;
  Map<Number, Tree> map;
};

struct Tagged {  // The comparison ignores `tag`.
  Number id = 0;
  Number tag = 0;
  bool operator<(const Tagged& other) const { return id < other.id; }
};

TEST_SUITE("containers") {
  TEST_CASE("standard algorithms on Vector and Ring match std, and are undone after a throw at any point") {
    const auto change = [](auto& list, Script& script) { change_list(list, script); };
    compare_with_std<Vector<Number>, std::vector<Number>>(change);
    compare_with_std<Ring<Number>, std::deque<Number>>(change);
  }

  TEST_CASE("map references and iterators behave as in std::map, and writes are undone after a throw at any point") {
    using Model = std::map<Number, Number>;
    compare_with_std<Ordered, Model>([](auto& map, Script& script) { change_ordered_map(map, script); });
    compare_with_std<Hashed, Model>([](auto& map, Script& script) { change_map(map, script); });
  }

  TEST_CASE("an argument may refer to the container that it modifies") {
    StandaloneArena fixture;
    Vector<Number> list;
    list.assign({1, 2, 3});
    list.assign(list.view().subspan(1));
    list.insert(list.begin() + 1, list.begin(), list.end());
    list.resize(6, list[0]);
    CHECK(std::ranges::equal(list, std::vector<Number>{2, 2, 3, 3, 2, 2}));
    CHECK(list.erase_if([](Number n) { return n == 2; }) == 4);
    list.assign(3, list[0]);
    CHECK(std::ranges::equal(std::span<const Number>(list), std::vector<Number>{3, 3, 3}));

    Map<String, String> names;
    String& text = names["a"] = "x";
    for (int i = 0; i < 8; ++i) text += text;
    names[text] = names["a"];
    CHECK(names.at(std::string(256, 'x')) == std::string(256, 'x'));
  }

  TEST_CASE("a container can be move-assigned from itself or from a part of its own element") {
    StandaloneArena fixture;
    {
      Tree tree;
      tree.list.emplace_back().list.emplace_back().name = "a grandchild in the list";
      tree.map[1].map[2].name = "a grandchild in the map";
      tree.list = std::move(tree.list[0].list);
      tree.map = std::move(tree.map[1].map);
      Tree& same = tree;
      tree = std::move(same);
      CHECK(tree.list[0].name == "a grandchild in the list");
      CHECK(tree.map.at(2).name == "a grandchild in the map");
    }
    CHECK(testing::allocated_bytes(fixture) == 0);
  }

  TEST_CASE("a Map finds a key that is equivalent but has different bytes") {
    StandaloneArena fixture;
    Map<Tagged, Number> map;
    for (Number i = 0; i < 1000; ++i) map[{i % 100, i}] += 1;
    CHECK(map.size() == 100);
    CHECK(map.at({7, 0}) == 10);
  }

  TEST_CASE("an invalid Vector iterator traps") {
    StandaloneArena fixture;
    Vector<Number> list, other;
    list.push_back(1);
    CHECK(is_misuse([&] { return *list.end(); }));
    CHECK(is_misuse([&] { return list.begin()[-1]; }));
    CHECK(is_misuse([&] { return list.erase(list.end(), list.begin()); }));
    CHECK(is_misuse([&] { return list.erase(other.begin()); }));
    const auto before_growth = list.begin();
    list.reserve(1000);
    CHECK(is_misuse([&] { return *before_growth; }));
  }

  TEST_CASE("a size whose byte count overflows traps") {
    StandaloneArena fixture;
    Vector<Number> list;
    CHECK_THROWS_AS(list.reserve((std::size_t{1} << 61) + 1), TrapError);
    detail::clear_trap();
  }

  TEST_CASE_TEMPLATE("an invalid map iterator or key traps", AnyMap, Ordered, Hashed) {
    StandaloneArena fixture;
    AnyMap map;
    for (Number key = 0; key < 100; ++key) map[key] = key;
    CHECK(is_misuse([&] { return map.at(100); }));
    CHECK(is_misuse([&] { return map.find(100)->second; }));
    CHECK(is_misuse([&] { return map.erase(map.end()); }));
    CHECK(is_misuse([&] {
      for (const auto& entry : map) map.erase(entry.first);
    }));
    const auto before_clear = map.begin();
    map.clear();
    CHECK(is_misuse([&] { return before_clear->second; }));
  }
}

}  // namespace lockstep::containers_test
