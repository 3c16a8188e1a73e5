// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <malloc.h>

#include <algorithm>
#include <cstdlib>
#include <stdexcept>
#include <string>
#include <string_view>
#include <vector>

#include "base/temporary_directory.hpp"
#include "base/testing/results.hpp"
#include "lockstep/actor.hpp"
#include "lockstep/generator.hpp"
#include "lockstep/test_kit.hpp"
#include "test_kit/explore/explorer.hpp"
#include "test_messages_generated.h"

namespace lockstep::invariants_test {

using namespace testing;
using namespace std::chrono_literals;

constexpr std::uint32_t transfer = 0, transfer_without_refund = 1, mint = 2, expire = 3;

struct Purse {
  static constexpr auto name = "purse";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Deposit, Accrue>;
  using Calls = lockstep::Calls<Call<Deposit, Balance>>;

  std::int64_t coins = 10;
  std::uint64_t open_calls = 0;

  void on(const Do& m, Context& cx) {
    if (m.op() == mint) return void(++coins);
    if (m.op() == expire) return void(cx.after<Accrue>(1h, 0U));
    coins -= static_cast<std::int64_t>(m.b());
    ++open_calls;
    cx.call<Deposit>(ref<Purse>(m.a()), m.op(), static_cast<std::int64_t>(m.b()));
  }
  void on(const Accrue&, Context&) { coins = 0; }
  void on(const Deposit& m, Context& cx) { cx.answer<Balance>(m.account(), coins += m.amount()); }
  void answered(const Deposit&, const Balance&, Context&) { --open_calls; }
  void failed(const Deposit& m, TrapKind, Context&) {
    if (m.account() == transfer) coins += m.amount();
    --open_calls;
  }

  void invariants(Invariants& check) const { check("no debt", coins >= 0, "purse {} has {}", check.self().key, coins); }
  void idle_invariants(Invariants& check) const { check("no open call", open_calls == 0); }
  static void idle_invariants(GlobalInvariants& check) {
    std::int64_t surplus = 0;
    check.for_each<Purse>([&](const Purse& purse) { surplus += purse.coins - 10; });
    check("coins are conserved", surplus == 0, "the surplus is {}", surplus);
  }
};

struct Purses {
  TestKit<Purse> kit;
  const Ref<Purse> first = ref<Purse>(1);

  std::string failure_of(const auto& action) {
    try {
      action();
    } catch (const TestFailure& failure) {
      return failure.what();
    }
    return "";
  }
};

TEST_CASE_FIXTURE(Purses, "an idle invariant is not checked while a message is in flight") {
  CHECK(failure_of([&] { kit.send<Do>(first, transfer, 2U, 4U, ""); }) == "");
  CHECK(failure_of([&] { kit.send<Do>(first, mint, 0U, 0U, ""); }).contains("the surplus is 1"));
}

TEST_CASE_FIXTURE(Purses, "an invariant is checked after each handler, even if a later one restores it") {
  const std::string failure = failure_of([&] { kit.send<Do>(first, transfer, 1U, 11U, ""); });
  CHECK(failure.contains("invariant \"no debt\""));
  CHECK(failure.contains("purse 1 has -1"));
}

TEST_CASE_FIXTURE(Purses, "fail_next_call() runs failed() in place of the callee, once") {
  kit.fail_next_call<Deposit>();
  CHECK(failure_of([&] { kit.send<Do>(first, transfer, 2U, 4U, ""); }) == "");
  CHECK(failure_of([&] { kit.send<Do>(first, transfer_without_refund, 2U, 3U, ""); }) == "");
  kit.fail_next_call<Deposit>();
  CHECK(failure_of([&] { kit.send<Do>(first, transfer_without_refund, 2U, 2U, ""); }).contains("the surplus is -2"));
}

TEST_CASE_FIXTURE(Purses, "skip_time() leaves a due timer for the next batch") {
  kit.send<Do>(first, expire, 0U, 0U, "");
  CHECK(failure_of([&] { kit.skip_time(2h); }) == "");
  CHECK(failure_of([&] { kit.advance(0s); }).contains("the surplus is -10"));
}

struct Nested {
  static constexpr auto name = "nested";
  using Accepts = lockstep::Accepts<Do>;

