// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <stdexcept>
#include <string>

#include "base/temporary_directory.hpp"
#include "lockstep/test_kit.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "test_kit/inline_replayer.hpp"
#include "test_kit/memory_journal.hpp"
#include "test_messages_generated.h"

namespace lockstep::keys_test {

using namespace testing;
using namespace std::chrono_literals;

enum Op : std::uint32_t { add, forward, call, call_trap, call_stuck, remind, stop, throws };

/// Do{op, amount, 0, other's key} runs an operation. Each reply names the actor that caused it.
struct Named {
  static constexpr auto name = "named";
  static constexpr bool listable = true;
  using Keys = StringKeys<>;
  using Accepts = lockstep::Accepts<Do, Look>;
  using Receives = lockstep::Receives<Pass, Alarm>;
  using Sends = lockstep::Sends<Pass>;
  using Calls = lockstep::Calls<Call<Pass, Done>>;

  std::uint64_t total = 0;
  String last_sender;
  Time healthy_at;
  Map<Address, StringRef<Named>> senders;  // Both types are valid state.

  void on(const Do& m, Context& cx) {
    if (m.op() == add) total += m.a();
    if (m.op() == forward) cx.send<Pass>(ref<Named>(m.text()), m.op(), m.a(), 0U);
    if (m.op() >= call && m.op() <= call_stuck) cx.call<Pass>(ref<Named>(m.text()), m.op(), m.a(), 0U);
    if (m.op() == call_stuck) healthy_at = cx.now() + 1s;
    if (m.op() == remind) cx.after<Alarm>(1s, m.a());
    if (m.op() == stop) cx.stop();
    if (m.op() == throws) throw std::runtime_error("failed");
  }
  void on(const Pass& m, Context& cx) {
    if (m.hops() == call_trap) throw std::runtime_error("failed");
    total += m.a();
    senders[cx.sender()] = ref<Named>(cx.sender().string_key);
    last_sender = cx.sender().string_key.view();
    cx.answer<Done>(0U, total, 0U);
  }
  void on(const Alarm& m, Context& cx) {
    total += m.tag();
    last_sender = cx.sender().string_key.view();
  }
  void answered(const Pass& m, const Done& answer, Context& cx) {
    if (cx.now() < healthy_at) throw std::runtime_error("not yet");
    last_sender = cx.sender().string_key.view();
    cx.reply<Do>(m.hops(), m.a(), answer.a(), last_sender);
  }
  void failed(const Pass& m, TrapKind, Context& cx) {
    cx.reply<Do>(m.hops(), m.a(), 0U, cx.sender().string_key.view());
  }
  void on(const Look&, Query& q) const { q.reply<Do>(0U, total, q.self().string_key.view().size(), last_sender); }
};

/// An actor with an integer key, which must never see the string key of an earlier message.
struct Numbered {
  static constexpr auto name = "numbered";
  static constexpr bool listable = true;
  static constexpr bool queries_initial_state = true;
  using Accepts = lockstep::Accepts<Bump, Do, Look>;

  Map<std::uint64_t, std::uint64_t> own;

