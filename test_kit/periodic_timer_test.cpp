// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <algorithm>
#include <stdexcept>

#include "lockstep/test_kit.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/executor/snapshots/snapshot_load.hpp"
#include "test_kit/inline_replayer.hpp"
#include "test_kit/memory_journal.hpp"
#include "test_messages_generated.h"

namespace lockstep::periodic_timer_test {

using namespace testing;
using namespace std::chrono_literals;

struct Ticker {
  static constexpr auto name = "ticker";
  using Accepts = lockstep::Accepts<Bump, Do, Look>;
  using Receives = lockstep::Receives<Alarm>;
  enum Op : std::uint32_t { toggle_failure, cancel, set_unhandled, set_query };
  static constexpr std::uint64_t max_firings = 5;

  TimerId timer = TimerId::none;
  std::uint32_t firings = 0;
  std::uint32_t failing = 0;

  void on(const Bump& period, Context& cx) { timer = cx.every<Alarm>(Duration(period.amount()), max_firings); }
  void on(const Alarm& m, Context& cx) {
    if (++firings == m.tag()) cx.cancel(timer);
    if (failing != 0) throw std::runtime_error("the firing failed");
  }
  void on(const Do& m, Context& cx) {
    if (m.op() == toggle_failure) failing ^= 1U;
    if (m.op() == cancel) cx.cancel(timer);
    if (m.op() == set_unhandled) cx.after<Accrue>(1s, 0U);
    if (m.op() == set_query) cx.every<Look>(1s, 0U);
  }
  void on(const Look&, Query& query) const { query.reply<Count>(firings); }
};

struct Fixture {
  Fixture() {
    kit.send<Bump>(ticker, 10);
    kit.expect_no_reply();
  }
  TestKit<Ticker>& run(std::uint32_t op) {
    kit.send<Do>(ticker, op, 0U, 0U, absent);
    return kit;
  }
  std::int64_t firings_after(Duration time) {
    kit.advance(time);
    kit.query<Look>(ticker, 0U);
    std::int64_t firings = -1;
    kit.expect<Count>([&](const Count& count) { firings = count.value(); });
    return firings;
  }

  TestKit<Ticker> kit;
  Ref<Ticker> ticker = ref<Ticker>(1);
};

TEST_CASE_FIXTURE(Fixture, "a periodic timer fires once per period until it is cancelled") {
  CHECK(firings_after(9ns) == 0);
  CHECK(firings_after(1ns) == 1);
  CHECK(firings_after(20ns) == 3);
  run(Ticker::cancel).expect_no_reply();
  CHECK(firings_after(100ns) == 3);
}

TEST_CASE_FIXTURE(Fixture, "a periodic timer survives trapped firings and can cancel itself") {
  CHECK(firings_after(40ns) == 4);
  run(Ticker::toggle_failure).expect_no_reply();
  CHECK(firings_after(30ns) == 4);  // Each firing throws, which rolls back both ++firings and cancel().
  run(Ticker::toggle_failure).expect_no_reply();
  CHECK(firings_after(100ns) == Ticker::max_firings);
}

TEST_CASE_FIXTURE(Fixture, "setting a timer traps if its period or its message is invalid") {
  for (const int period_ns : {0, -1}) {
    kit.send<Bump>(ticker, period_ns);
    CHECK(kit.expect_trap(TrapKind::misuse));
  }
  CHECK(run(Ticker::set_unhandled).expect_trap(TrapKind::no_handler));
  CHECK(run(Ticker::set_query).expect_trap(TrapKind::no_handler));
}

TEST_CASE("a periodic timer keeps its phase after a late firing and after downtime") {
  const Application& app = application<Ticker>();
  MemoryJournal journal(Genesis({}, app.digest()), app.schema_id(), 1000);
  InlineReplayer node(app, journal.genesis(), {});
  node.run(journal.batch(0));
  const auto next_deadline_at = [&](std::int64_t now_ns) {
    node.run(journal.seal(now_ns));
    return node.next_due_ns();
  };
  MessageBuilder builder(64);
  journal.add({.target = ref<Ticker>(1).address(), .message_type = message_id<Bump>}, builder.encode<Bump>(100), 1007);
  CHECK(next_deadline_at(1007) == 1107);
  CHECK(next_deadline_at(1150) == 1207);
  CHECK(next_deadline_at(9'000'050) == 9'000'107);
  CHECK(next_deadline_at(INT64_MAX - 1) == INT64_MAX);
}

TEST_CASE("a periodic timer survives a skipped firing and a restore from its actor's image") {
  const Application& app = application<Ticker>();
  const Address ticker = ref<Ticker>(1).address();
  MemoryJournal journal(Genesis({.shards = 1}, app.digest()), app.schema_id(), 0);
  MessageBuilder builder(64);
  journal.add({.target = ticker, .message_type = message_id<Bump>}, builder.encode<Bump>(100), 0);
  journal.seal(0);
  journal.seal(100);
  journal.seal(200);
  InlineReplayer original(app, journal.genesis(), {.skips = {Skip{{3, 0, 1}}}});
  for (const std::size_t i : {0U, 1U, 2U}) original.run(journal.batch(i));
  CHECK(original.host(0).traps().count(TrapKind::skipped) == 1);
  CHECK(original.next_due_ns() == 200);

  const auto image = original.host(0).find(ticker)->arena->image();
  const auto next_deadline_after_restore = [&](const InlineReplayer::Options& options) {
    GrowingBuffer copy(image.size());
    std::ranges::copy(image, copy.data());
    InlineReplayer restored(app, journal.genesis(), options);
    REQUIRE(restore_actor(restored.host(0).get(), 0, ticker, image.size(), std::move(copy)));
    restored.all_executors()[0]->resume(position_after(*journal.batch(2).header));
    restored.run(journal.batch(3));
    return restored.next_due_ns();
  };
  CHECK(next_deadline_after_restore({}) == 300);
  CHECK(next_deadline_after_restore({.skips = {Skip{{4, 0, 1}}}}) ==
        NextDue::nothing_due);  // The second consecutive skip.
}

}  // namespace lockstep::periodic_timer_test
