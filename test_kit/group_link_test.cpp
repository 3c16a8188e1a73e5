// SPDX-License-Identifier: Apache-2.0
#include "lockstep/group_link.hpp"

#include <doctest/doctest.h>

#include <random>

#include "base/testing/results.hpp"
#include "journal/testing/golden.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "lockstep/test_kit.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "test_messages_generated.h"

namespace lockstep::group_link_test {

using namespace std::chrono_literals;
using namespace testing;

constexpr Principal relay_principal = 9;
enum Op : std::uint32_t { bump, describe, call_unlisted, stop, jam, unjam };
enum Amount : std::int64_t { throws = -1, refuses = -2 };

struct Named {
  static constexpr auto name = "named";
  using Keys = StringKeys<8>;
  using Receives = lockstep::Receives<Do, Pass>;

  void on(const Do& m, Context& cx) {
    cx.answer<Done>(m.op(), flatbuffers::GetStringView(m.text()).size(), cx.self().string_key.view().size());
  }
  void on(const Pass&, Context&) {}
};

/// Do{op, a, b, text} calls actor `b` of the group `text` with the amount `a`.
struct Teller {
  static constexpr auto name = "teller";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Bump>;
  using Calls = lockstep::Calls<Call<Bump, Count>, Call<Do, Done>, Call<Pass, Done>>;
  using Retires = lockstep::Retires<"lockstep.testing.Bump">;  // An upgrade may remove it from the link.

  Vector<std::int64_t> received, answers, failures;
  Principal last_principal = anonymous;
  String last_sender;
  std::uint64_t open = 0;
  bool is_jammed = false;

  void on(const Do& m, Context& cx) {
    if (m.op() == jam || m.op() == unjam) is_jammed = m.op() == jam;
    if (m.op() == stop) cx.stop();
    if (m.op() >= stop) return;
    ++open;
    if (m.op() == bump) cx.call<Bump>(ref<Teller>(m.b()).in(m.text()), static_cast<std::int64_t>(m.a()));
    const std::string text(m.op() == describe ? m.a() : 0, 'x');
    if (m.op() == describe) cx.call<Do>(ref<Named>("alice").in(m.text()), {.text = text});
    if (m.op() == call_unlisted) cx.call<Pass>(ref<Named>("alice").in(m.text()), 0U, 0U, 0U);
  }
  void on(const Bump& m, Context& cx) {
    note(cx);
    received.push_back(m.amount());
    if (m.amount() == throws) throw std::runtime_error("a bug");
    if (m.amount() == refuses) return cx.refuse<Count>(0);
    cx.answer<Count>(2 * m.amount());
  }
  void answered(const Bump& m, const Count& count, Context& cx) {
    if (is_jammed) throw std::runtime_error("a bug");
    close(cx);
    answers.push_back(m.amount());
    answers.push_back(count.value());
  }
  void answered(const Do& m, const Done& done, Context& cx) {
    close(cx);
    for (const std::uint64_t each : {std::uint64_t{m.text()->size()}, done.a(), done.b()})
      answers.push_back(static_cast<std::int64_t>(each));
  }
  void answered(const Pass&, const Done&, Context&) {}
  void failed(const auto&, TrapKind why, Context& cx) {
    close(cx);
    failures.push_back(cx.abandoned_answer<Count>() == nullptr ? std::to_underlying(why) : -1);
  }
  void idle_invariants(Invariants& check) const { check("no call is open", open == 0 || is_jammed); }

