// SPDX-License-Identifier: Apache-2.0

/// Tests that actors which send many messages are delayed instead of failing. TestKit repeats each test on three
/// executors and compares hashes.

#include <doctest/doctest.h>

#include <algorithm>
#include <stdexcept>
#include <string>

#include "lockstep/test_kit.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "test_messages_generated.h"

namespace lockstep::backpressure_test {

using namespace testing;
using namespace std::chrono_literals;

constexpr std::uint64_t relays = 12;

/// Counts the messages that are sent but not yet handled. Handlers never read these values.
std::int64_t in_flight = 0;
std::int64_t most_in_flight = 0;

struct Relay {
  static constexpr auto name = "relay";
  using Accepts = lockstep::Accepts<Do, Look>;
  using Receives = lockstep::Receives<Pass, Alarm>;
  using Sends = lockstep::Sends<Pass>;
  enum Op : std::uint32_t { spread, spread_later, forward, echo };

  Array<std::uint64_t, relays> sent = {};
  Array<std::uint64_t, relays> received = {};
  std::uint64_t handled = 0;
  std::uint64_t requests = 0;

  /// Sends `count` numbered messages to random relays. Each causes `width` more until `hops` reaches 0.
  void send(Context& cx, std::uint64_t count, std::uint64_t hops, std::uint64_t width) {
    for (std::uint64_t i = 0; i < count; ++i) {
      const std::uint64_t to = cx.random_below(relays);
      cx.send<Pass>(ref<Relay>(to), static_cast<std::uint32_t>(hops), width, ++sent[to]);
      most_in_flight = std::max(most_in_flight, ++in_flight);
    }
  }
  void on(const Do& m, Context& cx) {
    if (std::exchange(requests, cx.seq()) > cx.seq()) throw std::logic_error("requests were reordered");
    if (m.op() == spread) send(cx, m.a(), m.b(), m.a());
    if (m.op() == spread_later) cx.after<Alarm>(1s, m.a());
    if (m.op() == forward) send(cx, 1, m.b(), m.a());
    cx.reply<Do>(m.op(), 0U, 0U, std::string(m.op() == echo ? m.a() : 0, 'x'));
  }
  void on(const Alarm& m, Context& cx) { send(cx, m.tag(), 0, 0); }
  void on(const Pass& m, Context& cx) {
    if (std::exchange(received[cx.sender().key], m.b()) >= m.b()) throw std::logic_error("messages were reordered");
    --in_flight;
    ++handled;
    if (m.hops() != 0) send(cx, m.a(), m.hops() - 1, m.a());
  }
  void on(const Look&, Query& query) const { query.reply<Done>(0U, handled, 0U); }
};

struct Kit : TestKit<Relay> {
  explicit Kit(const Limits& limits, std::uint64_t seed = 1)
      : TestKit({.seed = seed, .limits = limits, .run_deferred = false}) {
    in_flight = most_in_flight = 0;
  }
  void request(std::uint64_t relay, std::uint32_t op, std::uint64_t a, std::uint64_t b = 0) {
    send<Do>(ref<Relay>(relay % relays), op, a, b, "");
  }
  /// Runs `count` equal requests in one batch and expects a reply to each.
  void batch(std::uint64_t count, std::uint32_t op, std::uint64_t a, std::uint64_t b = 0) {
    together([&] {
      for (std::uint64_t i = 0; i < count; ++i) request(i, op, a, b);
    });
    for (std::uint64_t i = 0; i < count; ++i) expect<Do>();
  }
  std::uint64_t handled() {
    std::uint64_t total = 0;
    for (std::uint64_t relay = 0; relay < relays; ++relay) {
      query<Look>(ref<Relay>(relay), 0U);
      expect<Done>([&](const Done& done) { total += done.a(); });
    }
    return total;
  }
};

TEST_CASE("waiting and deferred messages are delivered once, in each sender's order") {
  for (std::uint32_t seed = 1; seed <= 6; ++seed) {
    CAPTURE(seed);
    Kit kit({.shards = seed, .max_rounds = 1 + seed % 4, .shard_send_bytes = 1 + seed % 3 * 500}, seed);
    for (int i = 0; i < 2; ++i) kit.batch(12, Relay::spread, 3, 2);
    kit.advance(0s);
    kit.expect_no_traps();
    CHECK(kit.handled() == 2 * 12 * (3 + 9 + 27));
  }
}

TEST_CASE("backpressure limits the messages in flight without deferring any to a later batch") {
  Kit kit({.shards = 1, .max_rounds = 3, .shard_send_bytes = 4096});
  std::uint64_t expected = 60 * 50;
  SUBCASE("requests send the messages") {
    kit.batch(60, Relay::spread, 50);
  }
  SUBCASE("timers send the messages") {
    kit.batch(60, Relay::spread_later, 50);
    kit.advance(1s);
  }
  SUBCASE("other messages send the messages") {
    kit.batch(60, Relay::forward, 50, 1);
    expected += 60;
  }
  CHECK(kit.handled() == expected);
  CHECK(most_in_flight < 1000);
}

TEST_CASE("a cascade that grows without end is stopped, and other cascades complete") {
  for (const std::uint32_t max_rounds : {1U, 64U}) {
    Kit kit({.shards = 4, .max_rounds = max_rounds, .cascade_bytes = 32'768, .shard_send_bytes = 1024});
    kit.together([&] {
      kit.request(0, Relay::spread, 2, UINT32_MAX);
      for (std::uint64_t i = 0; i < 10; ++i) kit.request(i, Relay::spread, 2, 4);
    });
    kit.advance(0s);
    REQUIRE_FALSE(kit.traps().empty());
    CHECK(std::ranges::all_of(
        kit.traps(), [](const TrapReport& trap) { return trap.kind == TrapKind::message_flood && trap.seq == 2; }));
  }
}

/// Answers each Pass with `a` more, or with one once `hops` has reached 0. Sends them as calls if `b` is 1.
struct Echo {
  static constexpr auto name = "echo";
  using Accepts = lockstep::Accepts<Pass>;
  using Sends = lockstep::Sends<Pass>;
  using Calls = lockstep::Calls<Call<Pass, Count>>;

  std::int64_t handled = 0;
  std::int64_t open_calls = 0;

  void on(const Pass& m, Context& cx) {
    ++handled;
    const auto peer = ref<Echo>(cx.self().key ^ 1U);
    const std::uint32_t hops = std::max(m.hops(), 1U) - 1;
    for (std::uint64_t i = 0; i < (m.hops() != 0 ? m.a() : 1); ++i) {
      if (m.b() == 0) {
        cx.send<Pass>(peer, hops, m.a(), m.b());
      } else {
        cx.call<Pass>(peer, hops, m.a(), m.b());
        ++open_calls;
      }
    }
    if (m.b() != 0 && !cx.is_from_client()) cx.answer<Count>(0);
  }
  void answered(const Pass&, const Count&, Context&) { --open_calls; }
  void failed(const Pass&, TrapKind, Context&) { --open_calls; }
};

TEST_CASE("a cascade ends at once at its limit, also if it has stopped growing, and each call gets its outcome") {
  for (const std::uint32_t generations : {6U, UINT32_MAX}) {
    for (const std::uint64_t uses_calls : {0U, 1U}) {
      CAPTURE(generations);
      CAPTURE(uses_calls);
      TestKit<Echo> kit({.limits = {.shards = 4, .cascade_bytes = 128 << 10, .shard_send_bytes = 4096}});
      kit.act_as(7);
      kit.send<Pass>(ref<Echo>(0), generations, 2U, uses_calls);

      const auto sum = [&](const char* field) {
        return kit.state(ref<Echo>(0))[field].as<std::int64_t>() + kit.state(ref<Echo>(1))[field].as<std::int64_t>();
      };
      CHECK(sum("handled") < 1500);
      CHECK(sum("open_calls") == 0);
      REQUIRE_FALSE(kit.traps().empty());
      CHECK(std::string(trap_line(kit.traps()[0]).text()).contains("the request at seq 2 of principal 7 started"));
      if (uses_calls != 0) continue;
      CHECK(kit.traps().size() <= 2);
      kit.expect_incomplete(TrapKind::message_flood);
    }
  }
}

/// Answers each answer with two more calls.
struct Caller {
  static constexpr auto name = "caller";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Pass>;
  using Calls = lockstep::Calls<Call<Pass, Count>>;

  void call_twice(Context& cx) const {
    for (int i = 0; i < 2; ++i) cx.call<Pass>(ref<Caller>(1), 0U, 0U, 0U);
  }
  void on(const Do&, Context& cx) const { call_twice(cx); }
  void on(const Pass&, Context& cx) const { cx.answer<Count>(0); }
  void answered(const Pass&, const Count&, Context& cx) const { call_twice(cx); }
  void failed(const Pass&, TrapKind, Context& cx) const { call_twice(cx); }
};

TEST_CASE("a cascade that grows through its outcomes does not start again") {
  TestKit<Caller> kit({.limits = {.shards = 4, .cascade_bytes = 32 << 10, .shard_send_bytes = 4096}});
  kit.send<Do>(ref<Caller>(0), 0U, 0U, 0U, "");
  const std::size_t traps = kit.traps().size();
  CHECK(traps != 0);
  kit.advance(50ms);
  CHECK(kit.traps().size() == traps);
  CHECK_THROWS_AS(kit.expect_no_stuck_calls(), TestFailure);
}

TEST_CASE("TestKit delivers the messages that exceed max_rounds, and reports a chain that never ends") {
  TestKit<Relay> kit({.limits = {.shards = 1, .max_rounds = 1}});
  const auto forward = [&](std::uint32_t hops) {
    kit.send<Do>(ref<Relay>(0), std::uint32_t{Relay::forward}, 1U, hops, "");
  };
  in_flight = 0;
  forward(100);
  CHECK(in_flight == 0);
  kit.together([&] { forward(100); });
  CHECK(in_flight == 0);
  CHECK_THROWS_WITH(forward(UINT32_MAX), doctest::Contains("still sending messages after 10000 batches"));
}

TEST_CASE("TestKit applies and validates limits") {
  constexpr std::uint32_t large = 8U << 20U;
  Kit kit({.shards = 1, .message_bytes = large + 128, .handler_effects = 2000});
  kit.batch(3, Relay::echo, large);
  kit.batch(1, Relay::spread, 1999);
  kit.request(0, Relay::spread, 2000);
  kit.expect_trap(TrapKind::too_many_effects);
  CHECK_THROWS_WITH(
      kit.expect_no_traps(),
      doctest::Contains("(limit 2000); spread the work over several messages, or raise [genesis] handler_effects"));
  kit.request(0, Relay::echo, large + 128);
  kit.expect_trap(TrapKind::effect_bytes);
  CHECK_THROWS_WITH(Kit({.shards = 0}), "lockstep test kit: [genesis] shards is 0, but must be 1 to 4096");
}

}  // namespace lockstep::backpressure_test
