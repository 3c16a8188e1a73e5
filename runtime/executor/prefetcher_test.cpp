// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <array>
#include <cassert>
#include <map>
#include <numeric>
#include <random>
#include <string>
#include <vector>

#include "actors/src/trap_landing.hpp"
#include "lockstep/actor.hpp"
#include "lockstep/detail/encode.hpp"
#include "lockstep/detail/standalone_arena.hpp"
#include "runtime/executor/diagnostics/actor_metrics.hpp"
#include "test_kit/inline_replayer.hpp"
#include "test_kit/memory_journal.hpp"
#include "test_messages_generated.h"

namespace lockstep::prefetcher_test {

using namespace testing;

/// No handler uses a key with this part, so only a hint could pass it to a comparison.
constexpr std::uint64_t fatal_part = UINT64_MAX;
std::uint64_t fatal_comparisons = 0;

struct PairKey {
  std::uint64_t first = 0;
  std::uint64_t second = 0;

  friend bool operator==(const PairKey&, const PairKey&) = default;
  friend std::strong_ordering operator<=>(const PairKey& a, const PairKey& b) {
    if (a.second == fatal_part || b.second == fatal_part) ++fatal_comparisons;
    return std::pair(a.first, a.second) <=> std::pair(b.first, b.second);
  }
};

struct Row {
  std::uint64_t id = 0;
  std::uint64_t value = 0;
};

/// The hints for `b` are wrong, because the handlers never use it as a key.
template <bool has_hints>
struct Store {
  static constexpr auto name = "store";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Pass>;
  using Sends = lockstep::Sends<Pass>;

  Map<std::uint64_t, std::uint64_t> numbers;
  HashMap<String, String> texts;
  Map<PairKey, std::uint64_t> pairs;
  Table<&Row::id> rows;

  using Hints = lockstep::Prefetches<Prefetch<&Store::numbers, &Do::a>, Prefetch<&Store::numbers, &Do::b>,
                                     Prefetch<&Store::texts, &Do::text>, Prefetch<&Store::pairs, &Do::a, &Do::b>,
                                     Prefetch<&Store::rows, &Pass::a>>;
  using Prefetches = std::conditional_t<has_hints, Hints, lockstep::Prefetches<>>;

  void on(const Do& m, Context& cx) {
    if (m.op() == 0) return cx.stop();
    if (m.op() % 5000 == 2) return add_many(m.a());
    if (m.op() % 4 == 1) {
      numbers.erase(m.a());
      pairs.erase(PairKey{m.a(), 0});
      return;
    }
    numbers[m.a()] += m.op();
    pairs[PairKey{m.a(), 0}] += m.op();
    texts[m.text()->string_view()] = std::string(200, 'x');
    cx.send<Pass>(ref<Store>(m.a() % 3), 0U, m.a(), 0U);
    cx.reply<Done>(0U, numbers.at(m.a()), texts.size());
  }
  void on(const Pass& m, Context&) {
    if (rows.erase(m.a()) == 0) rows.insert(Row{m.a(), rows.size()});
  }

