// SPDX-License-Identifier: Apache-2.0
#include "lockstep/test_kit.hpp"

#include <doctest/doctest.h>

#include <string>
#include <vector>

#include "lockstep/map.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "test_messages_generated.h"

namespace lockstep::test_kit_test {

using namespace testing;
using namespace std::chrono_literals;

struct Bank {
  static constexpr auto name = "bank";
  using Accepts = lockstep::Accepts<Deposit, Withdraw, GetBalance, Accrue, Do>;
  using Sends = lockstep::Sends<Deposit>;

  Map<std::uint64_t, std::int64_t> accounts;

  void start(Context& cx) { cx.after<Accrue>(24h, 100U); }
  void on(const Deposit& m, Context& cx) { cx.reply<Balance>(m.account(), accounts[m.account()] += m.amount()); }
  void on(const Withdraw& m, Context& cx) {
    if (accounts.get(m.account(), 0) < m.amount()) throw std::runtime_error("insufficient funds");
    cx.reply<Balance>(m.account(), accounts[m.account()] -= m.amount());
  }
  void on(const GetBalance& m, Query& query) const { query.reply<Balance>(m.account(), accounts.get(m.account(), 0)); }
  void on(const Accrue& m, Context& cx) {
    for (auto& [account, balance] : accounts) balance += balance * m.rate_ppm() / 1'000'000;
    cx.after<Accrue>(24h, m.rate_ppm());
  }
  void on(const Do& m, Context& cx) {
    if (m.op() == 0) cx.send<Deposit>(ref<Bank>(m.a()), m.b(), 1);
  }
};

/// Behaves nondeterministically on request.
struct Nondeterministic {
  static constexpr auto name = "outlaw";
  using Accepts = lockstep::Accepts<Do>;

  std::uint64_t value = 0;

  void on(const Do& m, Context&) {
    static std::uint64_t runs = 0;
    if (m.op() == 1) value = ++runs;
    if (m.op() == 2) value = reinterpret_cast<std::uintptr_t>(this);
  }
};

TEST_CASE("the test kit supports requests, handler failures, queries and timers") {
  TestKit<Bank> kit;
  const auto bank = ref<Bank>(7);
  kit.send<Deposit>(bank, 1U, 1'000'000);
  CHECK(kit.expect<Balance>([](const Balance& b) { CHECK(b.amount() == 1'000'000); }));
  kit.send<Withdraw>(bank, 2U, 5);
  CHECK(kit.expect_trap(TrapKind::exception));
  const Digest before = kit.hash();
  kit.query<GetBalance>(bank, 1U);
  CHECK(kit.expect<Balance>());
  CHECK(kit.hash() == before);
  kit.advance(48h);
  CHECK(kit.hash() != before);
  kit.query<GetBalance>(bank, 1U);
  CHECK(kit.expect<Balance>([](const Balance& b) { CHECK(b.amount() == 1'000'200); }));
  CHECK(kit.expect_none());
}

struct Tariff {
  static constexpr auto name = "tariff";
  static constexpr bool queries_initial_state = true;
  using Accepts = lockstep::Accepts<GetBalance>;

  std::int64_t fee = 25;