  void on(const Do&, Context&) {}
  static void idle_invariants(GlobalInvariants& check) {
    check.for_each<Nested>([&](const Nested&) { check.for_each<Nested>([](const Nested&) {}); });
  }
};

TEST_CASE("an invariant that nests for_each() fails the test") {
  TestKit<Nested> kit;
  CHECK_THROWS_WITH(kit.send<Do>(ref<Nested>(1), 0U, 0U, 0U, ""), doctest::Contains("for_each() cannot be nested"));
}

/// Breaks its invariant when it gets an M for which `breaks` is true.
template <class M, bool (*breaks)(const M&, const Context&)>
struct Fragile {
  static constexpr auto name = "fragile";
  using Accepts = lockstep::Accepts<M>;

  String ticket{"blue-7391"};
  bool is_broken = false;

  void on(const M& m, Context& cx) { is_broken = breaks(m, cx); }
  void invariants(Invariants& check) const { check("intact", !is_broken); }
};

/// Explores `Actor`, and returns the last request of the shrunk scenario that breaks its invariant.
template <class Actor>
explore::Step breaking_request(void (*generate)(Generator&) = nullptr) {
  const auto scratch = must(TemporaryDirectory::create("lockstep-test"));
  const explore::Report report = must(explore::explore(
      application<Actor>(), {.max_runs = 2000, .directory = scratch.path() + "/failure", .generate = generate}));
  // explore() stops malloc from filling its blocks, which the other cases rely on.
  if (const char* const fill = std::getenv("MALLOC_PERTURB_")) ::mallopt(M_PERTURB, std::atoi(fill));
  REQUIRE(report.failure.has_value());
  REQUIRE(report.failure->title.contains("intact"));
  const std::vector<explore::Step>& steps = report.scenario.steps;
  return *std::ranges::find(steps.rbegin(), steps.rend(), explore::Action::Kind::request, &explore::Step::kind);
}

struct Gauge {
  static constexpr auto name = "gauge";
  using Accepts = lockstep::Accepts<Scalars>;

  void on(const Scalars&, Context&) {}
};

TEST_CASE("explore sends fractions, infinities and NaN in floating-point fields") {
  std::vector<explore::Job> jobs;
  for (std::uint64_t seed = 1; seed <= 20; ++seed)
    jobs.push_back({.seed = seed, .habit_seed = seed, .added_requests = 40, .start = explore::Job::Start::any_process});
  const auto results =
      must(explore::run_jobs({.application = application<Gauge>()}, jobs, [](const auto&) { return false; }));
  std::string sent;
  for (const explore::RunResult& result : results) {
    CHECK_FALSE((result.failure || result.error));
    for (const explore::Step& step : result.scenario.steps) sent += step.fields;
  }
  for (const std::string_view value : {".25", "inf", "nan"}) CHECK_MESSAGE(sent.contains(value), std::string(value));
}

constexpr Principal auditor = 987'654'321;

bool is_signed_by_auditor(const Do& m, const Context& cx) {
  return cx.principal() == auditor && m.text() != nullptr && m.text()->string_view() == "signed blue-7391";
}

TEST_CASE("a Generator reads a string of the state and chooses the principal") {
  using Actor = Fragile<Do, is_signed_by_auditor>;
  const explore::Step request = breaking_request<Actor>([](Generator& g) {
    g.act_as(auditor);
    g.send<Do>(ref<Actor>(1), 0U, 0U, 0U, "signed " + g.earlier_string("ticket").value_or("nothing"));
  });
  CHECK(request.principal == auditor);
  CHECK(request.fields.contains("signed blue-7391"));
}

/// Breaks its invariant when a user sends an M.
template <class M, class Accepted>
struct Watchful {
  static constexpr auto name = "watchful";
  using Accepts = Accepted;

  bool has_seen_user = false;

