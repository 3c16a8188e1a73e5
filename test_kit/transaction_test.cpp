// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>
#include <malloc.h>

#include <algorithm>
#include <cassert>
#include <chrono>
#include <map>
#include <random>
#include <ranges>
#include <set>
#include <stdexcept>

#include "base/temporary_directory.hpp"
#include "lockstep/test_kit.hpp"
#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "test_kit/simulation.hpp"
#include "test_messages_generated.h"

namespace lockstep::transaction_test {

using namespace testing;
using std::chrono::seconds;

enum Command : std::uint32_t {
  add,
  pay,
  pay_and_throw,
  chain,
  cycle,
  draw,
  notify,
  ask_bump,
  ask_count,
  many,
  watch,
  insist,
  bequeath
};

/// A negative amount is refused, and 13 throws.
struct Purse {
  static constexpr auto name = "purse";
  using Accepts = lockstep::Accepts<Do, Look>;
  using Receives = lockstep::Receives<Bump, Pass, Alarm>;
  using Sends = lockstep::Sends<Pass>;

  std::int64_t cents = 0;
  Vector<std::uint64_t> log;
  using Indexes = lockstep::Indexes<Index<"richest", descending<&Purse::cents>>>;

  void on(const Bump& m, Context& cx) {
    cents += m.amount();
    if (m.amount() < 0) return cx.refuse<Rejected>(cx.self().key, m.amount());
    if (m.amount() == 13) throw std::runtime_error("unlucky");
    cx.answer<Count>(cents);
  }
  void on(const Pass& m, Context& cx) {
    log.push_back(cx.sender().key * 100 + m.a());
    cx.reply<Done>(0U, cx.sender().key, 0U);
  }
  void on(const Alarm& m, Context&) { log.push_back(m.tag()); }