  void on(const GetBalance& m, Query& query) const { query.reply<Balance>(m.account(), fee); }
};

TEST_CASE("a query of a missing actor reads the initial state only if the type declares that") {
  TestKit<Bank, Tariff> kit;
  const Digest before = kit.hash();
  kit.query<GetBalance>(ref<Tariff>(1), 1U);
  CHECK(kit.expect<Balance>([](const Balance& b) { CHECK(b.amount() == 25); }));
  kit.query<GetBalance>(ref<Bank>(1), 1U);
  CHECK(kit.expect_trap(TrapKind::no_actor));
  CHECK(kit.hash() == before);
}

TEST_CASE("time starts at the configured value and changes only with advance()") {
  TestKit<Bank> kit({.start = Time(5s)});
  CHECK(kit.now() == Time(5s));
  kit.send<Do>(ref<Bank>(1), 9U, 0U, 0U, "");
  CHECK(kit.expect_no_reply());
  CHECK(kit.now() == Time(5s));
  kit.advance(1s);
  CHECK(kit.now() == Time(6s));
}

TEST_CASE("messages sent inside together() run in order in a single batch") {
  TestKit<Bank> kit;
  kit.together([&] {
    kit.send<Do>(ref<Bank>(1), 0U, 2U, 3U, "");  // Makes bank 1 send a deposit, which runs after the one below.
    kit.send<Deposit>(ref<Bank>(2), 3U, 10);
  });
  CHECK(kit.expect<Balance>([](const Balance& b) { CHECK(b.amount() == 10); }));
  CHECK(kit.expect<Balance>([](const Balance& b) { CHECK(b.amount() == 11); }));
  CHECK(kit.expect_none());
}

TEST_CASE("a failed expectation reports the actual reply") {
  TestKit<Bank> kit;
  kit.send<Deposit>(ref<Bank>(7), 1U, 10);
  CHECK_THROWS_WITH_AS(kit.expect_none(),
                       "lockstep test kit: expected no more replies, but got a message of type 28c4107c", TestFailure);
  CHECK_THROWS_WITH_AS(kit.expect_trap(TrapKind::exception),
                       "lockstep test kit: expected trap exception, but got a message of type 28c4107c", TestFailure);
  CHECK_THROWS_WITH_AS(kit.expect<Balance>(),
                       "lockstep test kit: expected lockstep.testing.Balance, but no reply is left", TestFailure);
}

struct Trapper {
  static constexpr auto name = "trapper";
  using Accepts = lockstep::Accepts<Do, Look, Bump>;
  using Receives = lockstep::Receives<Alarm>;
  enum Op : std::uint32_t { set_timer, draw_below_zero, reply_forever, throw_changing_text };

  std::uint64_t runs = 0;

  void on(const Do& m, Context& cx) {
    static std::uint64_t throws = 0;
    ++runs;
    if (m.op() == set_timer) cx.after<Alarm>(1s, 0U);
    if (m.op() == throw_changing_text) throw std::runtime_error(std::to_string(++throws) + std::string(999, 'x'));
    try {
      if (m.op() == draw_below_zero) runs += cx.random_below(0);
      while (m.op() == reply_forever) cx.reply<Count>(0);
    } catch (...) {
      ++runs;
    }
  }
  void on(const Alarm&, Context&) { throw std::runtime_error("alarm failed"); }
  void on(const Bump&, Query&) const { throw "query failed"; }
  void on(const Look&, Query& query) const { query.reply<Done>(0U, runs, 0U); }
};

TEST_CASE("traps are reported with their cause, and catching one does not prevent the rollback") {
  TestKit<Trapper> kit;
  const auto actor = ref<Trapper>(4);
  kit.send<Do>(actor, std::uint32_t{Trapper::set_timer}, 0U, 0U, "");
  CHECK(kit.expect_no_reply());
  CHECK(kit.expect_no_traps());
  SUBCASE("timer") {
    kit.advance(1s);
    CHECK_THROWS_WITH(
        kit.expect_no_traps(),
        doctest::Contains("lockstep test kit: expected no traps, but got 1; the last trap was at seq 3 trapper/4 trap "
                          "exception in lockstep.testing.Alarm: uncaught exception: alarm failed"));
  }
  SUBCASE("misuse") {
    kit.send<Do>(actor, std::uint32_t{Trapper::draw_below_zero}, 0U, 0U, "");
    CHECK_THROWS_WITH(
        kit.expect_no_reply(),
        doctest::Contains("lockstep test kit: expected no reply, but got trap misuse; seq 3 trapper/4 trap misuse in "
                          "lockstep.testing.Do: invalid use of the SDK: random_below() requires a nonzero bound"));
  }
  SUBCASE("limit") {
    kit.send<Do>(actor, std::uint32_t{Trapper::reply_forever}, 0U, 0U, "");
    CHECK(kit.expect_trap(TrapKind::too_many_effects));
    CHECK(kit.traps().at(0).what == "handler_effects");
    CHECK(kit.traps().at(0).limit == Genesis{}.handler_effects);
  }
  SUBCASE("text that differs in replay is not hashed") {
    kit.send<Do>(actor, std::uint32_t{Trapper::throw_changing_text}, 0U, 0U, "");
    CHECK(kit.expect_trap(TrapKind::exception));
    CHECK(kit.traps().at(0).what.size() == TrapReport::max_what_bytes);
  }
  SUBCASE("query") {
    kit.query<Bump>(actor, 0);
    CHECK(kit.expect_trap(TrapKind::exception));
    CHECK(kit.traps().at(0).what == "query failed");
  }
  kit.query<Look>(actor, 0U);
  CHECK(kit.expect<Done>([](const Done& done) { CHECK(done.a() == 1); }));
}

struct Inbox {
  static constexpr auto name = "inbox";
  using Keys = StringKeys<>;
  using Receives = lockstep::Receives<Do>;

