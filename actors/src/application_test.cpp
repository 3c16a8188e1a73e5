// SPDX-License-Identifier: Apache-2.0
#include "lockstep/application.hpp"

#include <doctest/doctest.h>

#include <string_view>

#include "lockstep/actor.hpp"
#include "test_messages_generated.h"

namespace lockstep::application_test {

using namespace testing;

struct Ledger {
  static constexpr auto name = "ledger";
  static constexpr std::uint64_t arena_bytes = 1U << 20U;
  using Accepts = lockstep::Accepts<Deposit, Withdraw, GetBalance>;
  using Sends = lockstep::Sends<Pass>;

  std::int64_t balance = 0;

  void on(const Deposit& m, Context& cx) { cx.reply<Balance>(m.account(), balance += m.amount()); }
  void on(const Withdraw& m, Context& cx) { cx.reply<Balance>(m.account(), balance -= m.amount()); }
  void on(const GetBalance& m, Query& query) const { query.reply<Balance>(m.account(), balance); }
};

struct Counter {
  static constexpr auto name = "counter";
  using Accepts = lockstep::Accepts<Bump>;

  std::int64_t total = 1;

  void start(Context&) {}
  void on(const Bump& m, Context& cx) { cx.reply<Count>(total += m.amount()); }
};

TEST_CASE("find returns the handler for each actor type and message") {
  const Application& app = application<Ledger, Counter>();
  const Handler* const deposit = app.find(name_id("ledger"), message_id<Deposit>);
  REQUIRE(deposit != nullptr);
  CHECK(deposit->message_name == std::string_view("lockstep.testing.Deposit"));
  CHECK_FALSE(deposit->is_query());
  const Handler* const query = app.find(name_id("ledger"), message_id<GetBalance>);
  REQUIRE(query != nullptr);
  CHECK(query->is_query());
  CHECK(app.find(name_id("counter"), message_id<Bump>) != nullptr);
  CHECK(app.find(name_id("counter"), message_id<Deposit>) == nullptr);
  CHECK(app.find(name_id("nobody"), message_id<Bump>) == nullptr);
}

TEST_CASE("ActorType reflects the actor's declarations") {
  const ActorType& ledger = *application<Ledger, Counter>().actor(name_id("ledger"));
  CHECK(ledger.name == std::string_view("ledger"));
  CHECK(ledger.root_bytes == sizeof(Ledger));
  CHECK(ledger.arena_bytes == 1U << 20U);
  CHECK_FALSE(static_cast<bool>(ledger.start));
  CHECK(ledger.sends.size() == 1);
  const ActorType& counter = *application<Ledger, Counter>().actor(name_id("counter"));
  CHECK(counter.arena_bytes == default_arena_bytes);
  CHECK(static_cast<bool>(counter.start));
  CHECK(counter.sends.empty());
  alignas(16) std::byte root[sizeof(Counter)] = {};
  counter.construct(root);
  CHECK(reinterpret_cast<const Counter*>(root)->total == 1);
}

TEST_CASE("has_sends is true only if an actor type declares Sends") {
  CHECK(application<Ledger, Counter>().has_sends());
  CHECK_FALSE(application<Counter>().has_sends());
}

TEST_CASE("a schema shared by two actor types is stored once") {
  const Application& app = application<Ledger, Counter>();
  CHECK(std::ranges::equal(app.manifest().schema(), application<Counter>().manifest().schema()));
  CHECK(app.schema_id() == xxh3_64(app.schema()));
  CHECK(app.digest() != application<Counter>().digest());
}

}  // namespace lockstep::application_test