  void on(const Do& m, Transaction& tx) {
    const auto other = ref<Purse>(m.a());
    const auto amount = static_cast<std::int64_t>(m.b());
    switch (m.op()) {
      case add:
        cents += amount;
        return;
      case pay:
      case pay_and_throw: {
        cents -= amount;
        const Count* count = nullptr;
        try {
          count = tx.invoke<Bump, Count>(other, amount);
        } catch (...) {
          FAIL("invoke() has thrown");
        }
        if (count == nullptr) {
          CHECK_FALSE(tx.invoke<Bump>(other, 1));
          return;
        }
        if (m.op() == pay_and_throw) throw std::runtime_error("too late");
        return tx.reply<Done>(0U, static_cast<std::uint64_t>(count->value()), 0U);
      }
      case chain:  // Invokes `b` further actors, inside each other.
        if (m.b() != 0) tx.invoke<Do>(other, std::uint32_t{chain}, m.a() + 1, m.b() - 1, "");
        return;
      case cycle:
        tx.invoke<Do>(other, std::uint32_t{pay}, tx.self().key, 1U, "");
        return;
      case draw:
        log.push_back(tx.random());
        if (m.b() != 0) tx.invoke<Do>(ref<Purse>(tx.self().key), std::uint32_t{draw}, 0U, m.b() - 1, "");
        log.push_back(tx.random());
        return;
      case notify:  // Makes `other` send 1, 2 and 3 to actor 9. The second comes from an invocation of itself.
        if (m.b() == 0) return static_cast<void>(tx.invoke<Do>(other, std::uint32_t{notify}, m.a(), 1U, ""));
        tx.send<Pass>(ref<Purse>(9), 0U, m.b(), 0U);
        if (m.b() != 1) return;
        tx.invoke<Do>(other, std::uint32_t{notify}, m.a(), 2U, "");
        tx.send<Pass>(ref<Purse>(9), 0U, 3U, 0U);
        tx.after<Alarm>(seconds(1), 7U);
        return;
      case ask_bump:
        return static_cast<void>(tx.invoke<Bump, Bump>(other, 1));
      case ask_count:
        return static_cast<void>(tx.invoke<Alarm, Count>(other, 1U));
      case many:
        for (std::uint64_t key = 0; key < m.b(); ++key) tx.invoke<Bump>(ref<Purse>(100 + key), 1);
        return;
      case insist:  // The bound stands for a loop without one.
        for (int i = 0; i != 100'000; ++i) tx.invoke<Bump>(other, -1);
        FAIL("the loop has not been ended");
        return;
      case bequeath:
        tx.stop();
        tx.invoke<Bump>(other, std::exchange(cents, 0));
        return;
      case watch:
        if (m.b() != 0) return static_cast<void>(tx.invoke<Do>(other, std::uint32_t{watch}, m.b(), 0U, ""));
        if (const TimerId timer = tx.at_session_end<Alarm>(m.a()); m.a() == 0) tx.cancel(timer);
        return;
      default:
        FAIL("unknown command");
    }
  }

  /// Replies with the keys of the actors that have at most `what` cents, richest first, as decimal digits.
  void on(const Look& m, GlobalQuery& q) const {
    const auto range = q.by<Purse, "richest">().from(m.what());
    std::uint64_t keys = 0;
    for (const std::uint64_t key : range) keys = keys * 10 + key;
    std::uint64_t positive = 0;
    for (const std::uint64_t key : range.through(1).from_actor(3, m.what())) positive = positive * 10 + key;
    q.reply<Done>(0U, keys, positive);
  }
};

struct Purses : TestKit<Purse> {
  using TestKit::TestKit;
  void tell(std::uint64_t key, Command command, std::uint64_t a = 0, std::int64_t b = 0) {
    send<Do>(ref<Purse>(key), std::uint32_t{command}, a, static_cast<std::uint64_t>(b), "");
  }
  std::string field(std::uint64_t key, const char* path) { return state(ref<Purse>(key))[path].text(); }
  std::pair<std::uint64_t, std::uint64_t> ranking(std::uint32_t from = 1000) {
    std::pair<std::uint64_t, std::uint64_t> keys;
    query<Look>(ref<Purse>(1), from);
    expect<Done>([&](const Done& m) { keys = {m.a(), m.b()}; });
    return keys;
  }
};

TEST_CASE("a transaction creates its participant, gets its answer, and commits both actors") {
  Purses kit;
  kit.tell(1, pay, 2, 30);
  kit.expect<Done>([](const Done& m) { CHECK(m.a() == 30); });
  kit.expect_none();
  CHECK(kit.field(1, "cents") == "-30");
  CHECK(kit.field(2, "cents") == "30");
}

TEST_CASE("a refusal or trap anywhere undoes the transaction, and names the handler in which it began") {
  Purses kit;
  kit.tell(1, pay, 2, 5);
  kit.expect<Done>();
  const Digest before = kit.hash();
  for (const std::uint64_t payee : {2U, 3U}) {
    kit.tell(1, pay, payee, -4);
    kit.expect_refusal<Rejected>([&](const Rejected& m) { CHECK((m.account() == payee && m.amount() == -4)); });
    kit.tell(1, pay, payee, 13);
    kit.expect_trap(TrapKind::exception);
    CHECK(trap_line(kit.traps().back())
              .text()
              .contains(fmt::format(
                  "purse/{} trap exception in lockstep.testing.Bump, in the transaction of purse/1 lockstep.testing.Do",
                  payee)));
    kit.tell(1, pay_and_throw, payee, 1);
    kit.expect_trap(TrapKind::exception);
    CHECK(kit.traps().back().transaction_actor == nullptr);
  }
  CHECK(kit.traps().size() == 4);
  CHECK(kit.hash() == before);
}

TEST_CASE("a transaction is bounded in depth and size, cannot enter a running actor, and checks its answers") {
  Purses kit;
  kit.tell(1, chain, 2, Transaction::max_depth);
  kit.expect_no_reply();
  kit.tell(1, many, 0, Limits{}.handler_effects - 1);
  kit.expect_no_reply();
  const Digest before = kit.hash();
  kit.tell(1, chain, 2, Transaction::max_depth + 1);
  kit.expect_trap(TrapKind::misuse);
  kit.tell(1, many, 0, Limits{}.handler_effects + 1);
  kit.expect_trap(TrapKind::too_many_effects);
  kit.tell(1, cycle, 2);
  kit.expect_trap(TrapKind::misuse);
  for (const Command command : {ask_bump, ask_count}) {
    kit.tell(1, command, 2);
    kit.expect_trap(TrapKind::bad_answer);
  }
  CHECK(kit.hash() == before);
}

TEST_CASE("an actor that invokes itself draws no random number twice") {
  Purses kit;
  kit.tell(1, draw, 0, 3);
  std::set<std::string> drawn;
  for (const StateEntry& entry : kit.state(ref<Purse>(1))["log"].entries()) drawn.insert(entry.value.text());
  CHECK(drawn.size() == 8);
}

TEST_CASE("a participant's messages and timers are its own, stay in order, and can still reply to the client") {
  Purses kit;
  kit.tell(1, notify, 2);
  kit.expect<Done>([](const Done& m) { CHECK(m.a() == 2); });
  CHECK(kit.field(9, "log") == "[201, 202, 203]");
  kit.advance(seconds(1));
  CHECK(kit.field(2, "log") == "[7]");
  CHECK(kit.field(1, "log") == "[]");
}

TEST_CASE("an index follows commits, ignores rollbacks, and is rebuilt from a snapshot") {
  const auto directory = TemporaryDirectory::create("lockstep-test");
  Purses kit;
  for (const auto& [key, cents] : {std::pair{1U, 20}, {2U, 50}, {3U, 20}, {4U, -1}}) {
    kit.tell(key, add, 0, cents);
    kit.expect_no_reply();
  }
  CHECK(kit.ranking().first == 2134);
  CHECK(kit.ranking(20) == std::pair<std::uint64_t, std::uint64_t>(134, 3));
  kit.tell(2, pay_and_throw, 5, 45);
  kit.expect_trap(TrapKind::exception);
  CHECK(kit.ranking().first == 2134);
  kit.tell(2, pay, 5, 45);
  kit.expect<Done>();
  CHECK(kit.ranking().first == 51324);
  CHECK(Purses({.snapshot = kit.save_snapshot(directory->path())}).ranking().first == 51324);
}

TEST_CASE("the end of a session is delivered once, also after a snapshot and an upgrade") {
  const auto directory = TemporaryDirectory::create("lockstep-test");
  Purses kit;
  kit.tell(1, watch, 5);
  kit.expect_trap(TrapKind::misuse);
  const std::uint64_t first = kit.open_session();
  kit.tell(1, watch, 5);
  kit.tell(1, watch, 0);  // It is cancelled.
  kit.tell(1, watch, 2, 6);
  const std::uint64_t second = kit.open_session();
  kit.tell(1, watch, 8);
  kit.advance(std::chrono::hours(1));
  CHECK(kit.field(1, "log") == "[]");

  Purses upgraded({.release = 2, .snapshot = kit.save_snapshot(directory->path() + "/open")});
  for (Purses* const each : {&kit, &upgraded}) {
    each->end_session(first);
    each->end_session(first);
    CHECK(each->field(1, "log") == "[5]");
    CHECK(each->field(2, "log") == "[6]");
  }

  kit.together([&] { kit.end_session(second); });
  Purses restarted({.snapshot = kit.save_snapshot(directory->path() + "/ended")});
  for (Purses* const each : {&kit, &restarted}) {
    each->advance(seconds(1));
    CHECK(each->field(1, "log") == "[5, 8]");
  }
}

// Random transactions.

/// The handlers fail when they reach this point of a transaction. Counting from 1, 0 never fails.
struct Fault {
  std::uint64_t point = 0;
  std::uint64_t kind = 0;
  std::uint64_t passed = 0;
};
Fault fault;

/// Does what a seed in `a` says, and invokes other nodes with `b` - 1.
struct Node {
  static constexpr auto name = "node";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Alarm, Pass>;
  using Sends = lockstep::Sends<Pass>;
  using Keys = StringKeys<>;