 private:
  void note(const Context& cx) {
    last_principal = cx.principal();
    last_sender = cx.sender().string_key.view();
  }
  void close(const Context& cx) {
    note(cx);
    --open;
  }
};

template <std::uint32_t capacity_bytes = 1 << 20>
using TestLink = GroupLink<relay_principal, capacity_bytes, Call<Bump, Count>, Call<Do, Done>>;
using Group = TestKit<Teller, Named, TestLink<>>;
using Numbers = std::vector<std::int64_t>;

void command(TestKitCore& kit, Op op, std::int64_t a = 0, std::string_view group = "eu", std::uint64_t callee = 2) {
  kit.send<Do>(ref<Teller>(1), std::uint32_t{op}, static_cast<std::uint64_t>(a), callee, group);
}

Numbers numbers(const TestKitCore& kit, const char* field, std::uint64_t teller = 1) {
  Numbers all;
  const StateView list = kit.state(ref<Teller>(teller))[field];
  for (std::uint64_t i = 0; i != list.size(); ++i) all.push_back(list[fmt::format("[{}]", i)].as<std::int64_t>());
  return all;
}

Numbers kinds(std::initializer_list<TrapKind> traps) {
  Numbers all;
  for (const TrapKind trap : traps) all.push_back(std::to_underlying(trap));
  return all;
}

std::uint64_t held(const TestKitCore& kit, std::string_view group, const char* stream) {
  return kit.state(ref<TestLink<>>(group))[stream].size();
}

struct Linked {
  Group us, eu;
  TestRelay relay{{{"us", us}, {"eu", eu}}};
};

TEST_CASE_FIXTURE(Linked, "a call runs in the other group, and its outcome has the caller's principal") {
  us.act_as(7);
  command(us, bump, 21);
  us.expect_no_reply();
  CHECK(held(us, "eu", "calls") == 1);
  relay.run();
  CHECK(numbers(eu, "received", 2) == Numbers{21});
  CHECK(eu.state(ref<Teller>(2))["last_principal"].as<Principal>() == relay_principal);
  CHECK(eu.state(ref<Teller>(2))["last_sender"].as<std::string_view>() == "us");
  CHECK(numbers(us, "answers") == Numbers{21, 42});
  CHECK(us.state(ref<Teller>(1))["last_principal"].as<Principal>() == 7);
  CHECK(us.state(ref<Teller>(1))["last_sender"].as<std::string_view>() == "eu");
  CHECK(held(us, "eu", "calls") + held(eu, "us", "outcomes") == 0);
  us.expect_none();
  eu.expect_none();
}

TEST_CASE_FIXTURE(Linked, "a call to the caller's own group completes") {
  command(us, bump, 4, "us");
  relay.run();
  CHECK(numbers(us, "received", 2) == Numbers{4});
  CHECK(numbers(us, "answers") == Numbers{4, 8});
}

TEST_CASE_FIXTURE(Linked, "repeated deliveries run no call and no outcome twice") {
  for (const std::int64_t amount : {1, 2, 3}) {
    command(us, bump, amount);
    for (const auto& [from, to] : {std::pair("us", "eu"), std::pair("eu", "us")}) {
      relay.repeat(from, to);
      CHECK(relay.deliver(from, to));
      relay.repeat(from, to);
    }
  }
  CHECK(numbers(eu, "received", 2) == Numbers{1, 2, 3});
  CHECK(numbers(us, "answers") == Numbers{1, 2, 2, 4, 3, 6});
}

TEST_CASE_FIXTURE(Linked, "a call that cannot succeed fails, and does not block the later ones") {
  command(us, bump, 1, "ue");
  command(us, bump, 1, "");
  command(us, bump, throws);
  command(us, bump, refuses);
  command(us, bump, 5);
  relay.run();
  using enum TrapKind;
  CHECK(numbers(us, "failures") == kinds({no_actor, invalid_key, exception, refused}));
  CHECK(numbers(eu, "received", 2) == Numbers{5});
}

TEST_CASE_FIXTURE(Linked, "a handler traps if the link cannot carry its call") {
  command(us, call_unlisted);
  us.expect_trap(TrapKind::undeclared_send);
  command(us, describe, max_link_message_bytes);
  us.expect_trap(TrapKind::effect_bytes);
}

TEST_CASE_FIXTURE(Linked, "large calls to a string key take several deliveries") {
  constexpr std::int64_t bytes = max_link_message_bytes - 100;
  for (int i = 0; i != 9; ++i) command(us, describe, bytes);
  CHECK(relay.deliver("us", "eu"));
  CHECK(held(eu, "us", "outcomes") == 3);
  relay.run();
  const Numbers answers = numbers(us, "answers");
  REQUIRE(answers.size() == 27);
  CHECK(Numbers(answers.end() - 3, answers.end()) == Numbers{bytes, bytes, 5});
}

struct Greedy {
  static constexpr auto name = "greedy";
  using Accepts = lockstep::Accepts<Bump>;
  using Calls = lockstep::Calls<Call<Bump, Count, 8 << 20>>;

  std::int64_t answer = 0;

