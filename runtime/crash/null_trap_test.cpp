// SPDX-License-Identifier: Apache-2.0
// Built with the SDK's compiler options, once without and once with optimisation. The results must be the same.
#include <doctest/doctest.h>

#include <cassert>
#include <chrono>
#include <cstdlib>
#include <cstring>
#include <exception>
#include <utility>

#include "lockstep/actor.hpp"
#include "lockstep/test_kit.hpp"
#include "test_messages_generated.h"

namespace lockstep::null_trap_test {

using namespace testing;
using namespace std::chrono_literals;

enum class Slip : std::uint32_t {
  read,
  unused_read,
  branch,
  late_check,
  far_member,
  in_library,
  function,
  division,
  unused_remainder,
  negative_to_unsigned,
  unused_nan_to_int,
  abort,
  terminate,
  exit,
  quick_exit,
  assertion,
  none
};
enum class Place : std::uint64_t { request, timer, callee, answered };

struct Large {
  char bytes[1 << 20];
  std::uint64_t last;
};

/// Reads the field `text`, which the tests leave out.
std::uint64_t slip(const Do& m) {
  const flatbuffers::String* const text = m.text();
  switch (Slip{m.op()}) {
    case Slip::read:
      return text->string_view().size();
    case Slip::unused_read:
      static_cast<void>(text->size());
      return 0;
    case Slip::branch: {
      const std::uint64_t size = text->size();
      return m.b() == 77 ? size : 0;
    }
    case Slip::late_check: {
      const std::uint64_t size = text->size();
      return m.text() != nullptr ? size : 0;
    }
    case Slip::far_member:
      return reinterpret_cast<const Large*>(text)->last;
    case Slip::in_library:
      return std::strlen(reinterpret_cast<const char*>(text));
    case Slip::function:
      return reinterpret_cast<std::uint64_t (*)()>(reinterpret_cast<std::uintptr_t>(text))();
    case Slip::division:
      return 100 / m.b();
    case Slip::unused_remainder: {
      [[maybe_unused]] const std::uint64_t remainder = 100 % m.b();
      return 0;
    }
    case Slip::negative_to_unsigned:
      return static_cast<std::uint64_t>(-1 - static_cast<double>(m.b()));
    case Slip::unused_nan_to_int: {
      [[maybe_unused]] const auto number = static_cast<int>(0 / static_cast<float>(m.b()));
      return 0;
    }
    case Slip::abort:
      std::abort();
    case Slip::terminate:
      std::terminate();
    case Slip::exit:
      std::exit(1);
    case Slip::quick_exit:
      std::quick_exit(1);
    case Slip::assertion:
      assert(text != nullptr);
      return 0;
    case Slip::none:
      break;
  }
  return 0;
}

struct Careless {
  static constexpr auto name = "careless";
  using Accepts = lockstep::Accepts<Do>;
  using Calls = lockstep::Calls<Call<Do, Count>>;

  std::uint64_t count = 0;
  Map<std::uint64_t, std::uint64_t> seen;

  void on(const Do& m, Context& cx) {
    const Place place{m.a()};
    const bool is_first = m.b() == 0;
    ++count;
    seen[count] = count;
    cx.reply<Done>(0U, count, seen.size());
    if (place == Place::request || (!is_first && place != Place::answered)) count += slip(m);
    if (!is_first) return cx.answer<Count>(0);
    if (place == Place::timer) cx.after<Do>(1s, m.op(), m.a(), 1U, absent);
    if (place >= Place::callee) cx.call<Do>(ref<Careless>(2), m.op(), m.a(), 1U, absent);
  }
  void answered(const Do& m, const Count&, Context&) { count += 1 + slip(m); }
  void failed(const Do&, TrapKind, Context&) {}
};

struct Viewer {
  static constexpr auto name = "viewer";
  static constexpr bool queries_initial_state = true;
  using Accepts = lockstep::Accepts<Do>;

  std::uint64_t unused = 0;