  std::int64_t total = 0;
  TimerId timer = TimerId::none;
  Vector<std::uint64_t> values;
  Map<std::uint64_t, String> names;
  Stream<4096, Bump> events;
  using Indexes = lockstep::Indexes<Index<"total", &Node::total>>;

  void start(Context& cx) { timer = cx.after<Alarm>(seconds(5), 0U); }
  void on(const Alarm&, Context&) { total += 1; }
  void on(const Pass&, Context&) { total += 2; }

  void on(const Do& m, Transaction& tx) {
    std::mt19937_64 random(m.a());
    for (std::uint64_t steps = 1 + random() % 5; steps != 0; --steps) {
      if (reaches_fault(tx)) return;
      const std::uint64_t value = random();
      switch (random() % 10) {
        case 0:
          for (std::uint64_t count = value % 3000; count != 0; --count) values.push_back(count);
          break;
        case 1:
          for (std::uint64_t& each : values) each += value;
          if (value % 4 == 0) values = {};
          break;
        case 2:
          if (!names.erase(value % 8)) names[value % 8].assign(std::string(value % 300, 'x'));
          break;
        case 3:
          tx.cancel(std::exchange(timer, tx.after<Alarm>(seconds(value % 9), value)));
          break;
        case 4:
          tx.publish<Bump>(events, total += static_cast<std::int64_t>(value % 100));
          break;
        case 5:
          tx.send<Pass>(ref<Node>(std::to_string(value % 5)), 0U, 0U, 0U);
          break;
        default:
          // Each depth has its own keys, so that only an actor's invocation of itself meets a running handler.
          if (m.b() == 0) break;
          const auto other = ref<Node>(fmt::format("{}-{}", m.b(), value % 6));
          if (!tx.invoke<Do>(value % 7 == 0 ? ref<Node>(tx.self().string_key.view()) : other, 0U, value, m.b() - 1, ""))
            return;
      }
    }
    if (random() % 12 == 0) tx.stop();
    static_cast<void>(reaches_fault(tx));
  }