  void on(const Bump& m, Context& cx) { cx.call<Bump>(ref<Teller>(1).in("eu"), m.amount()); }
  void answered(const Bump&, const Count& count, Context&) { answer = count.value(); }
  void failed(const Bump&, TrapKind, Context&) {}
};

TEST_CASE("a caller may declare a larger answer than a link can carry") {
  TestKit<Greedy, TestLink<>> us;
  Group eu;
  TestRelay relay({{"us", us}, {"eu", eu}});
  us.send<Bump>(ref<Greedy>(1), 4);
  relay.run();
  CHECK(us.state(ref<Greedy>(1))["answer"].as<int>() == 8);
}

TEST_CASE("a link cannot be created with limits that could block it") {
  for (const Limits& limits :
       {Limits{.message_bytes = 1 << 18}, Limits{.handler_effects = 1}, Limits{.handler_write_bytes = 4096}}) {
    Group us({.limits = limits});
    const TestRelay relay({{"us", us}});
    CHECK(us.traps().at(0).kind == TrapKind::misuse);
  }
}

TEST_CASE("a group fails the calls that its program cannot run") {
  Group us;
  TestKit<Teller, GroupLink<relay_principal, 4096, Call<Do, Done>, Call<Bump, Done>>> wrong_answer;
  TestKit<Teller, Named, GroupLink<relay_principal, 4096, Call<Do, Done>>> small;
  TestRelay relay({{"us", us}, {"eu", wrong_answer}, {"asia", small}});
  using enum TrapKind;
  for (const auto& [op, a, group] : {std::tuple(bump, 1, "eu"),
                                     {describe, 1, "eu"},
                                     {bump, 1, "asia"},
                                     {describe, 3000, "asia"},
                                     {describe, 3, "asia"}}) {
    command(us, op, a, group);
    relay.run();
  }
  CHECK(numbers(us, "failures") == kinds({bad_answer, no_handler, no_handler, stream_full}));
  CHECK(numbers(us, "answers") == Numbers{3, 3, 5});
}

TEST_CASE("full links fail new calls, keep the order of the others and never block each other") {
  const TestKitOptions options{.limits = {.max_rounds = 1, .handler_effects = 4}};
  TestKit<Teller, Named, TestLink<16384>> us(options);
  TestKit<Teller, Named, TestLink<4096>> eu(options);
  TestRelay relay({{"us", us}, {"eu", eu}});
  for (std::int64_t amount = 0; amount != 150; ++amount) {
    command(us, bump, amount, "eu");
    command(eu, bump, amount, "us");
  }
  while (held(eu, "us", "outcomes") < 5) REQUIRE(relay.deliver("us", "eu"));
  for (int i = 0; i != 50; ++i) relay.deliver("us", "eu");
  relay.run();
  for (const auto& [caller, callee] : {std::pair<TestKitCore*, TestKitCore*>(&us, &eu), {&eu, &us}}) {
    const Numbers received = numbers(*callee, "received", 2);
    CHECK(received.size() >= 20);
    CHECK(std::ranges::is_sorted(received));
    CHECK(numbers(*caller, "answers").size() == 2 * received.size());
    REQUIRE(received.size() < 150);
    CHECK(numbers(*caller, "failures") == Numbers(150 - received.size(), std::to_underlying(TrapKind::stream_full)));
    CHECK(std::ranges::all_of(caller->traps(), [](const TrapReport& trap) { return trap.outcome_handler.empty(); }));
  }
}

TEST_CASE_FIXTURE(Linked, "outcomes that arrive out of order release all calls") {
  for (std::uint64_t callee = 40; callee != 2; --callee) command(us, bump, 1, "eu", callee);
  relay.run();
  CHECK(numbers(us, "answers").size() == 2 * 38);
  CHECK(held(us, "eu", "calls") + held(us, "eu", "progress.closed_calls") == 0);
}

TEST_CASE_FIXTURE(Linked, "a stuck outcome from another group is retried, and an open call prevents stop()") {
  command(us, jam);
  command(us, bump, 3);
  command(us, stop);
  us.expect_no_reply();
  us.expect_no_reply();
  us.expect_trap(TrapKind::open_calls);
  relay.run();
  CHECK(numbers(us, "answers").empty());
  command(us, unjam);
  us.advance(1s);
  CHECK(numbers(us, "answers") == Numbers{3, 6});
  command(us, stop);
  us.expect_no_reply();
  us.expect_no_reply();
}

/// Plays the relay by hand.
struct ByHand : Linked {
  ByHand() {
    us.act_as(relay_principal);
    eu.act_as(relay_principal);
  }
  static std::vector<std::byte> fetch(TestKitCore& source, const char* to, const link::Receipt* destination) {
    source.query<link::Fetch>(ref<TestLink<>>(to), destination);
    MessageBuilder builder(1 << 20);
    std::span<const std::byte> bytes;
    source.expect<link::Deliver>([&](const link::Deliver& reply) { bytes = builder.encode<link::Deliver>(reply); });
    return {bytes.begin(), bytes.end()};
  }
  static link::Receipt receipt(TestKitCore& kit, const char* from) {
    return *decode<link::Deliver>(fetch(kit, from, nullptr).data()).source();
  }
  std::vector<std::byte> call_eu(Op op = bump) {
    command(us, op, 21);
    us.expect_no_reply();
    const link::Receipt destination = receipt(eu, "us");
    return fetch(us, "eu", &destination);
  }
  static void deliver(TestKitCore& kit, const char* from, const std::vector<std::byte>& delivery) {
    kit.send<link::Deliver>(ref<TestLink<>>(from), decode<link::Deliver>(delivery.data()));
  }
  static void expect_refusal(TestKitCore& kit, link::Reason reason) {
    kit.expect_refusal<link::Refused>([&](const link::Refused& refusal) { CHECK(refusal.reason() == reason); });
  }
  /// Delivers one outcome to `us`.
  void forge_outcome(std::uint64_t call, std::string_view answer) {
    us.send<link::Deliver>(ref<TestLink<>>("eu"), receipt(us, "eu").born(), link::Receipt(), link::Position(),
                           std::tuple(), receipt(us, "eu").outcomes(),
                           std::tuple(table<link::Outcome>(link::OutcomeHeader(0, 0, call, 0, 0), answer)), 0, 0U,
                           link::State::Running);
  }
};

TEST_CASE_FIXTURE(ByHand, "a delivery has its golden bytes") {
  const std::vector<std::byte> delivery = call_eu();
  const std::string expected = golden("actors/golden/link_delivery.hex", delivery);
  CHECK(dump(delivery) == expected);
  deliver(eu, "us", undump(expected));
  CHECK(numbers(eu, "received", 2) == Numbers{21});
}

TEST_CASE_FIXTURE(ByHand, "a link accepts a delivery of version 0.3.0") {
  static_cast<void>(call_eu());
  std::ostringstream text;
  text << std::ifstream("actors/golden/link_delivery_0.3.0.hex").rdbuf();
  deliver(eu, "us", undump(text.str()));
  CHECK(numbers(eu, "received", 2) == Numbers{21});
}

TEST_CASE_FIXTURE(ByHand, "only the relay may use a link") {
  const std::vector<std::byte> delivery = call_eu();
  eu.act_as(8);
  deliver(eu, "us", delivery);
  expect_refusal(eu, link::Reason::Forbidden);
  eu.query<link::Fetch>(ref<TestLink<>>("us"), absent);
  expect_refusal(eu, link::Reason::Forbidden);
  CHECK_THROWS_AS(static_cast<void>(eu.events(ref<TestLink<>>("us"), "changes")), TestFailure);
}

TEST_CASE_FIXTURE(ByHand, "a link refuses a delivery until its clock has reached the source's") {
  us.advance(5s);
  const std::vector<std::byte> delivery = call_eu();
  eu.advance(5s - 1ns);
  deliver(eu, "us", delivery);
  expect_refusal(eu, link::Reason::Early);
  eu.advance(1ns);
  deliver(eu, "us", delivery);
  CHECK(numbers(eu, "received", 2) == Numbers{21});
}

TEST_CASE_FIXTURE(ByHand, "a delivery for a link from before a restore has no effect") {
  const std::vector<std::byte> delivery = call_eu();
  Group restored;
  for (int i = 0; i != 5; ++i) command(restored, unjam);
  restored.act_as(relay_principal);
  for (int i = 0; i != 2; ++i) deliver(restored, "us", delivery);
  CHECK_THROWS_AS(static_cast<void>(numbers(restored, "received", 2)), TestFailure);
}

TEST_CASE_FIXTURE(ByHand, "a malformed request fails its call") {
  std::vector<std::byte> delivery = call_eu(describe);
  const auto* const message = decode<link::Deliver>(delivery.data()).calls()->Get(0)->message();
  std::fill_n(const_cast<std::uint8_t*>(message->data()), 4, 0x7F);
  deliver(eu, "us", delivery);
  relay.run();
  CHECK(numbers(us, "failures") == kinds({TrapKind::misuse}));
}

TEST_CASE_FIXTURE(ByHand, "an unreadable answer abandons its call, and an outcome without a call is refused") {
  for (int i = 0; i != 2; ++i) call_eu();
  forge_outcome(2, "short");
  us.expect<link::Receipt>();
  CHECK(numbers(us, "failures") == kinds({TrapKind::abandoned}));
  for (const std::uint64_t call : {0U, 2U, 3U}) {
    forge_outcome(call, "12345678");
    expect_refusal(us, link::Reason::Diverged);
  }
  forge_outcome(1, "much too long");
  CHECK(numbers(us, "failures") == kinds({TrapKind::abandoned, TrapKind::abandoned}));
}

TEST_CASE_FIXTURE(ByHand, "no corrupted delivery makes the link trap" * doctest::test_suite("campaign")) {
  for (const Op op : {bump, describe}) command(eu, op, 1, "us");
  relay.deliver("eu", "us");
  for (int i = 0; i != 2; ++i) eu.expect_no_reply();
  call_eu(describe);
  const std::vector<std::byte> delivery = call_eu();
  const ScratchDirectory directory;
  const TestKitOptions options{.snapshot = eu.save_snapshot(directory.path())};
  std::mt19937_64 random(1);
  for (int round = 0; round != 40; ++round) {
    std::vector<std::byte> changed;
    do {
      changed = delivery;
      for (int i = 0; i != 3; ++i) changed[random() % changed.size()] ^= static_cast<std::byte>(1U << random() % 8);
    } while (!verify<link::Deliver>(changed));
    Group copy(options);
    copy.act_as(relay_principal);
    deliver(copy, "us", changed);
    CAPTURE(round);
    CHECK(std::ranges::count(copy.traps(), "lockstep.link.Deliver",
                             [](const TrapReport& trap) { return std::string_view(trap.message); }) == 0);
  }
}

struct Saved : Linked {
  TestKitOptions save(TestKitCore& kit) {
    return {.snapshot = kit.save_snapshot(directory.file(std::to_string(++saves)))};
  }

