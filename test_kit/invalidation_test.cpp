// SPDX-License-Identifier: Apache-2.0
/// Has a program of its own for each optimisation level, because some checks exist only if detail::is_test_build.
#include <doctest/doctest.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <stdexcept>
#include <string>
#include <string_view>
#include <utility>

#include "lockstep/actor.hpp"
#include "lockstep/test_kit.hpp"
#include "test_messages_generated.h"

namespace lockstep::invalidation_test {

using namespace testing;

struct Item {
  std::uint64_t id = 0;
  std::uint64_t cents = 0;
  std::uint8_t flag = 0;  // Padding follows.
};

struct Nest {
  Optional<Item> item;
  String text;
  Vector<std::uint16_t> numbers;
};

constexpr std::string_view long_text = "more than twelve bytes";

/// Do::op selects an element of `mistakes`, or is one of the following values.
constexpr std::uint32_t fill_op = 1000, change_op = 1001;

struct Store {
  static constexpr auto name = "store";
  using Accepts = lockstep::Accepts<Do, Look>;
  using Receives = lockstep::Receives<Alarm>;

  Map<std::uint64_t, Item> map;
  HashMap<std::uint64_t, Item> hashed;
  Set<std::uint64_t> set;
  HashSet<std::uint64_t> hash_set;
  Table<&Item::id, Index<"cents", &Item::cents>> table;
  Vector<Item> vector;
  Ring<Item> ring;
  Pool<Item> pool;
  String short_string, long_string;
  alignas(8) FixedString<15> code;
  Optional<Item> optional;
  Stream<256, Done> stream;
  Map<String, Nest> named;
  Vector<Nest> nests;

  void on(const Do& m, Transaction& tx);
  void on(const Alarm& m, Context&) { map.erase(m.tag()); }
  void on(const Look& m, Query& q) const {
    Map<std::uint64_t, Item> temporary;
    for (const auto& [id, item] : map) temporary[id] = item;
    const Item& item = temporary[1];
    temporary.erase(m.what());
    q.reply<Done>(0U, item.cents, 0U);
  }

