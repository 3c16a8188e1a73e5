// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/write_checker.hpp"

#include <doctest/doctest.h>

#include <cstring>
#include <random>

#include "actors/src/memory/quarantine.hpp"
#include "actors/testing/sample_state.hpp"
#include "lockstep/test_kit.hpp"
#include "runtime/executor/actor_host.hpp"
#include "runtime/queries/query_server.hpp"
#include "test_kit/inline_replayer.hpp"
#include "test_messages_generated.h"

namespace lockstep::write_checker_test {

using namespace testing;
using namespace std::chrono_literals;

/// An actor that can bypass the write barrier. The message Do{throws, count, 0, text} runs the operation named `text`.
struct Careless {
  static constexpr auto name = "careless";
  using Accepts = lockstep::Accepts<Do, Look>;
  using Receives = lockstep::Receives<Alarm>;
  struct Item {
    std::int32_t n = 0;
    mutable std::int32_t reads = 0;
  };

  Vector<Item> items;
  Vector<std::int64_t> fresh;
  SampleState data;
  mutable std::int64_t reads = 0;

  void start(Context& cx) {
    items.resize(3);
    for (std::int16_t n = 0; n < 3; ++n) data.add(n);
    if (cx.self().key == 0) dangle(items.back().n, [&] { items.pop_back(); });
  }
  void on(const Do& m, Context& cx) {
    const std::string_view what = m.text()->string_view();
    if (what == "resize") items.resize(m.a());
    if (what == "correct") change_correctly(cx);
    if (what == "stop") cx.stop();
    if (what == "mutable") ++items.peek(m.a()).reads;
    if (what == "far") (&items[0])[m.a()].n = 1;
    if (what == "late declaration") {
      ++items.peek(1).reads;
      ++items[1].n;
    }
    if (what == "const_cast") const_cast<std::int64_t&>(data.accounts.peek(1)->cents) = 9;
    if (what == "overrun") std::memcpy(&data.list[m.a()], "abc", 3);
    if (what == "last block") {
      fresh.resize(1024);
      std::memcpy(&fresh.back(), "123456789", 9);
    }
    if (what == "growth") dangle(items[0].n, [&] { items.reserve(items.capacity() + 1); });
    if (what == "new vector") dangle(fresh.emplace_back(), [&] { fresh.reserve(100); });
    if (what == "ring growth") dangle(data.queue[0], [&] { grow_queue(); });
    if (what == "pop_back") dangle(data.list.back(), [&] { data.list.pop_back(); });
    if (what == "pop_front") dangle(data.queue[0], [&] { data.queue.pop_front(); });
    if (what == "pool") dangle(data.pool[{1, 1}], [&] { data.pool.erase({1, 1}); });
    if (what == "map") dangle(data.accounts[1].cents, [&] { data.accounts.erase(1); });
    if (what == "clear") dangle(data.accounts[1].cents, [&] { data.accounts.clear(); });
    if (what == "new entry") dangle(data.tokens["new"], [&] { data.tokens.erase("new"); });
    if (m.op() != 0) throw std::runtime_error("undo");
  }
  void on(const Alarm&, Context&) { items[0].n += 1; }
  void on(const Look& m, Query&) const {
    if (m.what() < items.size()) m.what() == 0 ? ++reads : ++items[m.what()].reads;
  }