  ScratchDirectory directory;
  int saves = 0;
};

TEST_CASE_FIXTURE(Saved, "a link stops if one group has lost part of the history") {
  const TestKitOptions old_us = save(us);
  const TestKitOptions old_eu = save(eu);
  command(us, bump, 1);
  const TestKitOptions waiting_us = save(us);
  relay.run();
  const auto stops = [](TestKitCore& one, TestKitCore& other) {
    TestRelay again({{"us", one}, {"eu", other}});
    for (const auto& [from, to] : {std::pair("us", "eu"), std::pair("eu", "us")}) {
      try {
        again.deliver(from, to);
      } catch (const TestFailure& failure) {
        CHECK(std::string(failure.what()).contains("has stopped"));
      }
    }
    CHECK_THROWS_AS(again.run(), TestFailure);
  };
  SUBCASE("the caller's group, which then makes the same call again") {
    Group restored(old_us);
    restored.advance(1s);
    command(restored, bump, 1);
    command(restored, bump, 2);
    stops(restored, eu);
    CHECK(numbers(eu, "received", 2) == Numbers{1});
  }
  SUBCASE("the caller's group, before the outcome") {
    Group restored(waiting_us);
    command(restored, bump, 2);
    stops(restored, eu);
    CHECK(numbers(eu, "received", 2) == Numbers{1});
  }
  SUBCASE("the callee's group") {
    Group restored(old_eu);
    command(us, bump, 2);
    stops(us, restored);
    CHECK_THROWS_AS(static_cast<void>(numbers(restored, "received", 2)), TestFailure);
  }
}

/// The next release of Teller, without its calls.
struct Retired {
  static constexpr auto name = "teller";
  using Accepts = lockstep::Accepts<Do>;
  using Retires = lockstep::Retires<"received", "answers", "failures", "last_principal", "last_sender", "is_jammed",
                                    "lockstep.testing.Bump">;
  std::uint64_t open = 0;
  void on(const Do&, Context&) {}
};

template <class... Actors>
std::string rejection(TestKitOptions options, std::vector<std::string> retired = {}) {
  options.release = 2;
  options.retired_actors = std::move(retired);
  try {
    const TestKit<Actors...> kit(options);
    return "";
  } catch (const TestFailure& failure) {
    return failure.what();
  }
}

TEST_CASE_FIXTURE(Saved, "an upgrade keeps open calls, and cannot remove what they need") {
  using ShortLink = GroupLink<relay_principal, 1 << 20, Call<Do, Done>>;
  command(us, bump, 3);
  TestKitOptions open = save(us);
  CHECK(rejection<Retired, Named, TestLink<>>(open).contains("teller has an open call of lockstep.testing.Bump"));
  CHECK(rejection<Named, TestLink<>>(open, {"teller"}).contains("teller has an open call"));
  CHECK(rejection<Teller, Named, ShortLink>(open).contains("lockstep.GroupLink has an open call"));
  CHECK(rejection<Teller, Named>(open, {"lockstep.GroupLink"}).contains("keep the GroupLink"));
  using OtherLink = GroupLink<relay_principal, 1 << 20, Call<Bump, Count>>;
  CHECK(rejection<Teller, Named, OtherLink>(open).contains("named: other groups can no longer call it with"));

  open.release = 2;
  TestKit<Teller, Named, TestLink<4 << 20>> upgraded(open);
  TestRelay({{"us", upgraded}, {"eu", eu}}).run();
  CHECK(numbers(upgraded, "answers") == Numbers{3, 6});
  TestKitOptions closed = save(upgraded);
  closed.release = 3;
  CHECK_NOTHROW(TestKit<Retired, Named, GroupLink<relay_principal, 4 << 20, Call<Do, Done>>>{closed});
}

/// Each Look makes a call, and replies with the room that was left before it. Its answered() traps while `is_picky` is
/// set.
struct Caller {
  static constexpr auto name = "caller";
  static constexpr std::uint64_t arena_bytes = 256U << 10U;
  using Accepts = lockstep::Accepts<Look, Alarm>;
  using Receives = lockstep::Receives<Bump>;
  using Calls = lockstep::Calls<Call<Bump, Count>>;