  void on(const M&, Context& cx) { has_seen_user |= is_user(cx.principal()); }
  void invariants(Invariants& check) const { check("intact", !has_seen_user); }
};

TEST_CASE("explore acts as an owner, but never as a user whom a node would reject") {
  const explore::Step request = breaking_request<Watchful<Alarm, Accepts<ForOwner<Alarm>>>>();
  CHECK(request.principal == request.target.key);

  std::vector<explore::Job> jobs;
  for (std::uint64_t seed = 1; seed <= 20; ++seed)
    jobs.push_back({.seed = seed, .habit_seed = seed, .added_requests = 40, .start = explore::Job::Start::any_process});
  const Application& for_services = application<Watchful<Alarm, Accepts<Alarm>>>();
  for (const auto& result :
       must(explore::run_jobs({.application = for_services}, jobs, [](const auto&) { return false; })))
    CHECK_FALSE((result.failure || result.error));
}

bool has_unlucky_number(const Order& m, const Context&) {
  return m.numbers() != nullptr && std::count(m.numbers()->begin(), m.numbers()->end(), 987'654U) != 0;
}

TEST_CASE("explore shrinks a vector to the element that breaks the invariant") {
  using Actor = Fragile<Order, has_unlucky_number>;
  const explore::Step request = breaking_request<Actor>([](Generator& g) {
    const std::vector<std::uint32_t> numbers{11, 12, 987'654, 13, 14, 15, 16};
    g.send<Order>(ref<Actor>(1), {.numbers = numbers});
  });
  CHECK_MESSAGE(request.fields.contains("[987654]"), request.fields);
}

TEST_CASE("the test of a scenario declares its session variable once") {
  using Kind = explore::Action::Kind;
  explore::Scenario scenario;
  for (const Kind kind : {Kind::open_session, Kind::end_session, Kind::open_session, Kind::end_batch})
    scenario.steps.push_back({{.kind = kind}});
  const std::string code = explore::test_code(scenario, {.kind = "stuck_call", .title = "a call is stuck"},
                                              application<Purse>(), "repeat", "");
  CHECK_MESSAGE(code.ends_with("  [[maybe_unused]] auto session = kit.open_session();\n"
                               "  kit.end_session(session);\n"
                               "  session = kit.open_session();\n"
                               "  kit.together([] {});\n"
                               "  kit.expect_no_stuck_calls();\n"
                               "}\n"),
                code);
}

/// A request selects the way in which the invariants fail, or sets a timer.
struct Sleeper {
  static constexpr auto name = "sleeper";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Accrue>;
  static constexpr std::uint32_t arm = 0, throw_error = 1, throw_number = 2, ask_for_all_timers = 3;

  std::uint32_t op = arm;
  Time due = Time::max();

  void on(const Do& m, Context& cx) {
    op = m.op();
    if (op != arm) return;
    due = cx.now() + 1h;
    cx.after<Accrue>(1h, 7U);
  }
  void on(const Accrue&, Context&) { due = Time::max(); }

  static void invariants(GlobalInvariants& check) {
    const Time now = check.now();
    std::uint32_t fault = arm;
    check.for_each<Sleeper>([&](const Sleeper& sleeper) {
      fault = sleeper.op;
      check("no timer is overdue", now < sleeper.due);
      const auto timers = check.pending_timers();
      const bool is_set = timers.size() == 1 && timers[0].deadline == sleeper.due && timers[0].as<Accrue>() != nullptr;
      check("the timer is pending", sleeper.due == Time::max() ? timers.empty() : is_set);
    });
    if (fault == throw_error) throw std::runtime_error("out of range");
    if (fault == throw_number) throw 7;
    if (fault == ask_for_all_timers) static_cast<void>(check.pending_timers());
  }
};

TEST_CASE("an invariant across all actors sees their pending timers, and none of them is overdue") {
  TestKit<Sleeper> kit;
  CHECK_NOTHROW(kit.send<Do>(ref<Sleeper>(1), Sleeper::arm, 0U, 0U, ""));
  CHECK_NOTHROW(kit.skip_time(2h));
  CHECK_NOTHROW(kit.advance(0s));
}

/// Each request opens a hold for a second. Operation 1 forgets its timer, and operation 2 misdates its end.
struct Holder {
  static constexpr auto name = "holder";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Accrue>;

  Vector<Time> deadlines;
  Time last_ended;
  Duration error = {};

  void on(const Do& m, Context& cx) {
    deadlines.push_back(cx.now() + 1s);
    if (m.op() != 1) cx.after<Accrue>(1s, 0U);
    if (m.op() == 2) error = 1h;
  }
  void on(const Accrue&, Context& cx) {
    deadlines.pop_back();
    last_ended = cx.now() + std::exchange(error, {});
  }

  void invariants(Invariants& check) const {
    check("nothing has ended in the future", last_ended <= check.now());
    for (const Time deadline : deadlines) check("no hold is overdue", deadline > check.now());

    const auto is_current = [&](Time deadline) { return last_ended <= check.now() && check.now() < deadline; };
    check("all holds are current", std::ranges::all_of(deadlines, is_current));
    if (last_ended > check.now()) check("the times are in order", false);
    if (!deadlines.empty() && deadlines[0] <= check.now()) check("the times are in order", false);
  }
};

TEST_CASE("between two timers that are due together, the clock is neither behind a handler nor past a deadline") {
  const auto failure_of = [](std::uint32_t op) -> std::string {
    try {
      TestKit<Holder> kit;
      kit.together([&] {
        for (const std::uint32_t each : {0U, op}) kit.send<Do>(ref<Holder>(1), each, 0U, 0U, "");
      });
      kit.advance(1min);
      return "";
    } catch (const TestFailure& error) {
      return error.what();
    }
  };
  CHECK(failure_of(0) == "");
  CHECK(failure_of(1).contains("no hold is overdue"));
  CHECK(failure_of(2).contains("nothing has ended in the future"));
}

/// Needs 1 MiB to end its hold.
struct Archiver {
  static constexpr auto name = "archiver";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Accrue>;

  Time deadline = Time::max();
  Vector<std::uint8_t> archive;
  bool has_bug = false;

  void on(const Do& m, Context& cx) {
    deadline = cx.now() + 1s;
    has_bug = m.op() != 0;
    cx.after<Accrue>(1s, 0U);
  }
  void on(const Accrue&, Context&) {
    if (has_bug) throw std::logic_error("a bug");
    archive.resize(1U << 20U);
    deadline = Time::max();
  }

  void invariants(Invariants& check) const {
    check("the hold is not overdue", deadline > check.now(), "it had {} and ended at {}", 90s, deadline);
  }
};

TEST_CASE("a deadline may pass while its timer waits for memory, but not because the timer has a bug") {
  const auto failures_of = [](std::uint32_t op) {
    std::string failures;
    {
      TestKit<Archiver> kit({.limits = {.shard_memory_bytes = 64U << 10U}});
      kit.on_failure([&](const std::string& text) { failures += text; });
      kit.send<Do>(ref<Archiver>(1), op, 0U, 0U, "");
      kit.advance(3s);
      CHECK(!kit.traps().empty());
    }
    return failures;
  };
  CHECK(!failures_of(0).contains("overdue"));
  CHECK(failures_of(1).contains("does not hold: it had PT1M30S and ended at 2026-01-01T00:00:01"));
}

TEST_CASE("an invariant that throws or misuses its argument is reported as broken") {
  const std::pair<std::uint32_t, const char*> cases[] = {
      {Sleeper::throw_error, "out of range"},
      {Sleeper::throw_number, "exception"},
      {Sleeper::ask_for_all_timers, "pending_timers() needs an actor"},
  };
  for (const auto& [op, reason] : cases) {
    TestKit<Sleeper> kit;
    std::string failure;
    try {
      kit.send<Do>(ref<Sleeper>(1), op, 0U, 0U, "");
    } catch (const TestFailure& error) {
      failure = error.what();
    }
    CAPTURE(failure);
    CHECK(failure.contains("the invariants of sleeper can be evaluated"));
    CHECK(failure.contains(reason));
  }
}

}  // namespace lockstep::invariants_test