  static bool reaches_fault(Context& cx) {
    if (++fault.passed != fault.point) return false;
    if (fault.kind % 3 == 0) throw std::runtime_error("injected");
    if (fault.kind % 3 == 1) {
      cx.refuse<Rejected>(0U, 0);
    } else {
      assert(false && "injected");
    }
    return true;
  }
};

/// Runs transactions without checked mode, whose repairs could hide a faulty rollback.
struct Nodes final : Simulation::Listener {
  explicit Nodes(const TestKitOptions& options) : simulation(application<Node>(), options) {
    simulation.begin(*this, false, false, false);
  }
  void on_trap(const TrapReport&) override {}
  void on_fault(Simulation::Fault, const std::string&, const std::string& text) override { FAIL(text); }

  void run(std::uint64_t seed) {
    const Address first = ref<Node>(std::to_string(seed % 5)).address();
    simulation.add_request(first, message_id<Do>, builder.encode<Do>(0U, seed, 4U, ""), anonymous, seed);
    simulation.run_until_delivered();
  }
  /// Returns every actor's bytes, which include its timers and streams.
  std::map<Address, std::vector<std::byte>> images() {
    std::map<Address, std::vector<std::byte>> all;
    const HostHandle host = simulation.node().host(0);
    for (const std::uint32_t number : host.owned()) {
      const ShardMemory& memory = host.shard(number).memory;
      for (std::uint32_t index = 0; index < memory.arena_count(); ++index)
        all[memory.owner_of(index)].assign(memory.image(index).begin(), memory.image(index).end());
    }
    CHECK(host.get().actors().derived().index_entries().size() == all.size());
    return all;
  }

  MessageBuilder builder{4096};
  Simulation simulation;
};

TEST_CASE("a trap at any point of nested transactions changes no participant, and a restart gives the same hashes" *
          doctest::test_suite("campaign")) {
  const auto directory = TemporaryDirectory::create("lockstep-test");
  for (const std::uint32_t shards : {1U, 8U}) {
    Nodes node({.limits = {.shards = shards}});
    std::uint64_t points = 0;
    for (std::uint64_t seed = 1; seed <= 120; ++seed) {
      const auto before = node.images();
      const Digest root = node.simulation.node().end().root;
      const std::int64_t due_ns = node.simulation.node().next_due_ns();
      for (fault = {1, seed};; fault = {fault.point + 1, fault.kind + 1}) {
        node.run(seed);
        if (fault.passed < fault.point) break;
        REQUIRE(node.images() == before);
        REQUIRE(node.simulation.node().end().root == root);
        REQUIRE(node.simulation.node().next_due_ns() == due_ns);
        ++points;
      }
      fault = {};
      node.simulation.advance(500'000'000);
      // The snapshot's hash is computed anew from its bytes, so it also checks the hashes that the commits maintained.
      if (seed % 20 != 0) continue;
      node.simulation.run_batch();
      const std::string path = fmt::format("{}/{}-{}", directory->path(), shards, seed);
      Nodes restarted({.snapshot = node.simulation.save_snapshot(path)});
      REQUIRE(restarted.images() == node.images());
      for (std::uint64_t next = 1000 * seed; next < 1000 * seed + 30; ++next) {
        for (Nodes* const each : {&node, &restarted}) {
          each->run(next);
          each->simulation.advance(500'000'000);
        }
        REQUIRE(restarted.simulation.node().end() == node.simulation.node().end());
      }
    }
    CHECK(points > 1000);
  }
}

// The order of deferred messages.

/// Each Pass invokes actor 0, which so sees the order in which the shards run.
struct Relay {
  static constexpr auto name = "relay";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Pass, Alarm>;
  using Sends = lockstep::Sends<Pass>;