  std::uint64_t messages = 0;

  void on(const Do&, Context&) { ++messages; }
};

struct Clerk {
  static constexpr auto name = "clerk";
  using Accepts = lockstep::Accepts<Do, Look>;
  using Receives = lockstep::Receives<Pass, Alarm>;
  using Sends = lockstep::Sends<Do, Alarm>;
  using Calls = lockstep::Calls<Call<Pass, Done>>;
  enum Op : std::uint32_t { add, tell_session, call_and_refuse, send_alarm, send_to_inbox };

  std::uint64_t total = 0;

  void on(const Do& m, Context& cx) {
    if (m.op() == add) total += m.a();
    if (m.op() == tell_session) cx.reply<Done>(0U, cx.session(), 0U);
    if (m.op() == call_and_refuse) cx.call<Pass>(ref<Clerk>(2), 0U, 0U, 0U);
    if (m.op() == send_alarm) cx.send<Alarm>(ref<Clerk>(2), 0U);
    if (m.op() != send_to_inbox) return;
    for (std::uint64_t i = 0; i < m.a(); ++i) cx.reply<Count>(0);
    cx.send<Do>(ref<Inbox>(m.text()), 0U, 0U, 0U, "");
  }
  void on(const Look& m, Query& query) const { query.reply<Done>(m.what(), total, 0U); }
  void on(const Alarm&, Context&) { throw std::runtime_error("alarm failed"); }
  void on(const Pass&, Context& cx) { cx.answer<Done>(0U, 0U, 0U); }
  void answered(const Pass&, const Done&, Context& cx) { cx.refuse<Rejected>(0U, 0); }
  void failed(const Pass&, TrapKind, Context&) {}
};

struct Office {
  explicit Office(const TestKitOptions& options = {}) : kit(options) {}
  void tell(Clerk::Op op, std::uint64_t a = 0, std::string_view text = "") {
    kit.send<Do>(clerk, std::uint32_t{op}, a, 0U, text);
  }