  void fill(Context& cx);
  std::uint64_t change(Transaction& tx);
};

struct Mistake {
  const char* name;
  bool needs_test_build;
  std::uint64_t (*run)(Store&, Context&);
  std::uint32_t line;
};

// Each mistake is on one line, which the report of AddressSanitizer must name.
// clang-format off
#define READ(reference, ...) \
  [](Store& s, [[maybe_unused]] Context& cx) -> std::uint64_t { const auto& stale = reference; __VA_ARGS__; return stale; }, __LINE__
#define VIEW(text, ...) \
  [](Store& s, Context&) -> std::uint64_t { const char* const stale = (text).view().data(); __VA_ARGS__; return static_cast<std::uint8_t>(*stale); }, __LINE__
#define ITERATE(position, ...) \
  [](Store& s, Context&) -> std::uint64_t { auto stale = position; __VA_ARGS__; return stale->cents; }, __LINE__
const Mistake mistakes[] = {
    {"Map erase", false, READ(s.map.at(1).cents, s.map.erase(1))},
    {"Map reuse", false, READ(s.map.at(1).cents, s.map.erase(1); s.map[9] = {9, 9})},
    {"Map clear", false, READ(s.map.at(1).cents, s.map.clear())},
    {"Map new entry", false, READ(s.map[9].cents, s.map.erase(9))},
    {"HashMap reuse", false, READ(s.hashed.at(1).cents, s.hashed.erase(1); s.hashed[9] = {9, 9})},
    {"Set reuse", false, READ(*s.set.begin(), s.set.erase(1); s.set.insert(9))},
    {"HashSet reuse", false, READ(*s.hash_set.find(1), s.hash_set.erase(1); s.hash_set.insert(9))},
    {"Table reuse", false, READ(s.table.at(1).cents, s.table.erase(1); s.table.insert({9, 9}))},
    {"Table index", false, READ(s.table.by<"cents">().front().cents, s.table.erase(1))},
    {"Vector growth", false, READ(s.vector[0].cents, s.vector.reserve(100))},
    {"Vector erase", false, READ(s.vector[1].cents, s.vector.erase(1))},
    {"Vector erase before", false, READ(s.vector[1].cents, s.vector.erase(0))},
    {"Vector reuse", false, READ(s.vector.back().cents, s.vector.pop_back(); s.vector.push_back({9, 9}))},
    {"Vector pop_back", false, READ(s.vector.back().cents, s.vector[0].id = 5; s.vector.pop_back())},
    {"Vector clear", false, READ(s.vector[0].cents, s.vector.clear(); s.vector.resize(4))},
    {"Vector insert", true, READ(s.vector[1].cents, s.vector.insert(1, {9, 9}))},
    {"Vector search", true, READ(std::ranges::find(s.vector, 2U, &Item::id)->cents, s.vector.erase(1))},
    {"Vector search and reuse", true, READ(std::ranges::find(s.vector, 2U, &Item::id)->cents, s.vector.erase(1); s.vector.push_back({9, 9}))},
    {"Vector iterator", true, ITERATE(s.vector.begin() + 1, s.vector.erase(stale))},
    {"Vector iterator in a loop", true, ITERATE(s.vector.begin(), s.vector.erase(stale); ++stale)},
    {"Vector iterator after an insert", true, ITERATE(s.vector.begin() + 1, s.vector.insert(0, {9, 9}))},
    {"Vector iterator after clear", true, ITERATE(s.vector.begin(), s.vector.clear(); s.vector.resize(4))},
    {"Ring iterator", true, ITERATE(s.ring.begin(), s.ring.pop_front(); s.ring.push_front({9, 9}))},
    {"Ring growth", false, READ(s.ring[0].cents, for (int i = 0; i != 9; ++i) s.ring.push_back({}))},
    {"Ring reuse", false, READ(s.ring[0].cents, s.ring.pop_front(); s.ring.push_front({9, 9}))},
    {"Ring pop_back", false, READ(s.ring.back().cents, s.ring.pop_back())},
    {"Pool reuse", false, READ(s.pool.find({0, 1})->cents, s.pool.erase({0, 1}); s.pool.insert({9, 9}))},
    {"String clear", false, VIEW(s.long_string, s.long_string.clear(); s.short_string = long_text)},
    {"String key", false, VIEW(s.named.begin()->first, s.named.clear(); s.named["another long string"])},
    {"String assign", true, VIEW(s.long_string, s.long_string = "many other letters")},
    {"String inline", true, VIEW(s.short_string, s.short_string = "many")},
    {"FixedString assign", true, VIEW(s.code, s.code = "many")},
    {"Optional reset", true, READ(s.optional->cents, s.optional.reset())},
    {"Stream publish", true, READ(*reinterpret_cast<const std::uint32_t*>(s.stream.get_if<Done>(1)), cx.publish<Done>(s.stream, 0U, 0U, 0U))},
};
#undef READ
#undef VIEW
#undef ITERATE
// clang-format on

void Store::fill(Context& cx) {
  vector.reserve(4);
  for (std::uint64_t id = 1; id <= 3; ++id) {
    const Item item{id, 100 * id};
    map[id] = item;
    hashed[id] = item;
    set.insert(id);
    hash_set.insert(id);
    table.insert(item);
    vector.push_back(item);
    ring.push_back(item);
    pool.insert(item);
  }
  short_string = "more";
  long_string = long_text;
  code = "more";
  optional = Item{1, 100};
  named[long_text].text = long_text;
  cx.publish<Done>(stream, 1U, 1U, 1U);
}

/// Makes a random correct change, and uses references that stay valid across it.
std::uint64_t Store::change(Transaction& tx) {
  const std::uint64_t id = tx.random_below(70);
  const bool adds = tx.random_below(5) < 3;
  const Item item{id, tx.random_below(1000), 1};
  const std::string text(tx.random_below(30), static_cast<char>('a' + id % 3));

  switch (tx.random_below(9)) {
    case 0: {
      Item& kept = map[100];
      const auto position = map.find(100);
      adds ? static_cast<void>(map[id] = item) : static_cast<void>(map.erase(id));
      adds ? static_cast<void>(hashed[id] = item) : static_cast<void>(hashed.erase(id));
      kept.cents += 1;
      return position->second.cents;
    }
    case 1:
      adds ? static_cast<void>(table.insert(item)) : static_cast<void>(table.erase(id));
      if (table.contains(id)) table.modify(id, [](Item& row) { row.cents += 1; });
      return table.empty() ? 0 : table.by<"cents">().front().id;
    case 2: {
      vector.reserve(vector.size() + 2);
      if (vector.size() < 2) vector.resize(2);
      const std::size_t index = 1 + id % (vector.size() - 1);
      Item* const kept = id % 2 == 0 && vector.size() != vector.capacity() ? &vector[index - 1] : nullptr;
      const Item* const array = id % 3 == 0 && kept != nullptr ? vector.view().data() : nullptr;
      const auto position = vector.cbegin() + static_cast<std::ptrdiff_t>(index - 1);
      adds ? vector.insert(index, item) : vector.erase(index);
      if (kept == nullptr) return (&vector.peek(index - 1))[vector.size() - index].cents;

      kept->cents += 1;
      if (array != nullptr) return array[vector.size() - 1].cents;
      return id % 4 == 0 ? position[static_cast<std::ptrdiff_t>(vector.size() - index)].cents : vector.back().cents;
    }
    case 3: {
      ring.push_back(item);
      Item& kept = ring.back();
      const auto position = ring.end() - 1;
      while (!adds && ring.size() > 1 + id) ring.pop_front();
      kept.cents += 1;
      return ring.front().cents + position->cents;
    }
    case 4: {
      Item& kept = pool[pool.insert(item)];
      pool.for_each([&](Handle<Item> handle, const Item& each) {
        if (&each != &kept && each.id % 8 == id) pool.erase(handle);
      });
      kept.cents += 1;
      return pool.size();
    }
    case 5: {
      Nest& nest = named[text];
      nest.item = item;
      nest.text.append(text);
      nest.text.truncate(id);
      nest.numbers.resize(id * id);
      if (id % 3 == 0) nest.item.reset();
      if (adds) return nest.text.size();

      nests.insert(id % (nests.size() + 1), std::move(nest));
      return named.erase(text);
    }
    case 6:
      if (nests.empty()) return 0;
      nests.back().item = Optional<Item>();
      if (!adds) nests.erase(id % nests.size());
      optional = std::move(nests.emplace_back().item);
      if (adds) optional = item;
      return nests.size();
    case 7:
      long_string = text;
      long_string.append(long_string.view());
      std::swap(long_string, short_string);
      code = short_string.view().substr(0, 15);
      tx.publish<Done>(stream, 0U, code.view().size(), id);
      return stream.get_if<Done>(stream.end().number)->a();
    default:
      if (id == 0) named.clear();
      if (id == 1) ring.clear();
      if (id == 2) pool.clear();
      if (id == 3) nests.clear();
      tx.cancel<Alarm>();
      return std::to_underlying(tx.after<Alarm>(std::chrono::milliseconds(1), id));
  }
}

void Store::on(const Do& m, Transaction& tx) {
  if (m.op() == fill_op) return fill(tx);
  if (m.op() != change_op) return tx.reply<Done>(0U, mistakes[m.op()].run(*this, tx), 0U);

  std::uint64_t sum = 0;
  for (int i = 0; i != 40; ++i) {
    sum += change(tx);
    if (m.a() == 0 || i % 16 != 0) continue;
    const std::uint64_t key = tx.self().key + tx.random_below(2);
    static_cast<void>(tx.invoke<Do>(ref<Store>(key), change_op, m.a() - 1, 0U, ""));
  }
  if (m.b() != 0) throw std::runtime_error("undo");

  const Budget budget = tx.budget();
  tx.reply<Done>(0U, sum, budget.write_bytes + budget.arena_bytes);
}

constexpr auto store = ref<Store>(1);

/// Runs `test` on a filled Store in another process, and returns its error output.
std::string errors_of(const auto& test) {
  int ends[2];
  REQUIRE(::pipe(ends) == 0);
  const pid_t child = ::fork();
  if (child == 0) {
    ::dup2(ends[1], STDERR_FILENO);
    {
      TestKit<Store> kit;
      kit.on_failure([](const std::string& text) { std::fputs(text.c_str(), stderr); });
      kit.send<Do>(store, fill_op, 0U, 0U, "");
      test(kit);
    }
    std::_Exit(0);
  }

  ::close(ends[1]);
  std::string errors;
  for (char next = 0; ::read(ends[0], &next, 1) == 1;) errors += next;
  ::close(ends[0]);
  ::waitpid(child, nullptr, 0);
  return errors;
}

constexpr bool has_asan = __has_feature(address_sanitizer);

TEST_CASE("a test reports a read through each kind of invalidated reference") {
  for (std::uint32_t op = 0; op != std::size(mistakes); ++op) {
    const Mistake& mistake = mistakes[op];
    if (mistake.needs_test_build && !detail::is_test_build) continue;

    const std::string errors = errors_of([op](TestKitCore& kit) { kit.send<Do>(store, op, 0U, 0U, ""); });
    INFO(std::string(mistake.name), ": ", errors);
    if (has_asan) {
      CHECK(errors.contains("use-after-poison"));
      const std::string first_frame = errors.substr(0, errors.find("#1 "));
      CHECK(first_frame.contains("invalidation_test.cpp:" + std::to_string(mistake.line)));
    } else {
      CHECK(errors.contains("seq 3 lockstep.testing.Do to key 1. A handler uses an invalidated reference"));
    }
  }
}

TEST_CASE("AddressSanitizer reports a read from the temporary container of a query" * doctest::skip(!has_asan)) {
  CHECK(errors_of([](TestKitCore& kit) { kit.query<Look>(store, 1U); }).contains("use-after-poison"));
}

TEST_CASE("correct handlers have the same results, budgets and hashes in a quarantine") {
  for (const std::uint32_t write_bytes : {32U << 10U, 32U << 20U}) {
    std::string failures;
    {
      TestKit<Store> kit({.limits = {.handler_write_bytes = write_bytes}});
      kit.on_failure([&](const std::string& text) { failures += text; });
      for (std::uint32_t i = 0; i != 60; ++i) {
        kit.send<Do>(store, change_op, i % 4 == 1 ? 1U : 0U, i % 13 == 5 ? 1U : 0U, "");
        kit.query<Look>(store, 2U);
        kit.advance(std::chrono::milliseconds(1));
      }
      kit.expect_no_traps(TrapKind::misuse);
    }
    CHECK(failures == "");
  }
}

struct Iterates {
  static constexpr auto name = "iterates";
  using Accepts = lockstep::Accepts<Do>;