  Vector<std::uint64_t> order;

  void on(const Do&, Context& cx) {
    for (std::uint64_t key = 1; key <= 8; ++key) cx.send<Pass>(ref<Relay>(key), 0U, 0U, 0U);
  }
  void on(const Pass&, Transaction& tx) { tx.invoke<Alarm>(ref<Relay>(0), tx.self().key); }
  void on(const Alarm& m, Context&) { order.push_back(m.tag()); }
};

TEST_CASE("transactions of deferred messages run in the same order after a snapshot") {
  const auto directory = TemporaryDirectory::create("lockstep-test");
  TestKit<Relay> kit({.limits = {.max_rounds = 1}, .run_deferred = false});
  kit.send<Do>(ref<Relay>(0), 0U, 0U, 0U, "");
  TestKit<Relay> restarted({.snapshot = kit.save_snapshot(directory->path())});
  kit.advance(seconds(1));
  restarted.advance(seconds(1));
  CHECK(kit.state(ref<Relay>(0))["order"].size() == 8);
  CHECK(kit.state(ref<Relay>(0)).text() == restarted.state(ref<Relay>(0)).text());
}

struct Closing {
  static constexpr auto name = "closing";
  using Accepts = lockstep::Accepts<Do, Look>;
  using Receives = lockstep::Receives<Bump, Alarm>;
  using Calls = lockstep::Calls<Call<Bump, Count>>;

  std::uint8_t level = 0;
  using Indexes = lockstep::Indexes<Index<"level", &Closing::level>>;

  void on(const Do&, Context& cx) {
    for (int call = 0; call < 2; ++call) cx.call<Bump>(ref<Closing>(2), 0);
  }
  void on(const Bump&, Context& cx) { cx.answer<Count>(0); }
  void on(const Alarm&, Context&) {}
  void answered(const Bump&, const Count&, Transaction& tx) {
    tx.invoke<Alarm>(ref<Closing>(1), 0U);
    tx.stop();
  }
  void failed(const Bump&, TrapKind, Context&) {}
  void on(const Look& m, GlobalQuery& q) const {
    q.reply<Count>(std::ranges::distance(q.by<Closing, "level">().equal_range(m.what())));
  }
};

TEST_CASE("an actor whose stop awaits a call can invoke itself, and an index never truncates a bound") {
  TestKit<Closing> kit;
  kit.send<Do>(ref<Closing>(1), 0U, 0U, 0U, "");
  kit.expect_no_reply();
  kit.query<Look>(ref<Closing>(2), 0U);
  kit.expect<Count>([](const Count& m) { CHECK(m.value() == 1); });
  kit.query<Look>(ref<Closing>(2), 256U);
  kit.expect_trap(TrapKind::misuse);
}

// Checked mode and invariants.

struct Careless {
  static constexpr auto name = "careless";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Bump, Alarm>;

  Vector<std::int64_t> values;
  std::int64_t cents = 0;
  Time deadline = Time::max();

