// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/diagnostics/actor_metrics.hpp"

#include <doctest/doctest.h>

#include "runtime/queries/query_server.hpp"
#include "runtime/testing/purse.hpp"
#include "test_kit/inline_replayer.hpp"
#include "test_kit/memory_journal.hpp"

namespace lockstep::actor_metrics_test {

using namespace testing;

/// Refuses a message whose number is 0.
struct Teller {
  static constexpr auto name = "teller";
  using Accepts = lockstep::Accepts<Deposit, Withdraw, Look>;

  std::uint64_t unused = 0;

  void on(const Deposit& m, Context& cx) {
    if (m.amount() == 0) cx.refuse<Rejected>(0U, 0);
  }
  void on(const Withdraw& m, Transaction& tx) { tx.invoke<Deposit>(ref<Teller>(2), 0U, m.amount()); }
  void on(const Look& m, Query& query) const {
    if (m.what() == 0) query.refuse<Rejected>(0U, 0);
  }
};

struct Counted {
  Counted() { node.run(journal.batch(0)); }

  template <class A, class M, class... Fields>
  void send(Fields... fields) {
    journal.add({ref<A>(1).address(), message_id<M>}, builder.encode<M>(fields...), 0);
    journal.seal(0);
    node.run(journal.batch(journal.size() - 1));
  }
  void look(std::uint32_t what) {
    const CurrentArena current = node.host(0).get().enter_thread();
    static_cast<void>(node.query_server(0).runner().reply(
        {.target = ref<Teller>(1).address(), .message_type = message_id<Look>, .payload = builder.encode<Look>(what)}));
  }
  /// Returns the invocations, the outcomes and the refusals.
  template <class A, class M>
  std::vector<std::uint64_t> counts() {
    const DispatchMetrics& of = metrics.of(program.dispatch(name_id(A::name), message_id<M>));
    return {of.invocations_total[0].value(), of.invocations_total[1].value(), of.refusals_total.value()};
  }

  using Counts = std::vector<std::uint64_t>;
  const Application& program = application<Teller, Purse>();
  const ActorType& teller = program.actors()[0];
  const ActorType& purse = program.actors()[1];
  MemoryJournal journal{Genesis({.shards = 1}, program.digest()), program.schema_id(), 0};
  InlineReplayer node{program, journal.genesis(), {}};
  ActorMetrics& metrics = node.host(0).metrics();
  MessageBuilder builder{4096};
};

TEST_CASE_FIXTURE(Counted, "each handler has its own counts, which add up to those of its type") {
  for (const std::int64_t amount : {5, 0, 5}) send<Teller, Deposit>(0U, amount);
  for (const std::int64_t amount : {5, 0}) send<Teller, Withdraw>(0U, amount);
  for (const std::uint32_t what : {1U, 0U, 1U, 1U}) look(what);
  CHECK(counts<Teller, Deposit>() == Counts{5, 0, 2});
  CHECK(counts<Teller, Withdraw>() == Counts{2, 0, 1});
  CHECK(counts<Teller, Look>() == Counts{4, 0, 1});
  CHECK(metrics.messages(teller) == 7);
  CHECK(metrics.queries(teller) == 4);
  CHECK(metrics.of(teller).traps_total.value() == 0);
  metrics.start_serving();
  CHECK(counts<Teller, Deposit>() == Counts{0, 0, 0});
}

TEST_CASE_FIXTURE(Counted, "a call and its outcome count for different handlers") {
  send<Purse, Deposit>(0U, 50);
  send<Purse, Do>(std::to_underlying(PayFault::throws), 1U, 10U, "");
  CHECK(counts<Purse, Pass>() == Counts{1, 1, 0});
  CHECK(counts<Teller, Deposit>() == Counts{0, 0, 0});
  CHECK(metrics.messages(purse) == 4);
  CHECK(metrics.of(purse).traps_total.value() == 1);
}

TEST_CASE_FIXTURE(Counted, "a message without a handler counts only for its actor type") {
  send<Teller, Alarm>(0U);
  send<Teller, Look>(1U);
  CHECK(metrics.messages() == 2);
  CHECK(metrics.queries(teller) == 0);
  CHECK(metrics.of(teller).traps_total.value() == 2);
}

}  // namespace lockstep::actor_metrics_test