  Map<std::uint64_t, std::uint64_t> map;
  HashMap<std::uint64_t, std::uint64_t> hashed;

  static std::uint64_t read_reused(auto& container, const Do& m) {
    for (std::uint64_t key = 0; key != m.a(); ++key) container[key] = 1;
    const auto stale = container.find(0);
    container.erase(0);
    container[m.b()] = 2;
    return stale->second;
  }
  void on(const Do& m, Context& cx) {
    cx.reply<Done>(0U, m.op() == 0 ? read_reused(map, m) : read_reused(hashed, m), 0U);
  }
};

TEST_CASE("a test reports an iterator whose entry has been replaced" * doctest::skip(!detail::is_test_build)) {
  for (const auto& [op, entries] : {std::pair(0U, 3U), {0U, 30U}, {1U, 1U}}) {
    for (std::uint64_t key = 100; key != 104; ++key) {
      bool is_reported = false;
      {
        TestKit<Iterates> kit;
        kit.on_failure([&](const std::string& text) { is_reported |= text.contains("invalidated reference"); });
        kit.send<Do>(ref<Iterates>(1), op, entries, key, "");
        is_reported = !kit.traps().empty();
      }
      CHECK(is_reported);
    }
  }
}

#ifndef __OPTIMIZE__
struct Forgetful {
  static constexpr auto name = "forgetful";
  using Accepts = lockstep::Accepts<Do>;

