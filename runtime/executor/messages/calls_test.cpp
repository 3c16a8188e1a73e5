// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <iterator>
#include <random>
#include <sstream>
#include <stdexcept>
#include <string>
#include <utility>

#include "lockstep/test_kit.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "runtime/executor/indexes/stuck_handlers.hpp"
#include "runtime/testing/purse.hpp"
#include "runtime/testing/snapshot_fixture.hpp"
#include "test_kit/inline_replayer.hpp"

namespace lockstep::calls_test {

using namespace testing;
using namespace std::chrono_literals;

/// Two Purse actors that hold 1000 each. If a test makes their answered() or failed() handler throw, the handler keeps
/// throwing for the first ten minutes.
struct TwoPurses {
  TwoPurses() {
    for (const std::uint64_t key : {1U, 2U}) {
      kit.send<Deposit>(ref<Purse>(key), 600U, 1000);
      kit.expect<Count>();
    }
  }
  void pay(PayFault fault, std::uint64_t to = 2, std::uint64_t amount = 400) {
    kit.send<Do>(ref<Purse>(1), std::to_underlying(fault), to, amount, "");
  }
  void expect_outcome(TrapKind trap, std::uint64_t callee = 2) {
    kit.expect<Done>([&](const Done& m) {
      CHECK(m.op() == std::to_underlying(trap));
      CHECK(m.a() == callee);
    });
  }
  void expect_state(std::uint64_t key, std::uint64_t balance, std::uint64_t outcomes, std::uint64_t in_transit = 0) {
    kit.query<Look>(ref<Purse>(key), 0U);
    kit.expect<Done>([&](const Done& m) {
      CHECK(m.op() == outcomes);
      CHECK(m.a() == in_transit);
      CHECK(m.b() == balance);
    });
  }