  void on(const Do& m, Transaction& tx) {
    cents -= 1;
    tx.invoke<Bump>(ref<Careless>(2), static_cast<std::int64_t>(m.a()));
  }
  void on(const Bump& m, Context& cx) {
    cents += m.amount() == 2 ? 2 : 1;
    if (values.empty()) values.push_back(0);
    if (m.amount() == 1) const_cast<volatile std::int64_t&>(std::as_const(values)[0]) = 7;
    if (m.amount() == 3 || m.amount() == 4) deadline = cx.now() + seconds(10);
    if (m.amount() == 3) cx.at<Alarm>(deadline, 5U);
  }
  void on(const Alarm&, Context&) { deadline = Time::max(); }

  void invariants(Invariants& check) const {
    check("the deadline has not passed", deadline > check.now());
    for (const PendingTimer& timer : check.pending_timers())
      check("the timer is for the deadline", timer.deadline == deadline && timer.as<Alarm>()->tag() == 5);
  }
  static void invariants(GlobalInvariants& check) {
    std::int64_t total = 0;
    check.for_each<Careless>([&](const Careless& each) { total += each.cents; });
    check("money is conserved", total == 0);
  }
};

/// Sends Do with 0 and then with `command`, lets a minute pass, and returns the failures.
std::string failures_after(std::uint64_t command) {
  std::string failures;
  TestKit<Careless> kit;
  kit.on_failure([&](const std::string& text) { failures += text; });
  for (const std::uint64_t each : {std::uint64_t{0}, command}) kit.send<Do>(ref<Careless>(1), 0U, each, 0U, "");
  kit.advance(seconds(60));
  return failures;
}

TEST_CASE("checked mode names the participant that made an untracked write") {
  const std::string failure = failures_after(1);
  CHECK(failure.contains(
      "untracked write in careless/2: the handler of lockstep.testing.Bump at seq 3 wrote to values[0]"));
}

TEST_CASE("invariants are checked after a whole transaction, and see the time and the timers") {
  CHECK(failures_after(0) == "");
  CHECK(failures_after(2).contains("money is conserved"));
  CHECK(failures_after(3) == "");
  CHECK(failures_after(4).contains("the deadline has not passed"));
}

/// Reads the texts of other shelves. The text of key `b` is long, so its block is new if the transaction has added it.
struct Shelf {
  static constexpr auto name = "shelf";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Pass, Alarm>;
  enum Op : std::uint32_t { store, read, store_and_read, read_invoker, stop_and_read, throw_in_read, crash_in_read };

  Map<std::uint64_t, String> texts;

  /// Uses a temporary container, as a lookup by a struct with a String does.
  [[nodiscard]] std::size_t length(std::uint64_t key) const { return texts.get(key, "").size(); }