  std::uint64_t value = 0;

  void on(const Do& m, Context&) {
    std::uint64_t locals[6];
    locals[0] = 0;
    value = locals[m.a()];
  }
};

TEST_CASE("the second run fills all local variables of an unoptimised handler" * doctest::skip(has_asan)) {
  for (std::uint64_t index = 1; index != 6; ++index) {
    std::string failures;
    {
      TestKit<Forgetful> kit;
      kit.on_failure([&](const std::string& text) { failures += text; });
      kit.send<Do>(ref<Forgetful>(1), 0U, index, 0U, "");
    }
    CHECK_MESSAGE(failures.contains("seq 2 lockstep.testing.Do to key 1. Handlers may depend"), index, ": ", failures);
  }
}
#endif

struct Counter {
  struct Saved {
    std::uint64_t count = 0;
  };
  struct Increment {
    std::uint64_t step = 1;
  };
  using Changes = lockstep::Changes<Increment>;

  explicit Counter(const Saved& saved) : count(saved.count) {}
  void save(Saved& saved) const { saved.count = count; }
  std::uint64_t apply(const Increment& change) { return count += change.step; }

  std::uint64_t count;
};

struct Host {
  static constexpr auto name = "host";
  using Accepts = lockstep::Accepts<Do>;

  Ring<Item> ring;
  Vector<Item> vector;
  Hosted<Counter> counter;

  void on(const Do&, Context& cx) {
    ring.push_back({1, 2, 3});
    ring.pop_front();
    vector.push_back({1, 2, 3});
    vector.pop_back();

    counter.assign(Counter::Saved{7});
    cx.reply<Done>(0U, counter.apply(cx, Counter::Increment{}), 0U);
  }
};

TEST_CASE("a handler may replace a hosted object after it has erased elements with padding") {
  TestKit<Host> kit;
  kit.send<Do>(ref<Host>(1), 0U, 0U, 0U, "");
  kit.expect<Done>([](const Done& m) { CHECK(m.a() == 8); });
}

}  // namespace lockstep::invalidation_test
