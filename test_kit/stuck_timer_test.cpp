// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <stdexcept>

#include "journal/testing/scratch_directory.hpp"
#include "lockstep/test_kit.hpp"
#include "runtime/executor/indexes/stuck_handlers.hpp"
#include "test_kit/inline_replayer.hpp"
#include "test_kit/memory_journal.hpp"
#include "test_messages_generated.h"

namespace lockstep::stuck_timer_test {

using namespace std::chrono_literals;
using namespace testing;

enum Op : std::uint32_t { start_chain, start_periodic, jam, repair, cancel };

/// Charges once a day. Alarm::tag is 1 if the handler sets the next timer itself.
template <bool is_fixed = false>
struct Plan {
  static constexpr auto name = "plan";
  using Accepts = lockstep::Accepts<Pass>;
  using Receives = lockstep::Receives<Alarm>;

  std::int64_t charges = 0;
  Time last_charge = {};
  bool is_jammed = false;

  void on(const Pass& m, Context& cx) {
    if (m.hops() == start_chain) cx.after<Alarm>(24h, 1U);
    if (m.hops() == start_periodic) cx.every<Alarm>(24h, 0U);
    if (m.hops() == jam || m.hops() == repair) is_jammed = m.hops() == jam;
    if (m.hops() == cancel) cx.cancel<Alarm>();
  }
  void on(const Alarm& m, Context& cx) {
    ++charges;
    last_charge = cx.now();
    if (m.tag() == 1) cx.after<Alarm>(24h, 1U);
    if (is_jammed && !is_fixed) throw std::runtime_error("the charge failed");
  }
};
constexpr auto plan = ref<Plan<>>(1);

void run(TestKitCore& kit, std::initializer_list<Op> ops) {
  for (const Op op : ops) kit.send<Pass>(plan, std::uint32_t{op}, 0U, 0U);
}

std::int64_t charges(const TestKitCore& kit) {
  return kit.state(plan)["charges"].as<std::int64_t>();
}

TEST_CASE("a timer whose handler fails is retried, so a chain of timers goes on") {
  TestKit<Plan<>> kit;
  run(kit, {start_chain, jam});
  kit.advance(24h + 10min);
  CHECK(charges(kit) == 0);
  CHECK(kit.traps().size() == 22);  // The delay doubles from 10 ms to one minute.

  run(kit, {repair});
  kit.advance(1min);
  CHECK(charges(kit) == 1);
  kit.advance(48h);
  CHECK(charges(kit) == 3);
}

TEST_CASE("a periodic timer retries a failed firing, and keeps its schedule") {
  TestKit<Plan<>> kit;
  const Time start = kit.now();
  run(kit, {start_periodic, jam});
  kit.advance(24h + 10min);
  run(kit, {repair});
  kit.advance(61s);
  CHECK(charges(kit) == 1);

  kit.advance(24h);
  CHECK(charges(kit) == 2);
  CHECK(kit.read(plan, [](const Plan<>& state) { return state.last_charge; }) == start + 48h);
}

TEST_CASE("a periodic timer is retried during its whole period") {
  TestKit<Plan<>> kit;
  const Time start = kit.now();
  run(kit, {start_periodic, jam});
  kit.skip_time(24h + 23h);
  run(kit, {jam, repair});
  kit.advance(2min);
  CHECK(charges(kit) == 1);

  kit.advance(2h);
  CHECK(kit.read(plan, [](const Plan<>& state) { return state.last_charge; }) == start + 48h);
}

TEST_CASE("a fixed release retries a stuck timer") {
  const ScratchDirectory directory;
  TestKit<Plan<>> faulty;
  run(faulty, {start_chain, jam});
  faulty.advance(24h + 10min);

  TestKit<Plan<true>> fixed({.release = 2, .snapshot = faulty.save_snapshot(directory.path())});
  fixed.advance(1min);
  CHECK(charges(fixed) == 1);
}

/// An executor whose only timer has just failed for the first time.
struct FailedTimer {
  static constexpr std::int64_t day_ns = std::chrono::nanoseconds(24h).count();

  explicit FailedTimer(Op start, std::vector<Skip> skips = {})
      : node(program, journal.genesis(), {.skips = std::move(skips)}) {
    node.run(journal.batch(0));
    send(start, 0);
    send(jam, 0);
    node.run(journal.seal(day_ns));
    REQUIRE(stuck().size() == 1);
  }
  void send(Op op, std::int64_t time_ns = day_ns) {
    journal.add({plan.address(), message_id<Pass>}, builder.encode<Pass>(std::uint32_t{op}, 0U, 0U), time_ns);
    node.run(journal.seal(time_ns));
  }
  void resolve(control::Resolution resolution) {
    journal.add_resolve(plan.address(), std::to_underlying(stuck().at(0).id), resolution, day_ns);
    node.run(journal.seal(day_ns));
    node.run(journal.seal(day_ns));
  }
  std::vector<StuckHandler> stuck() { return node.host(0).stuck_handlers().list(10); }

  const Application& program = application<Plan<>>();
  MemoryJournal journal{Genesis({.shards = 1}, program.digest()), program.schema_id(), 0};
  InlineReplayer node;
  MessageBuilder builder{64};
};

TEST_CASE("a stuck timer is listed until a retry succeeds, also after a restore") {
  for (const Op start : {start_chain, start_periodic}) {
    FailedTimer timer(start);
    timer.resolve(control::Resolution::retry);
    CHECK(timer.stuck().at(0).kind == StuckHandler::Kind::timer);
    CHECK(timer.stuck().at(0).trap == TrapKind::exception);
    CHECK(timer.stuck().at(0).attempts == 2);

    InlineReplayer restored(timer.program, timer.journal.genesis(), {});
    REQUIRE(restored.restore(timer.node.save(timer.journal.end())));
    CHECK(restored.host(0).stuck_handlers().size() == 1);
    CHECK(restored.next_due_ns() == timer.node.next_due_ns());

    timer.send(repair);
    timer.resolve(control::Resolution::retry);
    CHECK(timer.stuck().empty());
    CHECK(timer.node.next_due_ns() == 2 * FailedTimer::day_ns);
  }
}

TEST_CASE("an operator or the actor can cancel a stuck timer") {
  FailedTimer discarded(start_periodic);
  discarded.resolve(control::Resolution::discard);
  FailedTimer cancelled(start_periodic);
  cancelled.send(cancel);

  for (FailedTimer* const timer : {&discarded, &cancelled}) {
    CHECK(timer->stuck().empty());
    CHECK(timer->node.next_due_ns() == NextDue::nothing_due);
  }
}

TEST_CASE("a skipped timer waits for an operator") {
  FailedTimer timer(start_chain, {Skip{{4, 0, 1}}});
  CHECK(timer.stuck().at(0).trap == TrapKind::skipped);
  CHECK(timer.node.next_due_ns() == NextDue::nothing_due);

  timer.send(repair);
  timer.resolve(control::Resolution::retry);
  CHECK(timer.node.next_due_ns() == 2 * FailedTimer::day_ns);
}

}  // namespace lockstep::stuck_timer_test