  TestKit<Clerk, Inbox> kit;
  const Ref<Clerk> clerk = ref<Clerk>(1);
};

TEST_CASE_FIXTURE(Office, "send_json() runs a request or a query, and rejects invalid fields") {
  kit.send_json<Do>(clerk, R"({"a": 40})");
  CHECK(kit.expect_no_reply());
  kit.send_json<Look>(clerk, R"({"what": 3})");
  CHECK(kit.expect<Done>([](const Done& done) { return done.op() == 3 && done.a() == 40; }));
  CHECK_THROWS_WITH(kit.send_json<Do>(clerk, R"({"amuont": 1})"), doctest::Contains("invalid lockstep.testing.Do: "));
  CHECK_THROWS_WITH(kit.send_json<Do>(ref<Bank>(1), "{}"), doctest::Contains("needs the actor type in the TestKit"));
  CHECK(kit.expect_none());
}

TEST_CASE_FIXTURE(Office, "use_session() selects the session of the following requests") {
  const std::uint64_t first = kit.open_session();
  const std::uint64_t second = kit.open_session();
  REQUIRE(first != second);
  for (const std::uint64_t session : {first, std::uint64_t{0}, second, first}) {
    kit.use_session(session);
    tell(Clerk::tell_session);
    CHECK(kit.expect<Done>([&](const Done& done) { CHECK(done.a() == session); }));
  }
}

TEST_CASE_FIXTURE(Office, "a refusal in answered() traps and leaves the call stuck") {
  CHECK(kit.expect_no_stuck_calls());
  tell(Clerk::call_and_refuse);
  CHECK(kit.traps().at(0).what.contains("answered() and failed() cannot refuse()"));
  CHECK_THROWS_WITH(kit.expect_no_reply(), doctest::Contains("but got a stuck call with trap misuse"));
  CHECK_THROWS_WITH(kit.expect_no_stuck_calls(), doctest::Contains("expected no stuck calls, but got 1"));
  kit.abandon_stuck_calls();
  CHECK(kit.expect_no_stuck_calls());
}

TEST_CASE_FIXTURE(Office, "expect_no_traps() with a kind ignores the other kinds") {
  tell(Clerk::send_alarm);
  CHECK_THROWS_WITH(kit.expect_no_reply(), doctest::Contains("but got an incomplete request with trap exception"));
  CHECK(kit.expect_no_traps(TrapKind::misuse));
  CHECK_THROWS_WITH(kit.expect_no_traps(TrapKind::exception),
                    doctest::Contains("expected no exception trap, but got one; seq 2 clerk/2"));
}

TEST_CASE_FIXTURE(Office, "with on_failure(), a failed expectation calls the handler and returns false") {
  std::vector<std::string> failures;
  kit.on_failure([&](const std::string& text) { failures.push_back(text); });
  CHECK_FALSE(kit.expect<Done>());
  tell(Clerk::add);
  CHECK_FALSE(kit.expect_none());
  CHECK_FALSE(kit.expect_trap(TrapKind::exception));
  tell(Clerk::tell_session);
  CHECK_FALSE(kit.expect<Done>([](const Done&) { return false; }));
  tell(Clerk::call_and_refuse);
  CHECK_FALSE(kit.expect_no_traps());
  CHECK_FALSE(kit.expect_no_traps(TrapKind::misuse));
  CHECK_FALSE(kit.expect_no_stuck_calls());
  kit.on_failure({});
  REQUIRE(failures.size() == 7);
  CHECK(failures[2] == "lockstep test kit: expected trap exception, but got no reply");
  CHECK(failures[3] == "lockstep test kit: the check of the reply lockstep.testing.Done returned false");
}

TEST_CASE("handler_effect_bytes limits a handler's replies, messages and string keys together") {
  constexpr std::uint32_t limit_bytes = 1024;
  Office office({.limits = {.message_bytes = 512, .handler_effect_bytes = limit_bytes}});
  MessageBuilder builder(512);
  const std::size_t send_bytes = effect_bytes(builder.encode<Do>(0U, 0U, 0U, "").size());
  // Leaves room for the message and a short key, but not for the longest key.
  const std::size_t replies = (limit_bytes - send_bytes - 16) / effect_bytes(sizeof(Count));
  office.tell(Clerk::send_to_inbox, replies, "a");
  CHECK(office.kit.expect<Count>());
  office.tell(Clerk::send_to_inbox, replies, std::string(max_key_bytes, 'a'));
  office.tell(Clerk::send_to_inbox, replies + 2, "a");
  REQUIRE(office.kit.traps().size() == 2);
  for (const TrapReport& trap : office.kit.traps()) {
    CHECK(office.kit.expect_trap(TrapKind::effect_bytes));
    CHECK(trap.what == "handler_effect_bytes");
    CHECK(trap.limit == limit_bytes);
  }
  CHECK(office.kit.state(ref<Inbox>("a"))["messages"].as<int>() == 1);
}

TEST_CASE("replay detects a nondeterministic actor") {
  for (const std::uint32_t op : {0U, 1U, 2U}) {
    CAPTURE(op);
    std::vector<std::string> failures;
    {
      TestKit<Nondeterministic> kit;
      kit.on_failure([&](const std::string& text) { failures.push_back(text); });
      kit.send<Do>(ref<Nondeterministic>(1), 0U, 0U, 0U, "");
      kit.send<Do>(ref<Nondeterministic>(1), op, 0U, 0U, "");
    }
    if (op == 0) {
      CHECK(failures.empty());
      continue;
    }
    REQUIRE(failures.size() == 1);
    CHECK(failures[0].find("first in batch 3, in state, seq 3 lockstep.testing.Do to key 1") != std::string::npos);
  }
}

/// Starts with entries in its containers, and stores the text of each request in them.
struct Catalog {
  static constexpr auto name = "catalog";
  using Accepts = lockstep::Accepts<Do>;
  struct Item {
    String name;
    FixedString<8> code;
  };