  TestKit<Purse> kit;
};

TEST_CASE_FIXTURE(TwoPurses, "answered() runs once and replies to the client, also if an actor calls itself") {
  for (const std::uint64_t callee : {1U, 2U}) {
    pay(PayFault::none, callee);
    expect_outcome(TrapKind::none, callee);
  }
  kit.advance(1h);
  expect_state(1, 600, 2);
  expect_state(2, 1400, 0);
}

TEST_CASE_FIXTURE(TwoPurses, "a callee's trap goes to failed() instead of the client") {
  std::uint64_t calls = 0;
  for (const auto& [fault, trap] : {std::pair{PayFault::throws, TrapKind::exception},
                                    {PayFault::fills_arena, TrapKind::arena_exhausted},
                                    {PayFault::many_effects, TrapKind::too_many_effects},
                                    {PayFault::large_reply, TrapKind::effect_bytes},
                                    {PayFault::undeclared_call, TrapKind::undeclared_send},
                                    {PayFault::misuse, TrapKind::misuse},
                                    {PayFault::no_answer, TrapKind::bad_answer},
                                    {PayFault::two_answers, TrapKind::bad_answer},
                                    {PayFault::wrong_answer, TrapKind::bad_answer},
                                    {PayFault::large_answer, TrapKind::bad_answer}}) {
    pay(fault);
    expect_outcome(trap);
    expect_state(1, 1000, ++calls);
    expect_state(2, 1000, 0);
  }
}

TEST_CASE_FIXTURE(TwoPurses, "only a message in Creates with a key in Keys creates an actor") {
  for (const auto& [key, trap] :
       {std::pair{20U, TrapKind::no_actor}, {21U, TrapKind::invalid_key}, {0U, TrapKind::invalid_key}}) {
    pay(PayFault::none, key);
    expect_outcome(trap, key);
    kit.send<Alarm>(ref<Purse>(key), 0U);
    kit.expect_trap(trap);
    kit.query<Look>(ref<Purse>(key), 0U);
    kit.expect_trap(trap);
  }
  kit.send<Deposit>(ref<Purse>(21), 0U, 1);
  kit.expect_trap(TrapKind::invalid_key);
  expect_state(1, 1000, 3);
}

TEST_CASE_FIXTURE(TwoPurses, "an outcome whose handler traps is retried with backoff until it commits") {
  for (const PayFault fault : {PayFault::answered_throws, PayFault::failed_throws}) {
    pay(fault);
    kit.expect_stuck(TrapKind::exception);
  }
  CHECK(kit.traps().front().outcome_handler == "answered");
  const std::string line(trap_line(kit.traps().back()).text());
  CHECK(line.contains("trap exception in failed() for lockstep.testing."));
  CHECK(line.ends_with("; the call is stuck, and this handler will be retried until it succeeds\n"));
  kit.advance(599s);
  expect_state(1, 200, 0, 800);
  // Per payment: the first attempt, 13 retries with a doubling delay, and 8 retries at one-minute intervals.
  CHECK(kit.traps().size() == 1 + 2 * (1 + 13 + 8));
  kit.advance(61s);
  expect_state(1, 600, 2);
  kit.advance(1h);
  expect_state(1, 600, 2);
  expect_state(2, 1400, 0);
}

TEST_CASE_FIXTURE(TwoPurses, "a caller without room for another call traps, and its open calls complete") {
  constexpr std::uint64_t payments = 80;
  kit.together([&] {
    for (std::uint64_t i = 0; i < payments; ++i) pay(PayFault::none, 2, 1);
  });
  const std::uint64_t paid = payments - kit.traps().size();
  REQUIRE((paid > 0 && paid < payments));
  for (std::uint64_t i = paid; i < payments; ++i) kit.expect_trap(TrapKind::arena_exhausted);
  for (std::uint64_t i = 0; i < paid; ++i) expect_outcome(TrapKind::none);
  expect_state(1, 1000 - paid, paid);
  expect_state(2, 1000 + paid, 0);
}

TEST_CASE_FIXTURE(TwoPurses, "an actor cannot stop with an open call, and a call to a stopped actor fails") {
  kit.together([&] {
    pay(PayFault::none, 2, 1000);
    kit.send<Bump>(ref<Purse>(1), 0);
  });
  kit.expect_trap(TrapKind::open_calls);
  expect_outcome(TrapKind::none);
  kit.together([&] {
    kit.send<Do>(ref<Purse>(2), 0U, 1U, 5U, "");
    kit.send<Bump>(ref<Purse>(1), 0);
  });
  kit.expect_no_reply();
  expect_outcome(TrapKind::no_actor, 1);
  expect_state(2, 2000, 1);
}

/// Lends money from account 2. Do{1} makes answered() throw, Do{2} makes it stop the actor, and Do{3} asks for the
/// budget.
struct Borrower {
  static constexpr auto name = "borrower";
  using Accepts = lockstep::Accepts<Do, Look>;
  using Receives = lockstep::Receives<Pass>;
  using Calls = lockstep::Calls<Call<Pass, Count>>;

  std::uint64_t owed = 0;