  void on(const Bump&, Context& cx) { own[cx.self().key] = cx.self().string_key.view().size(); }
  /// Lists at most `a` actors from `text` on, as "key=total:last sender".
  void on(const Do& m, GlobalQuery& q) const {
    std::string text;
    for (const std::string_view key : q.list<Named>(m.text()->string_view()) | std::views::take(m.a())) {
      const auto sender = q.read(ref<Named>(key), [](const Named& actor) { return actor.last_sender.view(); });
      text += fmt::format("{}={}:{} ", key, *q.read(ref<Named>(key), &Named::total), *sender);
    }
    q.reply<Do>(q.read(ref<Named>("missing"), &Named::total).has_value() ? 1U : 0U, 0U, 0U, text);
  }
  /// Reads other actors while it iterates its own container.
  void on(const Look& m, GlobalQuery& q) const {
    std::uint64_t found = 0;
    const auto look_up = [](const Numbered& actor, std::uint64_t key) { return actor.own.at(key) + key; };
    for (const auto& [key, zero] : own)
      for (const std::uint64_t other : q.list<Numbered>(m.what()))
        found += *q.read(ref<Numbered>(other), look_up, m.what() == 99 ? 0 : other) + own.at(key);
    q.reply<Done>(0U, found, 0U);
  }
};

struct Kit : TestKit<Named, Numbered> {
  using TestKit::TestKit;
  void run(std::string_view key, Op op, std::uint64_t amount, std::string_view other = "") {
    send<Do>(ref<Named>(key), std::to_underlying(op), amount, 0U, other);
  }
  void expect_state(std::string_view key, std::uint64_t total, std::string_view last_sender) {
    query<Look>(ref<Named>(key), 0U);
    expect<Do>([&](const Do& m) {
      CHECK(m.a() == total);
      CHECK(m.b() == key.size());
      CHECK(m.text()->string_view() == last_sender);
    });
  }
  std::string list(std::string_view from, std::uint64_t limit) {
    std::string text;
    query<Do>(ref<Numbered>(0), 0U, limit, 0U, from);
    expect<Do>([&](const Do& m) { text = m.op() == 0 ? m.text()->str() : "found a missing actor"; });
    return text;
  }
};

TEST_CASE("string keys of every length reach sends, calls, failures, retries and timers") {
  // With one round per batch, every message is deferred.
  for (const std::uint32_t max_rounds : {1U, 64U}) {
    Kit kit({.limits = {.max_rounds = max_rounds}});
    for (const std::size_t length : {1U, 15U, 16U, 17U, 63U, 64U}) {
      const std::string from(length, 'f'), to(65 - length, 't');
      kit.run(from, forward, 1, to);
      kit.expect_no_reply();
      kit.expect_state(to, 1, from);
      for (const Op op : {call, call_trap}) {
        kit.run(from, op, 2, to);
        kit.expect<Do>([&](const Do& m) {
          CHECK((m.op() == op && m.a() == 2 && m.b() == (op == call ? 3 : 0)));
          CHECK(m.text()->string_view() == to);
        });
      }
      kit.run(to, call_stuck, 4, from);
      kit.expect_stuck(TrapKind::exception);
      kit.run(from, remind, 8);
      kit.expect_no_reply();
      kit.advance(1min);
      kit.expect_state(to, 3, from);
      kit.expect_state(from, 12, from);
      kit.send<Bump>(ref<Numbered>(length), 0);
      kit.expect_no_reply();
      CHECK(kit.state(ref<Numbered>(length))[fmt::format("own[{}]", length)].text() == "0");
    }
  }
}

TEST_CASE("a message to an invalid string key traps its sender") {
  Kit kit;
  for (const std::string& key : {std::string(), std::string(65, 'x'), std::string("a\nb")}) {
    for (const Op op : {forward, call}) {
      kit.run("sender", op, 1, key);
      kit.expect_trap(TrapKind::invalid_key);
    }
    kit.run(key, add, 1);
    kit.expect_trap(TrapKind::invalid_key);
  }
  CHECK(kit.traps().front().address.string_key.view() == "sender");
  CHECK(kit.list("", 9) == "");
}

TEST_CASE("string keys with the same hash are separate actors, with separate timers") {
  const Application& program = application<Named, Numbered>();
  const Genesis genesis({}, program.digest(), 1);
  MemoryJournal journal(genesis, program.schema_id(), 0);
  MessageBuilder builder(4096);
  const auto actor = [](const char* key) { return Address{name_id(Named::name), 0, 7, StringKey::of(key)}; };
  for (const auto& [key, amount] : {std::pair{"b", 1U}, {"a", 10U}, {"c", 100U}})
    journal.add({actor(key), message_id<Do>}, builder.encode<Do>(std::to_underlying(remind), amount, 0U, ""), 0);
  journal.seal(0);
  journal.add({actor("b"), message_id<Do>}, builder.encode<Do>(std::to_underlying(stop), 0U, 0U, ""), 1);
  journal.seal(1);
  journal.seal(2'000'000'000);
  InlineReplayer replayer(program, genesis, {});
  for (std::size_t i = 0; i < journal.size(); ++i) replayer.run(journal.batch(i));
  CHECK(replayer.host(0).find(actor("b")) == nullptr);
  CHECK(reinterpret_cast<const Named*>(replayer.host(0).find(actor("a"))->root())->total == 10);
  CHECK(reinterpret_cast<const Named*>(replayer.host(0).find(actor("c"))->root())->total == 100);
}

TEST_CASE("a global query lists the existing actors in key order, also after a snapshot") {
  const std::string longest(64, 'z');
  Kit kit;
  for (const std::string_view key : {"b", "gone", "a", "c"}) kit.run(key, add, key.size());
  kit.run(longest, forward, 1, "c");
  kit.run("gone", stop, 0);
  for (int i = 0; i < 6; ++i) kit.expect_no_reply();
  kit.run("rolled back", throws, 0);
  kit.expect_trap(TrapKind::exception);
  const auto directory = TemporaryDirectory::create("lockstep-keys-").value();
  Kit restored({.snapshot = kit.save_snapshot(directory.path())});
  for (Kit* each : {&kit, &restored}) {
    CHECK(each->list("", 2) == "a=1: b=1: ");
    CHECK(each->list("b", 1) == "b=1: ");
    CHECK(each->list("ba", 9) == "c=2:" + longest + " " + longest + "=0: ");
    CHECK(each->list(longest + "z", 9) == "");
  }
}

TEST_CASE("a global query uses the containers of several actors, and a trap in read() costs only the query") {
  Kit kit;
  for (const std::uint64_t key : {300U, 1U, 20U}) {
    kit.send<Bump>(ref<Numbered>(key), 0);
    kit.expect_no_reply();
  }
  kit.query<Look>(ref<Numbered>(1), 99U);
  kit.expect_trap(TrapKind::misuse);
  for (const auto& [from, sum] : {std::pair{0U, 321U}, {20U, 320U}, {301U, 0U}}) {
    kit.query<Look>(ref<Numbered>(1), from);
    kit.expect<Done>([sum](const Done& m) { CHECK(m.a() == sum); });
  }
}

}  // namespace lockstep::keys_test
