// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <algorithm>
#include <chrono>
#include <functional>
#include <stdexcept>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "lockstep/actor.hpp"
#include "lockstep/test_kit.hpp"
#include "test_messages_generated.h"

namespace lockstep::compaction_test {

using namespace testing;
using std::chrono::seconds;

struct Person {
  std::uint32_t team;
  std::uint16_t number;
  std::uint16_t age;  // Lies in the padding of the key.
  String name;
};

struct Store;
using Script = std::function<void(Store&, Transaction&)>;
/// Do::op is an index. TestKit runs each script again when it is destroyed, so scripts refer only to static variables.
std::vector<Script> scripts;

struct Store {
  static constexpr auto name = "store";
  static constexpr std::uint64_t arena_bytes = 256U << 20U;
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Alarm>;
  using PublicStreams = lockstep::PublicStreams<"feed">;

  Vector<std::uint64_t> list;
  Vector<std::uint8_t> kept, dropped;
  Ring<std::uint64_t> queue;
  Pool<std::uint64_t> pool;
  Map<std::uint64_t, std::uint64_t> map;
  HashMap<std::uint64_t, std::uint64_t> hashed;
  Set<String> names;
  Table<primary_key<&Person::team, &Person::number>, Index<"name", &Person::name>> people;
  Stream<4096, Do> feed;
  HeldStream<4U << 20U, Do> held;
  Vector<String> texts;
  Cursor<> cursor;
  std::uint64_t alarms = 0;