  void on(const Do& m, Context& cx) {
    if (m.op() != 3) return cx.call<Pass>(ref<Borrower>(2), m.op(), m.a(), 0U);
    std::uint64_t effects = 0;
    for (; cx.budget().effects > 1; ++effects) cx.after<Pass>(1h, 0U, 0U, 0U);
    const Budget left = cx.budget();
    cx.reply<Done>(0U, effects, left.effect_bytes);
  }
  void on(const Pass& m, Context& cx) { cx.answer<Count>(static_cast<std::int64_t>(m.a())); }
  void answered(const Pass& m, const Count&, Context& cx) {
    if (m.hops() == 1) throw std::runtime_error("injected failure");
    cx.reply<Done>(0U, m.a(), 0U);
    cx.stop();
  }
  void failed(const Pass&, TrapKind trap, Context& cx) {
    if (const Count* const answer = cx.abandoned_answer<Count>(); trap == TrapKind::abandoned)
      owed += static_cast<std::uint64_t>(answer->value());
  }
  void on(const Look&, Query& q) const { q.reply<Done>(0U, owed, 0U); }
};

TEST_CASE("abandoning a stuck call runs failed() once, with the answer") {
  TestKit<Borrower> kit;
  kit.send<Do>(ref<Borrower>(1), 1U, 70U, 0U, "");
  kit.expect_stuck(TrapKind::exception);
  kit.advance(1min);
  kit.abandon_stuck_calls();
  const std::size_t traps = kit.traps().size();
  kit.advance(1h);
  CHECK(kit.traps().size() == traps);
  kit.query<Look>(ref<Borrower>(1), 0U);
  kit.expect<Done>([](const Done& m) { CHECK(m.a() == 70); });
}

TEST_CASE("two answered() handlers that both stop the actor do not block each other") {
  TestKit<Borrower> kit;
  kit.together([&] {
    for (const std::uint64_t amount : {5U, 6U}) kit.send<Do>(ref<Borrower>(1), 2U, amount, 0U, "");
  });
  for (const std::uint64_t amount : {5U, 6U}) kit.expect<Done>([&](const Done& m) { CHECK(m.a() == amount); });
  CHECK(kit.traps().empty());
  kit.query<Look>(ref<Borrower>(1), 0U);
  kit.expect_trap(TrapKind::no_actor);
}

TEST_CASE("a handler that keeps within its budget does not trap") {
  TestKit<Borrower> kit({.limits = {.handler_effects = 20}});
  kit.send<Do>(ref<Borrower>(1), 3U, 0U, 0U, "");
  kit.expect<Done>([](const Done& m) { CHECK(m.a() == 19); });
}

TEST_CASE("the test kit gives one result to a request whose sends reply several times, never or trap") {
  TestKit<Worker, Sink> kit;
  kit.send<Do>(ref<Worker>(1), std::to_underlying(Op::spread), 2U, 7U, "");
  kit.expect<Done>();
  kit.send<Do>(ref<Worker>(1), std::to_underlying(Op::whisper), 0U, 0U, "");
  kit.expect_no_reply();
  kit.send<Do>(ref<Worker>(1), std::to_underlying(Op::fail_far), 0U, 2U, "");
  kit.expect_incomplete(TrapKind::exception);
  CHECK(kit.expect_none());
}

/// Makes three calls to one actor, of which the last fails, and replies with the order of their outcomes.
struct TripleCaller {
  static constexpr auto name = "triple_caller";
  using Accepts = lockstep::Accepts<Alarm>;
  using Receives = lockstep::Receives<Do>;
  using Calls = lockstep::Calls<Call<Do, Count>>;

  std::uint64_t digits = 0;

  void on(const Alarm&, Context& cx) {
    for (const std::uint32_t op : {1U, 2U, 3U}) cx.call<Do>(ref<TripleCaller>(2), op, 0U, 0U, "");
  }
  void on(const Do& request, Context& cx) {
    if (request.op() != 3) cx.answer<Count>(0);
  }
  void answered(const Do& request, const Count&, Context& cx) { note(request, cx); }
  void failed(const Do& request, TrapKind, Context& cx) { note(request, cx); }
  void note(const Do& request, Context& cx) {
    digits = 10 * digits + request.op();
    if (digits > 100) cx.reply<Done>(0U, digits, 0U);
  }
};

TEST_CASE("the failure of a call does not overtake earlier answers from the same callee") {
  TestKit<TripleCaller> kit;
  kit.send<Alarm>(ref<TripleCaller>(1), 0U);
  kit.expect<Done>([](const Done& m) { CHECK(m.a() == 123); });
}

/// Makes calls of random sizes and sets timers, and then uses all the memory that is left. Its answered() throws during
/// the first second.
struct Hoarder {
  static constexpr auto name = "hoarder";
  static constexpr std::uint64_t arena_bytes = 32768;
  using Accepts = lockstep::Accepts<Deposit, Withdraw, Alarm>;
  using Receives = lockstep::Receives<Do>;
  using Calls = lockstep::Calls<Call<Do, Do, 200>>;

  std::uint64_t calls = 0;
  std::uint64_t answers = 0;

