// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <utility>

#include "lockstep/test_kit.hpp"
#include "runtime/testing/purse.hpp"

namespace lockstep::call_manager_test {

using namespace testing;
using namespace std::chrono_literals;

/// Purses 1 and 2, which hold 1000 each. Injected failures of their outcome handlers last for ten minutes.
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
    kit.expect_incomplete(TrapKind::exception);
  }
  kit.advance(599s);
  expect_state(1, 200, 0, 800);
  CHECK(kit.traps().size() == 1 + 2 * (1 + 13 + 8));  // 13 doubling delays take 82 s, then 8 take a minute each.
  kit.advance(61s);
  expect_state(1, 600, 2);
  kit.advance(1h);
  expect_state(1, 600, 2);
  expect_state(2, 1400, 0);
}

TEST_CASE_FIXTURE(TwoPurses, "a caller without room for another call traps, and its open calls complete") {
  constexpr std::uint64_t payments = 200;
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

}  // namespace lockstep::call_manager_test
