// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <stdexcept>

#include "lockstep/test_kit.hpp"
#include "test_messages_generated.h"

namespace lockstep::principal_test {

using namespace testing;
using namespace std::chrono_literals;

/// Forwards a Pass message to the actor with the next key until the hop count reaches 0. The last actor makes a call
/// and sets a timer.
struct Witness {
  static constexpr auto name = "witness";
  using Accepts = lockstep::Accepts<ForUsers<Pass>, Look>;
  using Receives = lockstep::Receives<Deposit, Alarm>;
  using Sends = lockstep::Sends<Pass>;
  using Calls = lockstep::Calls<Call<Deposit, Count, 64>>;

  Principal in_outcome = 99;
  Principal in_timer = 99;

  void on(const Pass& m, Context& cx) const {
    const auto next = ref<Witness>(cx.self().key + 1);
    if (m.hops() != 0) return cx.send<Pass>(next, m.hops() - 1, 0U, 0U);
    cx.call<Deposit>(next, 0U, 0);
    cx.after<Alarm>(1s, 0U);
  }
  void on(const Deposit&, Context& cx) const {
    cx.reply<Count>(static_cast<std::int64_t>(cx.principal()));
    cx.answer<Count>(0);
  }
  void answered(const Deposit&, const Count&, Context& cx) {
    if (in_timer == 99) throw std::runtime_error("the outcome must be retried");
    in_outcome = cx.principal();
  }
  void failed(const Deposit&, TrapKind, Context&) {}
  void on(const Alarm&, Context& cx) { in_timer = cx.principal(); }
  void on(const Look&, Query& q) const {
    q.reply<Done>(static_cast<std::uint32_t>(q.principal()), in_outcome, in_timer);
  }
};

TEST_CASE("a principal follows deferred sends, calls and retried outcomes, but not timers") {
  TestKitOptions options;
  options.limits.max_rounds = 4;
  TestKit<Witness> kit(options);
  kit.act_as(UINT64_MAX);
  kit.send<Pass>(ref<Witness>(0), 20U, 0U, 0U);
  kit.expect<Count>();
  kit.act_as(8);
  kit.advance(1min);
  kit.query<Look>(ref<Witness>(20), 0U);
  kit.expect<Done>([](const Done& m) {
    CHECK(m.op() == 8);
    CHECK(m.a() == UINT64_MAX);
    CHECK(m.b() == anonymous);
  });
}

}  // namespace lockstep::principal_test