  void on(const Deposit& m, Context& cx) {
    ++calls;
    cx.call<Do>(ref<Hoarder>(2), 0U, m.account(), 0U, std::string(m.account(), 'q'));
  }
  void on(const Withdraw& m, Context&) {
    static_cast<void>(Arena::current().allocate(static_cast<std::uint32_t>(m.account())));
  }
  void on(const Alarm&, Context& cx) { cx.after<Alarm>(24h, 0U); }
  void on(const Do& m, Context& cx) { cx.answer<Do>(0U, 0U, 0U, std::string(m.a() % 100, 'a')); }
  void answered(const Do& request, const Do& answer, Context& cx) {
    if (cx.now() < Time(1s)) throw std::runtime_error("injected failure");
    if (request.text()->str() == std::string(request.a(), 'q') &&
        answer.text()->str() == std::string(request.a() % 100, 'a'))
      ++answers;
  }
  void failed(const Do&, TrapKind, Context&) {}
};

TEST_CASE("an actor whose memory is full keeps the outcomes of all its calls if answered() traps") {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    const Genesis genesis({.shards = 2, .message_bytes = 8192}, application<Hoarder>().digest());
    MemoryJournal journal(genesis, 0, 0);
    MessageBuilder builder(256);
    const auto add = [&]<class M>(const auto&... fields) {
      journal.add({.target = ref<Hoarder>(1).address(), .message_type = message_id<M>}, builder.encode<M>(fields...),
                  0);
    };
    for (std::uint64_t i = 0; i < seed; ++i) {
      add.operator()<Deposit>(random() % (4096U >> random() % 12), 0);
      if (random() % 2 == 0) add.operator()<Alarm>(0U);
    }
    for (std::uint64_t bytes = Hoarder::arena_bytes; bytes >= 16; bytes /= 2) {
      for (int i = 0; i < 3; ++i) add.operator()<Withdraw>(bytes, 0);
      for (std::uint64_t i = 0; i < seed % 4; ++i) add.operator()<Alarm>(0U);
    }
    InlineReplayer replica(application<Hoarder>(), genesis, {});
    const auto hoarder = [&] {
      return *reinterpret_cast<const Hoarder*>(replica.host(0).find(ref<Hoarder>(1).address())->root());
    };
    replica.run(journal.batch(0));
    replica.run(journal.seal(0));
    CHECK(replica.host(0).traps().count(TrapKind::arena_exhausted) > 0);
    CHECK(hoarder().calls > 0);
    CHECK(replica.host(0).stuck_handlers().calls() == hoarder().calls);
    CHECK(replica.host(0).find(ref<Hoarder>(1).address())->arena->image().size() <= Hoarder::arena_bytes);
    replica.run(journal.seal(2'000'000'000));
    CHECK(replica.host(0).stuck_handlers().calls() == 0);
    CHECK(hoarder().answers == hoarder().calls);
  }
}

constexpr std::uint64_t purses = 8;
constexpr std::uint64_t payment_batches = 30;

/// Returns a journal that gives each purse 3 coins, makes random payments and deletes some empty purses. It then waits
/// for all payments to finish and makes each purse log its balance.
MemoryJournal random_payments(const Genesis& genesis, std::mt19937_64& random) {
  MemoryJournal journal(genesis, 0, 0);
  MessageBuilder builder(256);
  std::int64_t now_ns = 0;
  const auto add = [&]<class M>(std::uint64_t key, const auto&... fields) {
    journal.add({.target = ref<Purse>(key).address(), .message_type = message_id<M>}, builder.encode<M>(fields...),
                now_ns);
  };
  const auto seal = [&](Duration pause) { journal.seal(std::exchange(now_ns, now_ns + pause.count())); };
  for (std::uint64_t key = 1; key <= purses; ++key) add.operator()<Deposit>(key, key, 3);
  for (std::uint64_t batch = 0; batch < payment_batches; ++batch) {
    seal(200ms);
    for (int i = 0; i < 12; ++i) {
      const std::uint64_t from = 1 + random() % purses;
      const std::uint64_t to = random() % (purses + 2);
      const auto fault = static_cast<std::uint32_t>(i % 2 == 0 ? 0 : random() % std::to_underlying(PayFault::count));
      add.operator()<Do>(from, fault, to, random() % 2, "");
    }
    add.operator()<Bump>(1 + random() % purses, 0);
    add.operator()<Deposit>(1 + random() % purses, 1U, 0);
  }
  // An Alarm message makes a purse actor log its balance. The first Alarm also makes the purse retry any handlers that
  // were skipped, which can change the balance. Send a second Alarm to log the final balance.
  for (int audit = 0; audit < 2; ++audit) {
    for (int tick = 0; tick < 4; ++tick) seal(1min);
    for (std::uint64_t key = 1; key <= purses; ++key) add.operator()<Alarm>(key, 0U);
  }
  seal(0s);
  return journal;
}

/// Sums the balances and the money in transit from the purses' "audit" log lines.
struct Audit final : LogSink {
  void write(std::string_view line) override {
    const std::size_t at = line.find("audit ");
    if (at == std::string_view::npos) return;
    std::istringstream numbers{std::string(line.substr(at + 6))};
    for (std::uint64_t* sum : {&balances, &in_transit}) *sum += *std::istream_iterator<std::uint64_t>(numbers);
  }
  std::uint64_t balances = 0;
  std::uint64_t in_transit = 0;
};

/// Runs the batches after index `from`, and checks the final audit.
void run_and_audit(SnapshotFixture& node, const MemoryJournal& journal, std::size_t from) {
  Audit audit;
  for (std::size_t i = from; i + 1 < journal.size(); ++i) {
    if (from == 0 && i % 10 == 5 && i < payment_batches) node.request_snapshot();
    node.run(journal.batch(i));
  }
  node.settle();
  for (std::uint32_t i = 0; i < node.execution().executors(); ++i) node.execution().log_to(i, &audit);
  node.run(journal.batch(journal.size() - 1));
  node.settle();
  CHECK(audit.balances == 3 * purses);
  CHECK(audit.in_transit == 0);
  CHECK(node.execution().stuck_calls() == 0);
}

TEST_CASE("calls conserve money under traps, skips, stops, deferral and snapshots, on any number of executors") {
  for (std::uint32_t seed = 1; seed <= 3; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    SnapshotFixture::Layout layout{.pages_per_poll = 1, .application = &application<Purse>()};
    layout.genesis.application = layout.application->digest();
    layout.genesis.shards = 4;
    layout.genesis.max_rounds = seed;
    layout.genesis.shard_send_bytes = 1;
    for (std::uint32_t batch = 3; batch < payment_batches; ++batch)
      layout.skips.push_back({{batch, batch % 4, static_cast<std::uint32_t>(1 + random() % 8)}});
    const MemoryJournal journal = random_payments(layout.genesis, random);
    MemoryDisk disk = data_directory();
    SnapshotFixture original(layout, disk);
    run_and_audit(original, journal, 0);
    for (const TrapKind trap : {TrapKind::skipped, TrapKind::open_calls, TrapKind::bad_answer, TrapKind::no_actor})
      CHECK(original.execution().traps(0).count(trap) > 0);
    REQUIRE(original.files().size() == 3);

    std::uint64_t restored_stuck_calls = 0;
    for (const auto& [index, bytes] : original.files()) {
      for (const std::uint32_t executors : {1U, 2U, 4U}) {
        layout.from = index;
        layout.executors = executors;
        MemoryDisk copy = data_directory();
        copy.put(SnapshotFixture::directory + "/" + snapshot_name(index), bytes);
        SnapshotFixture restored(layout, copy);
        restored_stuck_calls += restored.execution().stuck_calls();
        run_and_audit(restored, journal, index);
        CHECK(restored.end() == original.end());
      }
    }
    CHECK(restored_stuck_calls > 0);
  }
}

}  // namespace lockstep::calls_test
