// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <algorithm>
#include <chrono>
#include <set>
#include <stdexcept>

#include "lockstep/test_kit.hpp"
#include "lockstep/vector.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "test_messages_generated.h"

namespace lockstep::actor_lifecycle_test {

using namespace testing;
using std::chrono::seconds;

enum Command : std::uint32_t { append, stop, stop_and_throw, set_timer, draw };

struct List {
  static constexpr auto name = "list";
  static constexpr std::uint64_t arena_bytes = std::uint64_t{4} << 30;
  using Accepts = lockstep::Accepts<Do, Look>;
  using Receives = lockstep::Receives<Alarm>;

  Vector<std::uint64_t> values;

  /// Replies with the number of values, or with a random number.
  void on(const Do& m, Context& cx) {
    if (m.op() == append)
      for (std::uint64_t i = 0; i < m.a(); ++i) values.push_back(1'000'000 - i);
    if (m.op() == stop || m.op() == stop_and_throw) cx.stop();
    if (m.op() == stop_and_throw) throw std::runtime_error("injected failure");
    if (m.op() == set_timer) cx.after<Alarm>(seconds(m.a()), 0U);
    cx.reply<Done>(m.op(), m.op() == draw ? cx.random() : values.size(), 0U);
  }
  void on(const Alarm&, Context&) { values.push_back(0); }
  /// Replies with the smallest value, using a temporary container with room for `what` values.
  void on(const Look& m, Query& query) const {
    Vector<std::uint64_t> sorted;
    sorted.reserve(m.what());
    for (const std::uint64_t value : values) sorted.push_back(value);
    std::sort(sorted.begin(), sorted.end());
    query.reply<Done>(0U, sorted[0], 0U);
  }
};

struct Lists : TestKit<List> {
  using TestKit::TestKit;
  void tell(std::uint64_t key, Command command, std::uint64_t argument = 0) {
    send<Do>(ref<List>(key), static_cast<std::uint32_t>(command), argument, 0U, "");
  }
  std::uint64_t result() {
    std::uint64_t value = 0;
    expect<Done>([&](const Done& done) { value = done.a(); });
    return value;
  }
  std::uint64_t ask(std::uint64_t key, Command command, std::uint64_t argument = 0) {
    tell(key, command, argument);
    return result();
  }
};

TEST_CASE("thousands of actors that declare 4 GiB exist together, and stopping some does not affect the others") {
  constexpr std::uint64_t actors = 3000;
  Lists kit;
  const Digest empty = kit.hash();
  for (std::uint64_t key = 0; key < actors; ++key) kit.ask(key, append, 1 + key % 7);
  for (std::uint64_t key = 0; key < actors; key += 3) kit.ask(key, stop);
  for (std::uint64_t key = 0; key < actors; ++key) REQUIRE(kit.ask(key, stop) == (key % 3 == 0 ? 0 : 1 + key % 7));
  CHECK(kit.hash() == empty);
}

TEST_CASE("a stopped actor rejects the rest of the batch, and a later batch creates a new actor") {
  Lists kit;
  kit.ask(1, append, 5);
  kit.together([&] {
    kit.tell(1, stop);
    kit.tell(1, append, 1);
  });
  CHECK(kit.result() == 5);
  kit.expect_trap(TrapKind::no_actor);
  kit.query<Look>(ref<List>(1), 0U);
  kit.expect_trap(TrapKind::no_actor);
  CHECK(kit.ask(1, append, 2) == 2);
}

TEST_CASE("a full shard traps growth and creation until an actor stops") {
  Lists kit({.limits = {.shards = 1, .shard_memory_bytes = 1U << 20U}});
  for (std::uint64_t key = 0; key < 15; ++key) kit.ask(key, append, 4096);  // Each uses about 64 KiB.
  kit.tell(0, append, 4096);
  kit.expect_trap(TrapKind::shard_full);
  std::uint64_t key = 15;
  for (kit.tell(key, append); kit.traps().size() == 1 && key < 1000; kit.tell(++key, append)) kit.result();
  kit.expect_trap(TrapKind::shard_full);
  kit.ask(1, stop);
  kit.ask(2, stop);
  CHECK(kit.ask(key, append) == 0);
  CHECK(kit.ask(0, append, 4096) == 8192);
}

TEST_CASE("a trap rolls back stop()") {
  Lists kit;
  kit.ask(1, append, 5);
  kit.tell(1, stop_and_throw);
  kit.expect_trap(TrapKind::exception);
  CHECK(kit.ask(1, append) == 5);
}

TEST_CASE("a re-created actor repeats no random number") {
  Lists kit;
  std::set<std::uint64_t> seen;
  for (int i = 0; i < 10; ++i) {
    CHECK(seen.insert(kit.ask(1, draw)).second);
    kit.ask(1, stop);
  }
}

TEST_CASE("the timer of a stopped actor does not fire, even if a new actor has a timer with the same id") {
  Lists kit;
  // The executor drops a stopped actor's timer from its index only when that timer becomes the earliest. Give actor 2
  // an earlier timer, so that the stale entry is still there when actor 1 is created again.
  kit.ask(2, set_timer, 1);
  kit.ask(1, set_timer, 2);
  kit.ask(1, stop);
  kit.ask(1, set_timer, 10);
  kit.advance(seconds(9));
  CHECK(kit.ask(1, append) == 0);
  kit.advance(seconds(1));
  CHECK(kit.ask(1, append) == 1);
}

TEST_CASE("a query can use temporary containers, which do not change the state") {
  Lists kit;
  kit.ask(1, append, 10'001);
  const Digest before = kit.hash();
  for (int i = 0; i < 2; ++i) {
    kit.query<Look>(ref<List>(1), 0U);
    CHECK(kit.result() == 990'000);
    kit.query<Look>(ref<List>(1), 1U << 30U);
    kit.expect_trap(TrapKind::arena_exhausted);
  }
  CHECK(kit.hash() == before);
  CHECK(kit.ask(1, append, 10'000) == 20'001);
}

struct Dice {
  static constexpr auto name = "dice";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Pass, Alarm>;
  using Sends = lockstep::Sends<Pass>;

  Vector<std::uint64_t> rolls;

  /// Draws in the request, in two equal messages and in two equal timers.
  void on(const Do& m, Context& cx) {
    if (m.op() == set_timer) cx.after<Alarm>(seconds(100), cx.random());
    if (m.op() != draw) return;
    rolls.push_back(cx.random());
    for (int i = 0; i != 2; ++i) {
      cx.send<Pass>(ref<Dice>(cx.self().key), 0U, 0U, 0U);
      cx.after<Alarm>(seconds(1), 0U);
    }
  }
  void on(const Pass&, Context& cx) { rolls.push_back(cx.random()); }
  void on(const Alarm&, Context& cx) { rolls.push_back(cx.random()); }
};

TEST_CASE("random numbers never repeat, and do not depend on the actor's earlier requests") {
  const auto rolls_after_request_to = [](std::uint64_t key) {
    TestKit<Dice> kit;
    kit.send<Do>(ref<Dice>(key), std::uint32_t{set_timer}, 0U, 0U, "");
    for (int i = 0; i != 2; ++i) kit.send<Do>(ref<Dice>(1), std::uint32_t{draw}, 0U, 0U, "");
    kit.advance(seconds(2));
    std::set<std::string> rolls;
    for (const StateEntry& entry : kit.state(ref<Dice>(1))["rolls"].entries()) rolls.insert(entry.value.text());
    return rolls;
  };
  CHECK(rolls_after_request_to(1).size() == 10);
  CHECK(rolls_after_request_to(1) == rolls_after_request_to(2));
}

}  // namespace lockstep::actor_lifecycle_test