  /// Writes through a reference after invalidating it. Then allocates, so that the allocator reads the free list that
  /// the write may have corrupted.
  static void dangle(auto& reference, auto invalidate) {
    invalidate();
    reference = 12345;
    for (std::size_t bytes = 16; bytes <= 64; bytes += 16) const String text(std::string(bytes, 'x'));
  }
  void grow_queue() {
    while (data.queue.size() < 100) data.queue.emplace_back();
  }
  void change_correctly(Context& cx) {
    for (int i = 0; i < 10; ++i) data.add(static_cast<std::int16_t>(900 + cx.random_below(400)));
    for (int i = 0; i < 10; ++i) {
      const auto n = static_cast<std::int16_t>(900 + cx.random_below(400));
      data.accounts.erase(n);
      data.names.erase("customer " + std::to_string(n));
      data.tokens.erase("customer " + std::to_string(n));
      data.pool.erase({static_cast<std::uint32_t>(n - 900), 1});
    }
    std::sort(data.list.end() - 5, data.list.end());
    data.list.pop_back();
    data.queue.pop_front();
    data.tree.children.emplace_back().children.resize(2);
    reads += 1;
    if (cx.random_below(60) == 0) data = {};
    cx.after<Alarm>(3ms, 1U);
  }
};

constexpr auto careless = ref<Careless>(7);
constexpr std::uint64_t many_items = 500'000;

/// Runs `test` and returns all failures, including those of the kit's destructor.
std::string failures_of(const std::function<void(TestKitCore&)>& test) {
  std::string failures;
  {
    TestKit<Careless> kit;
    kit.on_failure([&](const std::string& text) { failures += text; });
    test(kit);
  }
  return failures;
}

TEST_CASE("checked mode names the actor, message and field of an untracked write") {
  struct Case {
    const char* what;
    std::uint64_t index;
    std::string report;
  };
  const std::string freed = "to freed memory that belonged to ";
  for (const Case& each : {Case{"mutable", 1, "to items[1].reads,"},
                           {"late declaration", 0, "to items[1].reads,"},
                           {"const_cast", 0, "to data.accounts[1].cents,"},
                           {"overrun", 0, "to data.list[1] (just after data.list[0])"},
                           {"overrun", 2, "outside the elements of data.list (just after data.list[2])"},
                           {"last block", 0, "to memory that no field owns (just after fresh[1023])"},
                           {"growth", 0, freed + "items[0].n;"},
                           {"new vector", 0, freed + "fresh[0];"},
                           {"pop_back", 0, freed + "data.list[2];"},
                           {"pop_front", 0, freed + "data.queue[0];"},
                           {"pool", 0, freed + "data.pool[1];"},
                           {"map", 0, freed + "data.accounts[1].cents;"},
                           {"clear", 0, freed + "data.accounts[1].cents;"},
                           {"new entry", 0, freed + "data.tokens[\"new\"];"}}) {
    if (has_address_sanitizer() && each.report.starts_with(freed)) continue;  // It reports the write, and exits.

    for (std::uint32_t variant = 0; variant < 4; ++variant) {
      const std::string failures = failures_of([&](TestKitCore& kit) {
        kit.send<Do>(careless, 0U, variant < 2 ? 3U : 2100U, 0U, "resize");
        kit.send<Do>(careless, variant % 2, each.index, 0U, each.what);
      });
      CHECK_MESSAGE(failures.contains("careless/7: the handler of lockstep.testing.Do at seq 3 wrote " + each.report),
                    std::string(each.what), " ", variant, ": ", failures);
    }
  }
}

TEST_CASE("checked mode checks start() and the first handler separately") {
  const auto first_message = [](std::uint64_t key, const char* what) {
    return failures_of([&](TestKitCore& kit) { kit.send<Do>(ref<Careless>(key), 0U, 0U, 0U, what); });
  };
  CHECK(first_message(1, "overrun").contains(": the handler of lockstep.testing.Do at seq 2 wrote to data.list[1]"));
  if (has_address_sanitizer()) return;  // It reports the next write, and exits.

  CHECK(
      first_message(0, "").contains(": start(), before the handler of lockstep.testing.Do at seq 2, wrote to freed "
                                    "memory that belonged to items[2].n;"));
}

TEST_CASE("the test kit throws from a query that writes state") {
  TestKit<Careless> kit;
  kit.send<Do>(careless, 0U, 0U, 0U, "");
  CHECK_THROWS_WITH_AS(kit.query<Look>(careless, 0U),
                       doctest::Contains("the query lockstep.testing.Look wrote to reads,"), TestFailure);
  CHECK_THROWS_WITH_AS(kit.query<Look>(careless, 2U), doctest::Contains("wrote to items[2].reads,"), TestFailure);
}

TEST_CASE("checked mode names the exact message after a delayed comparison of a large actor") {
  for (const char* last : {"", "stop"}) {
    const std::string failures = failures_of([&](TestKitCore& kit) {
      for (int i = 0; i < 100; ++i) kit.send<Do>(careless, 0U, many_items, 0U, "resize");
      kit.send<Do>(careless, 0U, 5000U, 0U, "far");
      kit.send<Do>(careless, 0U, 0U, 0U, last);
    });
    CHECK_MESSAGE(failures.contains("Do at seq 102 wrote to items[5000].n,"), failures);
  }
}

TEST_CASE("checked mode compares the mutable members of a large actor before a query is rolled back") {
  TestKit<Careless> kit;
  kit.send<Do>(careless, 0U, many_items, 0U, "resize");
  // For a handler's first calls, the checker compares the actor's whole memory. Run enough queries to get past those
  // calls, so that the next write must be found without a full comparison.
  for (int i = 0; i < 70; ++i) kit.query<Look>(careless, UINT32_MAX);
  CHECK_THROWS_WITH_AS(kit.query<Look>(careless, 5000U), doctest::Contains("wrote to items[5000].reads,"), TestFailure);
}

// The kit's destructor also compares the hashes with those of an unchecked replay.
TEST_CASE("checked mode accepts correct handlers, timers, rollbacks and stops") {
  CHECK(failures_of([](TestKitCore& kit) {
          std::mt19937 random(1);
          for (int i = 1; i <= 400; ++i) {
            kit.send<Do>(careless, random() % 30 == 0 ? 1U : 0U, 0U, 0U, i % 150 == 0 ? "stop" : "correct");
            kit.advance(1ms);
          }
        }) == "");
}

/// Runs one Careless actor without checked mode, as a node does.
struct Unchecked {
  Unchecked() { run(""); }