  Map<std::uint32_t, String> reasons{{500, "a text that needs a block"}, {404, "b"}};
  HashMap<String, int> counts{{"pen", 1}};
  Set<FixedString<8>> codes{"pen"};
  Vector<int> sizes{1, 2};
  Ring<String> log{"first"};
  Table<&Item::name, Index<"code", &Item::code>> items{{.name = "pen", .code = "pen"}};
  String title;

  void on(const Do& m, Context& cx) {
    if (m.op() == 1) return cx.refuse<Count>(++counts[m.text()]);
    if (m.op() == 2) throw std::runtime_error("injected failure");

    title = m.text();
    codes.insert(m.text());
    items.insert({.name = m.text(), .code = m.text()});
    const bool is_stored =
        title == m.text() && items.contains(m.text()) && items.by<"code">().get_if(m.text()) != nullptr;
    if (is_stored && m.op() == 0) cx.reply<Count>(++counts[m.text()]);
  }
};

TEST_CASE("containers take default values in braces, and a message's string as a value or a key") {
  TestKit<Catalog> kit;
  kit.send<Do>(ref<Catalog>(1), {.text = "pen"});
  kit.expect<Count>([](const Count& count) { CHECK(count.value() == 2); });
  kit.send<Do>(ref<Catalog>(1), {});  // An absent string is an empty text.
  kit.expect<Count>([](const Count& count) { CHECK(count.value() == 1); });

  kit.read(ref<Catalog>(1), [](const Catalog& catalog) {
    CHECK(catalog.reasons.at(500).view() == "a text that needs a block");
    CHECK((catalog.codes.size() == 2 && catalog.sizes.size() == 2 && catalog.log.size() == 1));
    CHECK(catalog.items.at("pen").code.view() == "pen");
  });
}

TEST_CASE("next() returns a result of any kind") {
  using Kind = TestResult::Kind;
  TestKit<Catalog> kit;
  for (const std::uint32_t op : {0U, 1U, 2U, 3U}) kit.send<Do>(ref<Catalog>(1), {.op = op, .text = "pen"});
  kit.act_as(first_user);
  kit.send<Do>(ref<Catalog>(1), {});

  const TestResult reply = kit.next();
  const TestResult refusal = kit.next();
  CHECK((reply.kind == Kind::reply && reply.as<Count>()->value() == 2 && reply.as<Done>() == nullptr));
  CHECK((refusal.is_refusal() && refusal.as<Count>()->value() == 3));
  CHECK(kit.next().trap == TrapKind::exception);
  CHECK(kit.next().kind == Kind::no_reply);
  CHECK(kit.next().kind == Kind::forbidden);
  CHECK_THROWS_AS(static_cast<void>(kit.next()), TestFailure);
}

}  // namespace lockstep::test_kit_test
