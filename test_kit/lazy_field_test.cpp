// SPDX-License-Identifier: Apache-2.0
// Tests effects that a lazy field causes while its message is encoded.
#include <doctest/doctest.h>

#include <chrono>
#include <optional>
#include <ranges>
#include <span>
#include <string_view>
#include <utility>

#include "lockstep/test_kit.hpp"
#include "test_messages_generated.h"

namespace lockstep::lazy_field_test {

using namespace testing;
using namespace std::chrono_literals;

enum class Effect : std::uint32_t { reply, answer, send, call, publish, at, after, every, count };
constexpr std::uint32_t effect_count = std::to_underlying(Effect::count);

/// The ways in which a message is encoded.
enum class Shape : std::uint32_t { scalars, fixed_struct, string, count };

/// Do{outer effect, inner effect, inner shape} causes the inner effect in a lazy field of the outer one. A nonempty
/// text makes the field catch the trap.
struct Nester {
  static constexpr auto name = "nester";
  using Accepts = lockstep::Accepts<Do, Look>;
  using Receives = lockstep::Receives<Order, Accrue, Bump>;
  using Sends = lockstep::Sends<Order, Accrue, Bump, Do>;
  using Calls = lockstep::Calls<Call<Order, Count>, Call<Accrue, Count>, Call<Bump, Count>, Call<Do, Count>>;

  Stream<4096, Order, Accrue, Bump, Do> feed;

  template <class M>
  void cause(Effect effect, Context& cx, const auto&... fields) {
    switch (effect) {
      case Effect::reply:
        return cx.reply<M>(fields...);
      case Effect::answer:
        return cx.answer<M>(fields...);
      case Effect::send:
        return cx.send<M>(ref<Nester>(2), fields...);
      case Effect::call:
        return cx.call<M>(ref<Nester>(2), fields...);
      case Effect::publish:
        cx.publish<M>(feed, fields...);
        return;
      case Effect::at:
        cx.at<M>(cx.now() + 1h, fields...);
        return;
      case Effect::after:
        cx.after<M>(1h, fields...);
        return;
      case Effect::every:
        cx.every<M>(1h, fields...);
        return;
      case Effect::count:
        return;
    }
  }
  void cause_inner(Effect effect, Shape shape, Context& cx) {
    if (shape == Shape::scalars) cause<Accrue>(effect, cx, 1U);
    if (shape == Shape::fixed_struct) cause<Bump>(effect, cx, 1);
    if (shape == Shape::string) cause<Do>(effect, cx, 0U, 0U, 0U, "text");
  }
  /// Calls encode(fields...) with the fields of an Order. Encoding its second leg calls nested().
  static void with_lazy_order(const auto& nested, const auto& encode) {
    const auto leg = [&](std::uint64_t account) {
      if (account == 2) nested();
      return table<Leg>(account, 0);
    };
    encode(0U, 0, "", std::views::iota(1U, 4U) | std::views::transform(leg), std::span<const Level>(),
           std::span<const std::uint32_t>(), Side::Buy, std::nullopt, std::nullopt, std::span<const std::string_view>(),
           false, 0.0, std::uint8_t{0});
  }

  void on(const Do& m, Context& cx) {
    const auto nested = [&] {
      try {
        cause_inner(static_cast<Effect>(m.a()), static_cast<Shape>(m.b()), cx);
      } catch (...) {
        if (m.text()->size() == 0) throw;
      }
    };
    with_lazy_order(nested, [&](const auto&... fields) { cause<Order>(Effect{m.op()}, cx, fields...); });
  }
  void on(const Look&, Query& query) const {
    with_lazy_order([&] { query.reply<Accrue>(1U); }, [&](const auto&... fields) { query.reply<Order>(fields...); });
  }
  void on(const Order&, Context&) {}
  void on(const Accrue&, Context&) {}
  void on(const Bump&, Context&) {}
  void answered(const auto&, const Count&, Context&) {}
  void failed(const auto&, TrapKind, Context&) {}
};

void expect_intact_reply(TestKit<Nester>& kit) {
  kit.send<Do>(ref<Nester>(1), std::to_underlying(Effect::reply), effect_count, 0U, "");
  kit.expect<Order>([](const Order& m) {
    REQUIRE(m.legs()->size() == 3);
    for (std::uint32_t i = 0; i < 3; ++i) CHECK(m.legs()->Get(i)->account() == i + 1);
  });
}

TEST_CASE("an effect inside a lazy field traps with misuse, both before and after the first use of its message type") {
  TestKit<Nester> kit;
  expect_intact_reply(kit);
  for (int pass = 0; pass < 2; ++pass) {
    const Digest before = kit.hash();
    for (std::uint32_t outer = 0; outer < effect_count; ++outer) {
      for (std::uint32_t inner = 0; inner < effect_count; ++inner) {
        for (std::uint32_t shape = 0; shape < std::to_underlying(Shape::count); ++shape) {
          CAPTURE(outer);
          CAPTURE(inner);
          CAPTURE(shape);
          for (const char* const catches : {"", "yes"}) {
            kit.send<Do>(ref<Nester>(1), outer, inner, shape, catches);
            kit.expect_trap(TrapKind::misuse);
          }
        }
      }
    }
    kit.query<Look>(ref<Nester>(1), 0U);
    kit.expect_trap(TrapKind::misuse);
    CHECK(kit.hash() == before);
    expect_intact_reply(kit);
    // The layout of a message type is computed once per process, on its first use.
    static_cast<void>(MessageBuilder(256).encode<Accrue>(1U));
  }
}

}  // namespace lockstep::lazy_field_test