  /// Outgrows the arena's memory, so that the lookahead meets nodes in the Overflow.
  void add_many(std::uint64_t first) {
    std::vector<std::uint64_t> keys(3000);
    std::iota(keys.begin(), keys.end(), first);
    const auto add = [&](std::uint64_t key) {
      numbers[key] += 1;
      pairs[PairKey{key, 0}] += 1;
      if (rows.erase(key) == 0) rows.insert(Row{key, 0});
    };
    if constexpr (has_hints) {
      const auto wrong_pair = [](std::uint64_t key) { return PairKey{key, fatal_part}; };
      const std::identity same;
      for (const std::uint64_t key : prefetched(keys, numbers, same, pairs, wrong_pair, rows, same)) add(key);
    } else {
      for (const std::uint64_t key : keys) add(key);
    }
  }
};

Checkpoint run(const Application& program, std::uint32_t executors) {
  const Genesis genesis({}, program.digest(), 1);
  MemoryJournal journal(genesis, program.schema_id(), 0);
  MessageBuilder builder(4096);
  std::mt19937_64 random(1);
  for (std::uint32_t i = 1; i <= 40'000; ++i) {
    const std::uint64_t key = random() % 50'000;
    const std::uint64_t wrong_key = random() % 100 == 0 ? fatal_part : random();
    const std::uint32_t op = i == 35'000 ? 0 : i;
    const auto payload = builder.encode<Do>(op, key, wrong_key, std::to_string(key));
    journal.add({Address{name_id("store"), 0, random() % 3}, message_id<Do>}, payload, i);
    if (random() % 100 == 0) journal.seal(i);
  }
  journal.seal(40'000);
  InlineReplayer replayer(program, genesis, {.executors = executors});
  for (std::size_t i = 0; i < journal.size(); ++i) replayer.run(journal.batch(i));
  CHECK((replayer.host(0).metrics().followed_hints.value() > 1000) == program.has_prefetch_hints());
  return replayer.end();
}

TEST_CASE("right and wrong hints and lookahead change no result, and run no comparison of the application") {
  const Checkpoint expected = run(application<Store<false>>(), 1);
  for (const std::uint32_t executors : {1U, 2U}) {
    const Checkpoint hinted = run(application<Store<true>>(), executors);
    CHECK(fatal_comparisons == 0);
    CHECK(hinted.chain == expected.chain);
    CHECK(hinted.root == expected.root);
    CHECK(hinted.effects == expected.effects);
  }
}

template <bool has_hints>
struct Payer {
  static constexpr auto name = "payer";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Pass>;
  using Hints = lockstep::Prefetches<PrefetchActor<Payer, &Do::a>, PrefetchActor<Payer, &Do::b>>;
  using Prefetches = std::conditional_t<has_hints, Hints, lockstep::Prefetches<>>;

  std::uint64_t total = 0;

  void on(const Do& m, Transaction& tx) { tx.invoke<Pass>(ref<Payer>(m.a()), m.op(), 0U, 0U); }
  void on(const Pass& m, Context&) { total += m.hops(); }
};

TEST_CASE("hints that name existing and absent actors change no result") {
  const auto pay = [](const Application& program) {
    const Genesis genesis({}, program.digest(), 1);
    MemoryJournal journal(genesis, program.schema_id(), 0);
    MessageBuilder builder(4096);
    std::mt19937_64 random(1);
    for (std::uint32_t i = 1; i <= 4000; ++i) {
      const std::uint64_t payee = random() % 3000;
      const auto payload = builder.encode<Do>(i, payee, random(), "");
      journal.add({Address{name_id("payer"), 0, i % 3000}, message_id<Do>}, payload, i);
      if (i % 100 == 0) journal.seal(i);
    }
    InlineReplayer replayer(program, genesis, {});
    for (std::size_t i = 0; i < journal.size(); ++i) replayer.run(journal.batch(i));
    CHECK((replayer.host(0).metrics().followed_hints.value() > 4000) == program.has_actor_hints());
    return replayer.end().root;
  };
  CHECK(application<Payer<true>>().has_actor_hints());
  CHECK(pay(application<Payer<true>>()) == pay(application<Payer<false>>()));
}

struct Holding {
  std::uint64_t order = 0;
  FixedString<2> name;
};
struct Portfolio {
  Map<std::uint64_t, int> accounts;
  Map<String, int> names;
  Table<primary_key<&Holding::order, &Holding::name>> holdings;
};

/// Returns the keys of the probes that a hint starts.
template <class Key, class Declared>
std::vector<Key> hinted_keys(const Portfolio& actor, std::span<const std::byte> order) {
  std::array<detail::Probe, detail::max_keys_per_hint> probes;
  const detail::Probe* const end = detail::Hint<Declared>::start(actor, decode<Order>(order.data()), probes.data());
  std::vector<Key> keys;
  for (const detail::Probe* probe = probes.data(); probe != end; ++probe) keys.push_back(probe->key<Key>());
  return keys;
}

TEST_CASE("a hint names a key for each of the first elements of a vector") {
  StandaloneArena memory;
  Portfolio actor;
  actor.accounts[0] = 0;
  actor.names[""] = 0;
  actor.holdings.insert({});
  MessageBuilder builder(4096);
  const auto order = [&](const Fields<Order>& fields) {
    return detail::with_arguments<Order>(fields, [&](const auto&... each) { return builder.encode<Order>(each...); });
  };
  using Numbers = std::vector<std::uint64_t>;
  using OfLegs = Prefetch<&Portfolio::accounts, &Order::legs, &Leg::account>;
  CHECK(hinted_keys<std::uint64_t, OfLegs>(actor, order({.legs = std::array{table<Leg>(4U, 0), table<Leg>(5U, 0)}})) ==
        Numbers{4, 5});
  CHECK(hinted_keys<std::uint64_t, OfLegs>(actor, order({.id = 1})).empty());
  using OfLevels = Prefetch<&Portfolio::accounts, &Order::levels, &Level::size>;
  CHECK(hinted_keys<std::uint64_t, OfLevels>(actor, order({.levels = std::array{Level(1, 6)}})) == Numbers{6});
  using OfNumbers = Prefetch<&Portfolio::accounts, &Order::numbers>;
  CHECK(hinted_keys<std::uint64_t, OfNumbers>(actor, order({.numbers = std::vector<std::uint32_t>(100, 7)})) ==
        Numbers(16, 7));

  const auto named = order({.id = 3, .names = std::array{"a", "too long"}});
  CHECK(hinted_keys<std::string_view, Prefetch<&Portfolio::names, &Order::names>>(actor, named) ==
        std::vector<std::string_view>{"a", "too long"});
  using Key = decltype(Portfolio::holdings)::key_type;
  CHECK((hinted_keys<Key, Prefetch<&Portfolio::holdings, &Order::id, &Order::names>>(actor, named) ==
         std::vector<Key>{{3, "a"}, {3, "to"}}));
}

TEST_CASE("lookahead yields each element once, and asks for each key at the start of its group") {
  StandaloneArena memory;
  HashMap<std::uint64_t, int> accounts;
  for (std::uint64_t key = 0; key != detail::min_lookahead_entries; ++key) accounts[2 * key] = 0;
  for (const std::size_t size : {0U, 1U, 3U, 4U, 31U, 32U, 33U, 36U, 64U, 1000U}) {
    CAPTURE(size);
    std::vector<std::uint64_t> keys(size), asked, seen;
    std::iota(keys.begin(), keys.end(), 0);
    const auto key_of = [&](std::uint64_t key) {
      CHECK(seen.size() == key / 32 * 32);
      asked.push_back(key);
      return key;
    };
    static_assert(std::ranges::input_range<decltype(prefetched(keys, accounts, key_of))>);
    for (const std::uint64_t key : prefetched(std::vector(keys), accounts, key_of)) seen.push_back(key);
    CHECK(seen == keys);
    if (size % 32 < detail::min_lookahead_elements) keys.resize(size / 32 * 32);
    CHECK(asked == keys);
  }
}

TEST_CASE("lookahead writes nothing, reads a query's temporary containers, and lets the loop empty them") {
  StandaloneArena memory;
  MessageBuilder builder(4096);
  const auto bytes = detail::with_arguments<Order>(
      Fields<Order>{.levels = std::vector(100, Level(1, 6)), .names = std::array{"7", "", "absent", "1999"}},
      [&](const auto&... each) { return builder.encode<Order>(each...); });
  const Order& order = decode<Order>(bytes.data());
  const auto fill_and_walk = [&](const auto& after_filling) {
    Map<std::uint64_t, std::uint64_t> numbers;
    HashMap<String, String> texts;
    for (std::uint64_t key = 0; key != 2000; ++key) {
      numbers[key] = key;
      texts[std::to_string(key)] = std::string(20, 'x');
    }
    after_filling();
    std::size_t found = 0;
    for (const auto* name : prefetched(*order.names(), texts, std::identity()))
      found += texts.count(name->string_view());
    CHECK(found == 2);
    for (const Level* level : prefetched(*order.levels(), numbers, &Level::size)) {
      found += numbers.count(level->size());
      if (found != 50 || numbers.empty()) continue;
      CHECK_FALSE(memory.arena().undo_log().has_entries());
      numbers.clear();
    }
    CHECK(found == 50);
  };
  SUBCASE("in a handler") {
    fill_and_walk([&] { memory.commit(); });
  }
  SUBCASE("in a query") {
    const QueryStep query(memory.arena());
    fill_and_walk([] { REQUIRE_FALSE(Arena::is_current_contiguous()); });
  }
}

TEST_CASE("a loop with lookahead finds what a search would, whatever it does to its hash maps") {
  constexpr std::uint64_t used_keys = 40;
  StandaloneArena memory(8U << 20U);
  std::array<HashMap<std::uint64_t, std::uint64_t>, 2> maps;
  std::array<std::map<std::uint64_t, std::uint64_t>, 2> models;
  std::mt19937_64 random(1);
  const auto set = [&](std::size_t i, std::uint64_t key) {
    models[i][key] = random();
    maps[i][key] = models[i][key];
  };
  const auto refill = [&](std::size_t i) {
    maps[i].clear();
    models[i].clear();
    for (std::uint64_t key = random() % used_keys; key != 1100; ++key) set(i, key);
  };
  refill(0);
  refill(1);

  std::vector<std::uint64_t> keys(5000);
  for (std::uint64_t& key : keys) key = random() % used_keys;
  const std::identity same;
  std::size_t lookups_with_found_entries = 0;
  for (const std::uint64_t key : prefetched(keys, maps[0], same, same, same, maps[1], same, same)) {
    const std::size_t changed = random() % 2;
    if (random() % 20 == 0) CHECK(maps[changed].erase(key) == models[changed].erase(key));
    if (random() % 10 == 0) set(changed, random() % used_keys);
    if (random() % 200 == 0) refill(changed);
    if (random() % 20 == 0) {
      maps[0].swap(maps[1]);
      models[0].swap(models[1]);
    }

    if (!detail::found_entries.empty()) ++lookups_with_found_entries;
    for (const std::size_t i : {0U, 1U}) REQUIRE(maps[i].get(key, 1) == (models[i].contains(key) ? models[i][key] : 1));
  }
  CHECK(lookups_with_found_entries > 1000);
}

/// Its operator== ignores a field that its hash includes.
struct LooseKey {
  std::uint64_t id = 0;
  std::uint64_t note = 0;

  friend bool operator==(const LooseKey& a, const LooseKey& b) { return a.id == b.id; }
  friend auto operator<=>(const LooseKey& a, const LooseKey& b) { return a.id <=> b.id; }
};

TEST_CASE("the entries that lookahead has found serve only their own keys, and only until the loop is left") {
  StandaloneArena memory;
  HashMap<LooseKey, std::uint64_t> map;
  for (std::uint64_t id = 0; id != 2000; ++id) map[{id, 0}] = id;
  const auto in_loop = [&, keys = std::vector<LooseKey>(8)](const auto& body) {
    for ([[maybe_unused]] const LooseKey& key : prefetched(keys, map, std::identity())) {
      REQUIRE_FALSE(detail::found_entries.empty());
      body();
    }
  };

  SUBCASE("at its end") {
    in_loop([&] {
      for (std::uint64_t note = 1; note != 100; ++note) REQUIRE_FALSE(map.contains({0, note}));
    });
  }
  SUBCASE("by an exception") {
    CHECK_THROWS(in_loop([] { throw std::exception(); }));
  }
  SUBCASE("by a jump") {
    CHECK_FALSE(run_with_landing([&] { in_loop([&] { assert(map.empty()); }); }));
    detail::clear_trap();
  }
  CHECK(detail::found_entries.empty());
}

}  // namespace lockstep::prefetcher_test
