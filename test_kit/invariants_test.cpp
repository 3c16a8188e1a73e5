// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include "lockstep/actor.hpp"
#include "lockstep/test_kit.hpp"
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

}  // namespace lockstep::invariants_test