  void on(const Pass& m, Transaction& tx) {
    texts[m.a()] = std::string(m.a(), 'x');
    tx.answer<Done>(0U, tx.read(ref<Shelf>(tx.sender().key), &Shelf::length, m.a()).value(), 0U);
  }
  void on(const Alarm&, Context& cx) { cx.stop(); }
  void on(const Do& m, Transaction& tx) {
    const auto other = ref<Shelf>(m.a());
    texts[0] = "written before a read";
    if (m.op() == store || m.op() == read_invoker) texts[m.b()] = std::string(m.b(), 'x');
    if (m.op() == read_invoker) return tx.reply<Done>(0U, tx.invoke<Pass, Done>(other, 0U, m.b(), 0U)->a(), 1U);
    if (m.op() == store_and_read) tx.invoke<Pass>(other, 0U, m.b(), 0U);
    if (m.op() == stop_and_read) tx.invoke<Alarm>(other, 0U);
    if (m.op() == throw_in_read) static_cast<void>(tx.read(other, [](const Shelf& s) { return s.texts.at(9).size(); }));
    if (m.op() == crash_in_read)
      static_cast<void>(tx.read(other, [](const Shelf& shelf) {
        assert(shelf.texts.empty());
        return 0;
      }));
    const std::optional<std::size_t> found = tx.read(other, &Shelf::length, m.b());
    if (m.op() == store_and_read) tx.invoke<Pass>(other, 0U, 20U, 0U);
    texts[1] = "written after a read";
    tx.reply<Done>(0U, found.value_or(0), found.has_value() ? 1U : 0U);
  }
};

struct Shelves : TestKit<Shelf> {
  void tell(std::uint64_t key, Shelf::Op op, std::uint64_t other, std::uint64_t text) {
    send<Do>(ref<Shelf>(key), std::uint32_t{op}, other, text, "");
  }
  std::optional<std::uint64_t> ask(std::uint64_t key, Shelf::Op op, std::uint64_t other, std::uint64_t text) {
    tell(key, op, other, text);
    std::optional<std::uint64_t> length;
    expect<Done>([&](const Done& m) { length = m.b() != 0 ? std::optional(m.a()) : std::nullopt; });
    return length;
  }
};

TEST_CASE("a transaction reads any actor, sees its own writes, and creates no actor by reading") {
  Shelves kit;
  CHECK(kit.ask(2, Shelf::store, 2, 100) == 100);
  CHECK(kit.ask(1, Shelf::read, 2, 100) == 100);
  CHECK(kit.ask(1, Shelf::read, 3, 100) == std::nullopt);
  CHECK(kit.ask(1, Shelf::read, 3, 100) == std::nullopt);
  CHECK(kit.ask(1, Shelf::store_and_read, 2, 50'000) == 50'000);
  CHECK(kit.ask(1, Shelf::store_and_read, 3, 60'000) == 60'000);
  CHECK(kit.ask(1, Shelf::read_invoker, 2, 70'000) == 70'000);
  CHECK(kit.ask(1, Shelf::stop_and_read, 3, 60'000) == std::nullopt);
  CHECK(kit.state(ref<Shelf>(1))["texts[1]"].text() == R"("written after a read")");
}

TEST_CASE("a trap inside read() undoes the transaction, and the next one can read") {
  Shelves kit;
  kit.ask(2, Shelf::store, 2, 100);
  const Digest before = kit.hash();
  for (const std::uint64_t reader : {1U, 2U}) {
    kit.tell(reader, Shelf::throw_in_read, 2, 0);
    kit.expect_trap(TrapKind::misuse);
    kit.tell(reader, Shelf::crash_in_read, 2, 0);
    kit.expect_trap(TrapKind::assertion);
    CHECK(kit.hash() == before);
  }
  CHECK(kit.ask(1, Shelf::read, 2, 100) == 100);
}

TEST_CASE("a loop that ignores a refusal ends") {
  Purses kit;
  kit.tell(1, insist, 2);
  kit.expect_refusal<Rejected>();
}

TEST_CASE("a stopped actor cannot invoke itself") {
  Purses kit;
  kit.tell(1, add, 0, 100);
  kit.expect_no_reply();
  kit.tell(1, bequeath, 1);
  kit.expect_trap(TrapKind::no_actor);
  CHECK(kit.field(1, "cents") == "100");
}

TEST_CASE("a wide transaction gives its memory back") {
  constexpr std::int64_t width = 10'000;
  Purses kit({.limits = {.checkpoint_interval = 1, .handler_effects = 3 * width}});
  kit.tell(1, many, 0, 1);
  const std::size_t before = ::mallinfo2().uordblks;
  kit.tell(1, many, 0, width);
  CHECK(::mallinfo2().uordblks < before + width * UndoLog::min_budget_bytes);
  kit.tell(1, many, 0, width);
  CHECK(kit.field(99 + width, "cents") == "2");
}

TEST_CASE("a check that returns false fails the test") {
  Purses kit;
  for (const std::int64_t amount : {5, 5, -1}) kit.tell(1, pay, 2, amount);
  CHECK(kit.expect<Done>([](const Done& m) { return m.a() == 5; }));
  CHECK_THROWS_AS(kit.expect<Done>([](const Done& m) { return m.a() == 999; }), TestFailure);
  CHECK_THROWS_AS(kit.expect_refusal<Rejected>([](const Rejected&) { return false; }), TestFailure);
}

TEST_CASE("without a seed, random() depends on the hash secret") {
  const auto first_draw = [](std::uint64_t seed, std::uint64_t secret) {
    Genesis genesis({}, 0, seed);
    genesis.hash_secret[0] = secret;
    const Delivery request{};
    const Delivery* const running = &request;
    EffectStage stage(genesis);
    return RandomNumbers(genesis, running, {}, stage).draw();
  };
  CHECK(first_draw(0, 1) != first_draw(0, 2));
  CHECK(first_draw(5, 1) == first_draw(5, 2));
}

}  // namespace lockstep::transaction_test