  void on(const Do& m, Transaction& tx) { scripts[m.op()](*this, tx); }
  void on(const Alarm& m, Context&) { alarms += m.tag(); }
};

struct Stores : TestKit<Store> {
  explicit Stores(std::uint32_t shards = 1)
      : TestKit({.limits = {.shards = shards, .handler_effects = 10'000}, .check_calls = false}) {}

  void tell(std::uint64_t key) {
    send<Do>(ref<Store>(key), static_cast<std::uint32_t>(scripts.size() - 1), 0U, 0U, "");
  }
  void run(Script handler, std::uint64_t key = 0) {
    scripts.push_back(std::move(handler));
    tell(key);
    expect_no_reply();
  }
  std::uint64_t bytes(std::uint64_t key = 0) {
    static std::uint64_t result = 0;
    run([](Store&, Context&) { result = Arena::current().header().high_water_bytes; }, key);
    return result;
  }
  bool holds(std::string_view text) {
    static bool result = false;
    run([text](Store&, Context&) {
      const auto image = Arena::current().piece_at(0);
      result = std::string_view(reinterpret_cast<const char*>(image.data()), image.size()).contains(text);
    });
    return result;
  }
  void compact(std::uint64_t key = 0) {
    run([](Store&, Context& cx) { cx.compact(); }, key);
  }
};

TEST_CASE("an actor shrinks when it empties any container, one element at a time") {
  using Step = void (*)(Store&, std::uint32_t);
  const std::pair<Step, Step> containers[] = {
      {[](Store& s, std::uint32_t i) { s.list.push_back(i); }, [](Store& s, std::uint32_t) { s.list.pop_back(); }},
      {[](Store& s, std::uint32_t i) { s.queue.push_back(i); }, [](Store& s, std::uint32_t) { s.queue.pop_front(); }},
      {[](Store& s, std::uint32_t i) { s.pool.insert(i); }, [](Store& s, std::uint32_t i) { s.pool.erase({i, 1}); }},
      {[](Store& s, std::uint32_t i) { s.map[i] = i; }, [](Store& s, std::uint32_t i) { s.map.erase(i); }},
      {[](Store& s, std::uint32_t i) { s.hashed[i] = i; }, [](Store& s, std::uint32_t i) { s.hashed.erase(i); }}};
  for (const auto& steps : containers) {
    CAPTURE(&steps - containers);
    Stores kit;
    int changes = 0;
    const auto repeat = [&](Step step) {
      changes = 0;
      for (std::uint32_t first = 0; first != 20'000; first += 1000) {
        const std::uint64_t before = kit.bytes();
        kit.run([step, first](Store& store, Context&) {
          for (std::uint32_t i = first; i != first + 1000; ++i) step(store, i);
        });
        changes += kit.bytes() != before ? 1 : 0;
      }
    };
    repeat(steps.first);
    CHECK(kit.bytes() > 300'000);
    repeat(steps.second);
    CHECK(kit.bytes() < 20'000);
    CHECK(changes <= 4);
  }
}

TEST_CASE("an actor shrinks when it deletes 99% of any container, and keeps the rest") {
  struct Steps {
    void (*add)(Store&, Context&, std::uint32_t);
    void (*remove)(Store&, std::uint32_t);
    bool (*has)(Store&, std::uint32_t);
  };
  constexpr std::uint32_t count = 10'000, kept = 100;
  static const Steps containers[] = {
      {[](Store& s, Context&, std::uint32_t i) { s.list.push_back(i); },
       [](Store& s, std::uint32_t) { s.list.pop_back(); }, [](Store& s, std::uint32_t i) { return s.list[i] == i; }},
      {[](Store& s, Context&, std::uint32_t i) { s.hashed[i] = i; },
       [](Store& s, std::uint32_t i) { s.hashed.erase(i); },
       [](Store& s, std::uint32_t i) { return s.hashed[i] == i; }},
      {[](Store& s, Context&, std::uint32_t i) { s.pool.insert(i); },
       [](Store& s, std::uint32_t i) { s.pool.erase({i, 1}); },
       [](Store& s, std::uint32_t i) { return s.pool.contains({i, 1}); }},
      {[](Store& s, Context&, std::uint32_t i) { s.pool.insert(i); },
       [](Store& s, std::uint32_t i) { s.pool.erase({count + kept - 1 - i, 1}); },
       [](Store& s, std::uint32_t i) { return s.pool.contains({i, 1}); }},
      {[](Store& s, Context&, std::uint32_t i) {
         s.texts.resize(kept);
         s.texts[i % kept].append("twenty bytes of text");
       },
       [](Store& s, std::uint32_t i) { s.texts[i % kept].truncate(20); },
       [](Store& s, std::uint32_t i) { return s.texts[i].view() == "twenty bytes of text"; }},
      {[](Store& s, Context& cx, std::uint32_t i) { cx.publish<Do>(s.held, i + 1, 0U, 0U, ""); },
       [](Store& s, std::uint32_t i) { s.held.release(i + 1 - kept); },
       [](Store& s, std::uint32_t i) { return s.held.get_if<Do>(count - i)->op() == count - i; }}};
  for (const Steps& steps : containers) {
    CAPTURE(&steps - containers);
    Stores kit;
    for (std::uint32_t first = 0; first != count; first += kept) {
      kit.run([steps, first](Store& store, Context& cx) {
        for (std::uint32_t i = first; i != first + kept; ++i) steps.add(store, cx, i);
      });
    }
    const std::uint64_t before = kit.bytes();
    for (std::uint32_t first = kept; first != count; first += kept) {
      kit.run([steps, first](Store& store, Context&) {
        for (std::uint32_t i = first; i != first + kept; ++i) steps.remove(store, i);
      });
    }
    CHECK(kit.bytes() < before / 10);
    kit.run([steps](Store& store, Context& cx) {
      for (std::uint32_t i = 0; i != kept; ++i) CHECK(steps.has(store, i));
      for (std::uint32_t i = count; i != count + 2000; ++i) steps.add(store, cx, i);
    });
  }
}

TEST_CASE_FIXTURE(Stores, "an actor shrinks when its timers have fired") {
  run([](Store&, Context& cx) {
    for (int i = 0; i != 1000; ++i) cx.after<Alarm>(seconds(1), 1U);
  });
  CHECK(bytes() > 80'000);
  advance(seconds(2));
  CHECK(bytes() < 1000);
}

TEST_CASE_FIXTURE(Stores, "replacing the last timer or object of a burst does not keep its slot") {
  static TimerId timers[2000];
  run([](Store& store, Context& cx) {
    for (TimerId& timer : timers) {
      timer = cx.after<Alarm>(seconds(1), 1U);
      store.pool.insert(0);
    }
  });
  run([](Store& store, Context& cx) {
    for (const TimerId timer : timers) cx.cancel(timer);
    store.pool.for_each([&](Handle<std::uint64_t> handle, std::uint64_t) { store.pool.erase(handle); });
    cx.after<Alarm>(seconds(1), 1U);
    store.pool.insert(0);
    CHECK_FALSE(store.pool.contains({0, 1}));
  });
  CHECK(bytes() < 2000);
}

TEST_CASE_FIXTURE(Stores, "handles, cursors, timers and reserved capacity survive a compaction") {
  static TimerId timers[100];
  run([](Store& store, Context& cx) {
    store.list.reserve(500);
    for (std::uint32_t i = 0; i != 100; ++i) {
      store.pool.insert(i);
      store.queue.push_back(i);
      timers[i] = cx.after<Alarm>(seconds(1), i);
    }
    store.queue.sweep(store.cursor, 98, [](std::uint64_t) {});
    for (std::uint32_t i = 0; i != 100; ++i) {
      if (i == 3 || i == 9 || i == 10) continue;
      store.pool.erase({i, 1});
      store.queue.pop_front();
      cx.cancel(timers[i]);
    }
  });
  const std::uint64_t before = bytes();
  compact();
  CHECK(bytes() < before / 2);
  run([](Store& store, Context& cx) {
    CHECK(store.list.capacity() == 500);
    std::uint64_t sum = 0;
    store.queue.sweep(store.cursor, 100, [&](std::uint64_t value) { sum += value; });
    CHECK(sum == 98 + 99);
    for (int i = 0; i != 100; ++i) {
      CHECK(store.pool.insert(0).index < 103);
      cx.after<Alarm>(seconds(1), 100U);
    }
    for (std::uint32_t i = 0; i != 100; ++i) CHECK(store.pool.contains({i, 1}) == (i == 3 || i == 9 || i == 10));
    CHECK(store.pool[{9, 1}] == 9);
    CHECK(cx.cancel(timers[9]));
    CHECK_FALSE(cx.cancel(timers[50]));
  });
  advance(seconds(2));
  CHECK(state(ref<Store>(0))["alarms"].as<std::uint64_t>() == 10'013);
}

TEST_CASE_FIXTURE(Stores, "a compaction removes erased keys and dropped events") {
  static constexpr std::uint16_t count = 3000;  // The trees have three levels.
  static const auto name_of = [](std::uint16_t i) {
    return std::to_string(10'000 + i) + (i % 2 == 0 ? " is erased" : " is kept");
  };
  run([](Store& store, Context& cx) {
    for (std::uint16_t i = 0; i != count; ++i) {
      store.names.insert(name_of(i));
      store.people.insert({1, i, 40, String(name_of(i))});
    }
    for (std::uint16_t i = 0; i != count; i += 2) {
      store.names.erase(name_of(i));
      store.people.erase({1, i});
    }
    cx.publish<Do>(store.feed, 0U, 0U, 0U, std::string(3000, 'x') + "is dropped");
    cx.publish<Do>(store.feed, 0U, 0U, 0U, std::string(2000, 'y'));
  });
  const TestStreamItem event = events(ref<Store>(0), "feed").back();
  for (const char* text : {"is erased", "is dropped"}) CHECK(holds(text));
  compact();
  for (const char* text : {"is erased", "is dropped"}) CHECK_FALSE(holds(text));
  CHECK((events(ref<Store>(0), "feed").back().message == event.message));
  CHECK(events(ref<Store>(0), "feed", event.position).empty());
  run([](Store& store, Context&) {
    std::size_t erased = 0;
    for (std::uint16_t i = 0; i != count; ++i) erased += store.names.erase(name_of(i)) + store.people.erase({1, i});
    CHECK(erased == count);
  });
}

TEST_CASE_FIXTURE(Stores, "a large actor is compacted only if a handler asks and commits") {
  run([](Store& store, Context&) {
    store.kept.reserve(10U << 20U);
    store.dropped.reserve(24U << 20U);
  });
  run([](Store& store, Context&) { store.dropped.clear(); });
  scripts.emplace_back([](Store&, Context& cx) {
    cx.compact();
    throw std::runtime_error("injected failure");
  });
  tell(0);
  expect_trap(TrapKind::exception);
  run([](Store& store, Context&) { store.list.push_back(1); });
  CHECK(bytes() > (34U << 20U));
  run(
      [self = static_cast<std::uint32_t>(scripts.size())](Store&, Transaction& tx) {
        if (tx.self().key == 0) return tx.compact();
        static_cast<void>(tx.invoke<Do>(ref<Store>(0), self, 0U, 0U, ""));
      },
      1);
  CHECK(bytes() < (11U << 20U));
}

TEST_CASE("the shards share the budget of a batch, and the actors that exceed it follow without a request") {
  constexpr std::uint64_t actors = 5;
  static std::uint64_t sizes[actors];
  for (const std::uint32_t shards : {1U, 64U}) {
    CAPTURE(shards);
    Stores kit(shards);
    const auto run_all = [&](Script script) {
      scripts.push_back(std::move(script));
      kit.together([&] {
        for (std::uint64_t key = 0; key != actors; ++key) kit.tell(key);
      });
      for (std::uint64_t key = 0; key != actors; ++key) kit.expect_no_reply();
    };
    const auto count_compacted = [&] {
      run_all([](Store&, Context& cx) { sizes[cx.self().key] = Arena::current().header().high_water_bytes; });
      return std::ranges::count_if(sizes, [](std::uint64_t bytes) { return bytes < (6U << 20U); });
    };
    run_all([](Store& store, Context& cx) {
      store.kept.reserve(4U << 20U);
      store.dropped.reserve(10U << 20U);
      store.dropped.resize(2);
      cx.after<Alarm>(seconds(2), 1U);
    });
    run_all([](Store& store, Context&) {
      store.dropped.reserve(0);
      store.dropped.pop_back();
    });
    const auto first = count_compacted();
    CHECK(first >= 1);
    CHECK(first <= std::min(shards, 2U));
    kit.advance(seconds(1));
    CHECK(count_compacted() == std::ssize(sizes));
    kit.advance(seconds(2));
    run_all([](Store& store, Context&) { CHECK(store.alarms == 1); });
  }
}

TEST_CASE_FIXTURE(Stores, "a compaction does not hide corrupt memory") {
  static const std::uint64_t* element = nullptr;
  run([](Store& store, Context&) {
    for (std::uint64_t i = 0; i != 100; ++i) store.list.push_back(i);
  });
  const std::uint64_t before = bytes();
  run([](Store& store, Context&) { element = &store.list.peek(50); });
  *const_cast<std::uint64_t*>(element) ^= 1;
  compact();
  REQUIRE(bytes() == before);
  *const_cast<std::uint64_t*>(element) ^= 1;
  compact();
  CHECK(bytes() < before);
}

}  // namespace lockstep::compaction_test