  TrapKind run(const char* what, std::uint32_t throws = 0) {
    const CurrentArena current = host.enter_thread();
    const Delivery request{
        .target = address, .message_type = message_id<Do>, .payload = builder.encode<Do>(throws, 0U, 0U, what)};
    return trap_of(host.deliver<Path::general>({.id = {1, 0, 1}}, request, host.actors().shard_of(address)));
  }
  TrapKind look(std::uint32_t what) {
    return replayer.query_server(0)
        .runner()
        .reply({.target = address, .message_type = message_id<Look>, .payload = builder.encode<Look>(what)})
        .trap;
  }
  std::vector<std::byte> image() {
    const auto bytes = host.actors().find(address)->arena->image();
    return {bytes.begin(), bytes.end()};
  }
  static TrapKind trap_of(std::span<const std::byte> effects) {
    return effects.empty() ? TrapKind::none : reinterpret_cast<const EffectHeader*>(effects.data())->trap;
  }

  Genesis genesis;
  InlineReplayer replayer{application<Careless>(), genesis, {}};
  ActorHost& host = replayer.host(0).get();
  MessageBuilder builder{4096};
  Address address = careless.address();
};

TEST_CASE_FIXTURE(Unchecked, "without checked mode, a write through a reference after growth is a trap") {
  const auto before = image();
  for (const char* what : {"growth", "new vector", "ring growth"}) {
    CHECK(run(what) == TrapKind::misuse);
    CHECK(image() == before);
  }
  CHECK(run("correct") == TrapKind::none);
}

TEST_CASE_FIXTURE(Unchecked, "without checked mode, a query or a failed handler cannot change a mutable member") {
  const auto before = image();
  CHECK(look(0) == TrapKind::none);
  CHECK(look(2) == TrapKind::none);
  CHECK(run("mutable", 1) == TrapKind::exception);
  CHECK(image() == before);
}

}  // namespace lockstep::write_checker_test
