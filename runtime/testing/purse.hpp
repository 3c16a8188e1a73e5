// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Purse is a test actor that pays other purses with Context::call(). Each payment selects a fault to inject.

#include <chrono>
#include <stdexcept>
#include <string>

#include "lockstep/actor.hpp"
#include "test_messages_generated.h"

namespace lockstep::testing {

enum class PayFault : std::uint32_t {
  none,
  throws,
  fills_arena,
  many_effects,
  large_reply,
  undeclared_call,
  misuse,
  no_answer,
  two_answers,
  wrong_answer,
  large_answer,
  answered_throws,  ///< answered() throws until Purse::healthy_at_ns.
  failed_throws,    ///< The callee throws, and failed() throws until Purse::healthy_at_ns.
  count,
};

/// The actor reuses generic test message types. A client requests a payment with Do{fault, payee, amount}, which the
/// purse forwards to the payee as a Pass. The client gets Done{payee's TrapKind, payee, balance}. The query Look
/// returns Done{finished payments, money in transit, balance}.
struct Purse {
  static constexpr auto name = "purse";
  static constexpr std::uint64_t arena_bytes = 16384;
  using Accepts = lockstep::Accepts<Deposit, Do, Look, Alarm, Bump>;
  using Receives = lockstep::Receives<Pass>;
  using Calls = lockstep::Calls<Call<Pass, Do, 96>>;
  using Creates = lockstep::Creates<Deposit>;
  using Keys = lockstep::Keys<1, 20>;

  std::uint64_t balance = 0;
  std::uint64_t in_transit = 0;
  std::uint64_t outcomes = 0;
  std::int64_t healthy_at_ns = 0;

  /// Adds money. The `account` field is reused as the number of seconds for which answered() and failed() may throw.
  void on(const Deposit& m, Context& cx) {
    balance += static_cast<std::uint64_t>(m.amount());
    healthy_at_ns = (cx.now() + std::chrono::seconds(m.account())).time_since_epoch().count();
    cx.answer<Count>(m.amount());
  }
  void on(const Do& m, Context& cx) {
    if (balance < m.b()) return;
    balance -= m.b();
    in_transit += m.b();
    cx.call<Pass>(ref<Purse>(m.a()), m.op(), m.a(), m.b());
  }
  void on(const Pass& m, Context& cx) {
    const PayFault fault{m.hops()};
    balance += m.b();
    if (fault == PayFault::no_answer) return;
    if (fault == PayFault::wrong_answer) return cx.answer<Count>(0);
    cx.answer<Do>(0U, 0U, m.b(), std::string(fault == PayFault::large_answer ? 100 : 1, 'x'));
    if (fault == PayFault::two_answers) cx.answer<Do>(0U, 0U, m.b(), "");
    if (fault == PayFault::throws || fault == PayFault::failed_throws) throw std::runtime_error("injected failure");
    if (fault == PayFault::large_reply) cx.reply<Do>(0U, 0U, 0U, std::string(2U << 20U, 'x'));
    if (fault == PayFault::undeclared_call) cx.call<Alarm>(ref<Purse>(1), 0U);
    if (fault == PayFault::misuse) cx.every<Alarm>(Duration::zero(), 0U);
    while (fault == PayFault::fills_arena) static_cast<void>(Arena::current().allocate(1024));
    while (fault == PayFault::many_effects) cx.reply<Count>(0);
  }
  void answered(const Pass& m, const Do& answer, Context& cx) {
    in_transit -= answer.b();
    finish(m, TrapKind::none, cx);
  }
  void failed(const Pass& m, TrapKind trap, Context& cx) {
    in_transit -= m.b();
    balance += m.b();
    finish(m, trap, cx);
  }
  /// Stops the purse if it is empty.
  void on(const Bump&, Context& cx) const {
    if (balance == 0) cx.stop();
  }
  void on(const Alarm&, Context& cx) {
    cx.retry_skipped_calls();
    cx.log("audit {} {}", balance, in_transit);
  }
  void on(const Look&, Query& q) const { q.reply<Done>(static_cast<std::uint32_t>(outcomes), in_transit, balance); }

  void finish(const Pass& m, TrapKind trap, Context& cx) {
    ++outcomes;
    cx.reply<Done>(static_cast<std::uint32_t>(trap), cx.sender().key, balance);
    const PayFault fault{m.hops()};
    if (fault != PayFault::answered_throws && fault != PayFault::failed_throws) return;
    if (cx.now().time_since_epoch().count() < healthy_at_ns) throw std::runtime_error("injected failure");
  }
};

}  // namespace lockstep::testing