  void on(const Do& m, Query& q) const { q.reply<Done>(0U, slip(m), 0U); }
};

TrapKind trap_of(Slip slip) {
  if (slip == Slip::division || slip == Slip::unused_remainder) return TrapKind::division_by_zero;
  if (slip == Slip::negative_to_unsigned || slip == Slip::unused_nan_to_int) return TrapKind::float_conversion;
  if (slip >= Slip::abort && slip <= Slip::quick_exit) return TrapKind::aborted;
  return slip == Slip::assertion ? TrapKind::assertion : TrapKind::null_pointer;
}

TEST_CASE("a null dereference, arithmetic fault, abort or failed assertion rolls back only its own handler") {
  TestKit<Careless, Viewer> kit;
  const auto send = [&](Slip slip) { kit.send<Do>(ref<Careless>(1), std::to_underlying(slip), 0U, 0U, absent); };
  for (std::uint32_t i = 0; Slip{i} != Slip::none; ++i) {
    CAPTURE(i);
    kit.together([&] {
      send(Slip{i});
      send(Slip::none);
    });
    kit.expect_trap(trap_of(Slip{i}));
    kit.expect<Done>([&](const Done& m) { CHECK((m.a() == i + 1 && m.b() == i + 1)); });
    kit.query<Do>(ref<Viewer>(1), i, 0U, 0U, absent);
    kit.expect_trap(trap_of(Slip{i}));
  }
  CHECK(kit.traps().front().what == "the message has no text");
  CHECK(kit.traps().back().what.starts_with("null_trap_test.cpp:"));
}

struct Unbuildable {
  static constexpr auto name = "unbuildable";
  using Accepts = lockstep::Accepts<Look>;

  static constexpr bool queries_initial_state = true;
  static inline bool is_armed = false;
  static std::uint64_t first_count() {
    assert(!is_armed);
    return 1;
  }
  std::uint64_t count = first_count();

  void on(const Look&, Query&) const {}
};

TEST_CASE("a query traps if the constructor of its actor fails an assertion") {
  TestKit<Unbuildable> kit;
  Unbuildable::is_armed = true;
  kit.query<Look>(ref<Unbuildable>(1), 0U);
  Unbuildable::is_armed = false;
  kit.expect_trap(trap_of(Slip::assertion));
}

/// Logs text that points to null. Only a member with an actor log formats it, so that must not trap.
struct Logger {
  static constexpr auto name = "logger";
  using Accepts = lockstep::Accepts<Do>;

  std::uint64_t unused = 0;

  void on(const Do& m, Context& cx) const {
    cx.log("{}", std::string_view(reinterpret_cast<const char*>(m.text()), 3));
    if (m.op() != 0) static_cast<void>(m.text()->size());
  }
};

TEST_CASE("a null dereference while a log line is formatted does not affect the handler") {
  TestKit<Logger> kit;
  kit.send<Do>(ref<Logger>(1), 0U, 0U, 0U, absent);
  kit.expect_no_reply();
  kit.send<Do>(ref<Logger>(1), 1U, 0U, 0U, absent);
  kit.expect_trap(TrapKind::null_pointer);
}

TEST_CASE("timers, callees and answered() trap in the same way") {
  for (const Slip slip : {Slip::unused_read, Slip::assertion, Slip::abort}) {
    for (const Place place : {Place::timer, Place::callee, Place::answered}) {
      TestKit<Careless> kit;
      kit.send<Do>(ref<Careless>(1), std::to_underlying(slip), std::to_underlying(place), 0U, absent);
      kit.expect<Done>();
      kit.advance(2s);
      REQUIRE_FALSE(kit.traps().empty());
      CHECK(kit.traps().front().kind == trap_of(slip));
      kit.send<Do>(ref<Careless>(1), std::to_underlying(Slip::none), 0U, 0U, absent);
      kit.expect<Done>([](const Done& m) { CHECK((m.a() == 2 && m.b() == 2)); });
    }
  }
}

struct Trusting {
  static constexpr auto name = "trusting";
  using Accepts = lockstep::Accepts<Look, Bump>;

  std::int64_t value = 0;

  void on(const Bump&, Context& cx) { cx.refuse<Count>(0); }
  void on(const Look&, Transaction& tx) { value = tx.invoke<Bump, Count>(ref<Trusting>(2), 1)->value(); }
};

TEST_CASE("a refusal does not hide the use of its missing answer") {
  TestKit<Trusting> kit;
  kit.send<Look>(ref<Trusting>(1), 0U);
  kit.expect_trap(TrapKind::null_pointer);
}

}  // namespace lockstep::null_trap_test
