// SPDX-License-Identifier: Apache-2.0
#include "lockstep/hash_map.hpp"

#include <doctest/doctest.h>

#include <array>
#include <random>
#include <string>
#include <unordered_map>

#include "actors/testing/twin_state.hpp"
#include "lockstep/vector.hpp"

namespace lockstep::hash_map_test {

using lockstep::testing::allocated_bytes;
using lockstep::testing::RandomOp;
using lockstep::testing::TwinState;

struct Numbers {
  using Model = std::unordered_map<std::uint64_t, std::uint32_t>;  // Different sizes give each entry padding bytes.
  HashMap<std::uint64_t, std::uint32_t> map;
  static std::uint64_t key(std::uint64_t n) { return n << 32; }
  static std::uint32_t value(std::uint64_t n) { return static_cast<std::uint32_t>(n); }
};
struct Strings {
  using Model = std::unordered_map<std::string, std::string>;
  HashMap<String, String> map;
  static std::string key(std::uint64_t n) { return std::to_string(n) + std::string(n % 3 * 10, 'k'); }
  static std::string value(std::uint64_t n) { return std::string(n % 30, 'v'); }
};

template <class State>
void run(State& state, const RandomOp& op) {
  if (op.kind < testing::common_map_ops) return testing::apply_to_map(state, op);
  if (op.value % 100 == 0) state.map = state.map.clone();
}

template <class State>
void run_on_model(typename State::Model& model, const RandomOp& op) {
  if (op.kind < testing::common_map_ops) testing::apply_to_model<State>(model, op);
}

template <class State>
void run_random_operations(std::uint64_t seed, int steps, std::uint64_t keys) {
  std::mt19937_64 random(seed);
  TwinState<State> twins;
  typename State::Model model;
  for (int step = 0; step < steps; ++step) {
    const std::uint32_t often = step / 100 % 2 == 0 ? 0 : 2;  // Alternate between filling and draining.
    std::vector<RandomOp> ops(random() % 20 + 1);
    for (RandomOp& op : ops) {
      const auto kind = static_cast<std::uint32_t>(random() % 10);
      op = {kind < 5 ? often : kind - 5, random() % keys, random() % 1'000'000};
    }
    const bool keep = random() % 4 != 0;
    twins.step(keep, [&ops](State& state) {
      for (const RandomOp& op : ops) run(state, op);
    });
    if (keep) {
      for (const RandomOp& op : ops) run_on_model<State>(model, op);
    }
    if (step % 50 == 0) twins.relocate();
    if (step % 5 != 0) continue;
    const State& state = twins.state();
    REQUIRE(state.map.size() == model.size());
    for (std::uint64_t n = 0; n < keys; ++n) {
      const auto expected = model.find(State::key(n));
      const auto* const found = state.map.peek(State::key(n));
      REQUIRE((found != nullptr) == (expected != model.end()));
      if (found != nullptr) REQUIRE(*found == expected->second);
    }
  }
  twins.step(true, [keys](State& state) {
    for (std::uint64_t n = 0; n < keys; ++n) state.map.erase(State::key(n));
    REQUIRE(state.map.empty());
    state.map.clear();
  });
  CHECK(twins.owns_nothing());
}

struct Seat {
  std::uint8_t hall = 0;
  String label;
  std::uint8_t floor = 0;
  auto operator<=>(const Seat&) const = default;
};

TEST_SUITE("hash_map") {
  TEST_CASE("random operations on integer keys match std::unordered_map, with rollbacks and memory relocation") {
    run_random_operations<Numbers>(7, 1000, 500);
  }
  TEST_CASE("random operations on string keys match std::unordered_map, with rollbacks and memory relocation") {
    run_random_operations<Strings>(8, 600, 300);
  }

  TEST_CASE("200,000 entries can be inserted, found and erased") {
    StandaloneArena fixture(std::uint64_t{1} << 25, std::size_t{1} << 24);
    HashMap<std::uint64_t, std::uint64_t> map;
    constexpr std::uint64_t n = 200'000;
    for (std::uint64_t i = 0; i < n; ++i) map[i] = i;
    std::uint64_t wrong = 0;
    for (std::uint64_t i = 0; i < 2 * n; ++i) wrong += map.get(i, n) != (i < n ? i : n);
    for (std::uint64_t i = 0; i < n; ++i) wrong += !map.erase(i);
    CHECK(wrong == 0);
    CHECK(map.empty());
    map.clear();
    CHECK(allocated_bytes(fixture) == 0);
  }

  TEST_CASE("an insert overwrites a bounded number of bytes at any size") {
    StandaloneArena fixture(1 << 22);
    HashMap<std::uint64_t, std::uint64_t> map;
    std::size_t most_bytes = 0;
    for (std::uint64_t i = 0; i < 50'000; ++i) {
      map[i] = i;
      most_bytes = std::max(most_bytes, fixture.arena().undo_log().used_bytes());
      fixture.commit();
    }
    CHECK(most_bytes < 512);
  }

  TEST_CASE("the iteration order depends only on the set of keys, even if hashes collide") {
    StandaloneArena fixture(1 << 22);
    std::vector<std::string> keys;
    std::unordered_map<std::uint32_t, std::string> seen;
    for (int n = 0; keys.size() < 102; ++n) {  // 100 keys, and two with the same hash.
      const std::string key = std::to_string(n);
      const std::uint64_t hash = detail::KeyTraits<String>::keyed_hash(detail::thread_hash_secret, key);
      const auto [earlier, is_new] = seen.emplace(static_cast<std::uint32_t>(hash), key);
      if (n < 100 || !is_new) keys.push_back(key);
      if (!is_new) keys.push_back(earlier->second);
    }
    HashMap<String, bool> forward, backward;
    for (const std::string& key : keys) forward[key] = true;
    for (int n = 0; n < 5000; ++n) backward["other" + std::to_string(n)] = false;
    for (auto key = keys.rbegin(); key != keys.rend(); ++key) backward[*key] = true;
    CHECK(backward.erase_if([](const String&, bool kept) { return !kept; }) == 5000);
    CHECK(std::ranges::equal(forward, backward));
  }

  TEST_CASE("composite keys with the same hash have one order, in which the first differing field decides") {
    using Traits = detail::KeyTraits<Seat>;
    StandaloneArena fixture;
    const Seat sorted[] = {{1, "a", 9}, {1, "b", 1}, {1, "b", 2}, {2, "a", 0}};
    for (const Seat& a : sorted)
      for (const Seat& b : sorted) CHECK(Traits::bytes_less(a, b) == (&a < &b));

    const auto seat = [](int n) { return Seat{1, String(std::to_string(n)), 2}; };
    std::unordered_map<std::uint32_t, int> seen;
    const auto first_with_hash_of = [&](int n) {
      const auto hash = static_cast<std::uint32_t>(Traits::keyed_hash(detail::thread_hash_secret, seat(n)));
      return seen.emplace(hash, n).first->second;
    };
    int later = 0;
    while (first_with_hash_of(later) == later) ++later;
    const int earlier = first_with_hash_of(later);
    HashMap<Seat, int> forward, backward;
    for (const int n : {earlier, later}) forward[seat(n)] = n;
    for (const int n : {later, earlier}) backward[seat(n)] = n;
    CHECK(forward.size() == 2);
    CHECK(std::ranges::equal(forward, backward));
  }

  TEST_CASE("the hash secret selects the iteration order, and a map keeps the secret of its first insert") {
    StandaloneArena fixture;
    HashMap<std::uint64_t, bool> first, second;
    for (std::uint64_t i = 0; i < 50; ++i) first[i] = true;
    const HashSecret earlier = std::exchange(detail::thread_hash_secret, {1, 2});
    for (std::uint64_t i = 0; i < 100; ++i) first[i] = second[i] = true;
    detail::thread_hash_secret = earlier;
    CHECK(first.size() == 100);
    CHECK_FALSE(std::ranges::equal(first, second));
    for (std::uint64_t i = 0; i < 100; ++i) CHECK((first.contains(i) && second.contains(i)));
  }

  TEST_CASE("regularly spaced keys are spread evenly over both the low and the high bits of the hash") {
    using Traits = lockstep::detail::KeyTraits<std::uint64_t>;
    for (const unsigned shift : {0U, 8U, 20U, 32U, 44U, 52U}) {
      std::array<int, 256> low{};
      std::array<int, 128> high{};
      for (std::uint64_t i = 0; i < 4096; ++i) {
        const std::uint64_t hash = Traits::hash(i << shift);
        ++low[hash & 255];
        ++high[hash >> 57];
      }
      CHECK(*std::ranges::max_element(low) < 16 * 3);
      CHECK(*std::ranges::max_element(high) < 32 * 3);
    }
  }

  TEST_CASE("key hashes match their golden values") {
    CHECK(lockstep::detail::KeyTraits<std::uint64_t>::hash(1) == 1249036477177077854ULL);
    CHECK(lockstep::detail::KeyTraits<String>::hash("lockstep") == 3397684732174618860ULL);
  }

  TEST_CASE("values that own memory are moved and freed with their entries") {
    StandaloneArena fixture;
    const auto start = allocated_bytes(fixture);
    {
      HashMap<String, Vector<String>> map;
      for (int i = 0; i < 100; ++i) map["a key of more than twelve bytes" + std::to_string(i)].emplace_back("value");
      for (int i = 0; i < 100; i += 2) map.erase("a key of more than twelve bytes" + std::to_string(i));
      const auto copy = map.clone();
      CHECK(copy == map);
      CHECK(map.size() == 50);
      const auto moved = std::move(map);
      CHECK(moved.peek("a key of more than twelve bytes7")->peek(0) == "value");
      CHECK(map.empty());  // NOLINT(bugprone-use-after-move): empty by contract
    }
    CHECK(allocated_bytes(fixture) == start);
  }
}

}  // namespace lockstep::hash_map_test