  std::uint64_t is_picky = 0;
  std::uint64_t open = 0;

  void on(const Alarm& m, Context&) { is_picky = m.tag(); }
  void on(const Look&, Context& cx) {
    cx.reply<Done>(0U, cx.budget().arena_bytes, 0U);
    cx.call<Bump>(ref<Caller>(2).in("eu"), 1);
    ++open;
  }
  void on(const Bump&, Context& cx) { cx.answer<Count>(0); }
  void answered(const Bump&, const Count&, Context&) {
    if (is_picky != 0) throw std::runtime_error("not now");
    --open;
  }
  void failed(const Bump&, TrapKind, Context&) {}
};

TEST_CASE("calls that fill an arena give it back when they complete, and can all become stuck") {
  TestKit<Caller, GroupLink<9, 1U << 20U, Call<Bump, Count>>> kit;
  TestRelay relay({{"eu", kit}});
  const auto caller = ref<Caller>(1);
  const auto fill = [&] {
    for (const std::size_t traps = kit.traps().size();; kit.expect<Done>()) {
      kit.send<Look>(caller, 0U);
      if (kit.traps().size() != traps) return kit.expect_trap(TrapKind::arena_exhausted);
    }
  };
  fill();
  relay.run();
  kit.send<Look>(caller, 0U);
  kit.expect<Done>([](const Done& m) { CHECK(m.a() > Caller::arena_bytes * 9 / 10); });

  fill();
  kit.send<Alarm>(caller, 1U);
  relay.run();
  CHECK(kit.state(caller)["open"].as<int>() > 300);
  kit.send<Alarm>(caller, 0U);
  kit.advance(std::chrono::seconds(1));
  CHECK(kit.state(caller)["open"].as<int>() == 0);
}

}  // namespace lockstep::group_link_test
