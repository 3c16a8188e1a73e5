// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <map>
#include <numeric>
#include <random>
#include <thread>
#include <vector>

#include "lockstep/actor.hpp"
#include "lockstep/application.hpp"
#include "runtime/apply/execution.hpp"
#include "test_kit/memory_journal.hpp"
#include "test_messages_generated.h"

namespace lockstep::global_queries_test {

using namespace testing;

constexpr std::uint64_t cells = 16;
constexpr std::uint64_t batches = 300;

/// Each batch adds 1 to every cell, so the cells are equal only at a batch boundary that all executors share. With
/// `sends`, the executors also wait for each other within a batch.
template <bool sends>
struct Cell {
  static constexpr auto name = "cell";
  static constexpr bool listable = true;
  static constexpr bool queries_initial_state = true;
  using Accepts = lockstep::Accepts<Bump, Look>;
  using Receives = lockstep::Receives<Pass>;
  using Sends = std::conditional_t<sends, lockstep::Sends<Pass>, lockstep::Sends<>>;

  Vector<std::uint64_t> values;

  void on(const Bump&, Context& cx) {
    if constexpr (sends) return cx.send<Pass>(ref<Cell>((cx.self().key + 1) % cells), 0U, 0U, 0U);
    values.push_back(1);
  }
  void on(const Pass&, Context&) { values.push_back(1); }
  void on(const Look&, GlobalQuery& q) const {
    const auto sum = [](const Cell& cell) { return std::accumulate(cell.values.begin(), cell.values.end(), 0UL); };
    std::uint64_t total = 0;
    for (const std::uint64_t key : q.list<Cell>()) total += *q.read(ref<Cell>(key), sum);
    q.reply<Done>(0U, total, sum(*this));
  }
};

/// Feeds batches and queries to several executors, and checks the replies. `poll` lets the executors run.
class Node {
 public:
  Node(const Application& application, std::uint32_t executors)
      : genesis_({}, application.digest(), 1),
        journal_(genesis_, application.schema_id(), 0),
        execution(application, genesis_,
                  {.executors = executors, .perimeters = 1, .buffers = 8, .sparse_buffers = true}) {
    for (std::uint64_t batch = 0; batch < batches; ++batch) {
      for (std::uint64_t key = 0; key < cells; ++key)
        journal_.add({{name_id("cell"), 0, key}, message_id<Bump>}, builder_.encode<Bump>(1), 0);
      journal_.seal(0);
    }
  }

  /// Queries arrive without a pause, so this returns only if they do not starve the batches.
  void run(auto&& poll) {
    BatchPool& pool = execution.pool();
    while (pool.executed_by_all() != journal_.size() || !floors_.empty()) {
      if (const std::uint64_t next = pool.sealed() + 1; next <= journal_.size() && pool.can_open(next))
        pool.add_committed(journal_.batch(next - 1));
      while (pool.executed_by_all() != journal_.size() && floors_.size() < cells) ask();
      poll();
      while (execution.collector().poll()) continue;
      for (std::uint32_t i = 0; i < execution.executors(); ++i) take_replies(execution.replies(i, 0));
    }
    CHECK(requests_ > cells);
  }

 private:
  void ask() {
    std::uint64_t executed = 1;  // The first batch is the genesis.
    for (std::uint32_t i = 0; i < execution.executors(); ++i)
      executed = std::max(executed, execution.pool().executed(i).read());
    floors_[++requests_] = executed - 1;
    const QueryFrame query{.route = route_id(0, 0, 1),
                           .request = requests_,
                           .key = requests_ % cells,
                           .actor_type = name_id("cell"),
                           .message_type = message_id<Look>};
    const auto payload = builder_.encode<Look>(0U);
    ByteRing& ring = execution.queries(execution.owner({query.actor_type, 0, query.key}), 0);
    query.write(ring.claim(sizeof query + payload.size()).data(), {}, payload);
    ring.publish();
  }

  void take_replies(ByteRing& ring) {
    for (auto frame = ring.peek(); !frame.empty(); ring.release(), frame = ring.peek()) {
      REQUIRE(frame_at<ReplyFrame>(frame).outcome == Outcome::reply);
      const Done& reply = decode<Done>(frame.data() + sizeof(ReplyFrame));
      REQUIRE(reply.a() == cells * reply.b());
      REQUIRE(reply.b() >= floors_.extract(frame_at<ReplyFrame>(frame).request).mapped());
    }
    ring.flush();
  }

  Genesis genesis_;
  MemoryJournal journal_;
  MessageBuilder builder_{4096};
  std::uint64_t requests_ = 0;
  std::map<std::uint64_t, std::uint64_t> floors_;  // For each open query, what some executor had finished before it.

 public:
  Execution execution;
};

TEST_CASE_TEMPLATE("a global query sees one batch boundary in any interleaving", Actor, Cell<false>, Cell<true>) {
  for (const std::uint32_t executors : {1U, 2U, 5U}) {
    std::mt19937_64 random(executors);
    Node node(application<Actor>(), executors);
    node.run([&] { node.execution.agent(static_cast<std::uint32_t>(random() % executors)).do_work({}); });
  }
}

TEST_CASE_TEMPLATE("a global query sees one batch boundary on several threads", Actor, Cell<false>, Cell<true>) {
  Node node(application<Actor>(), 3);
  std::vector<std::jthread> threads;
  for (std::uint32_t i = 0; i < 3; ++i) {
    threads.emplace_back([&node, i](const std::stop_token& stop) {
      while (!stop.stop_requested())
        if (node.execution.agent(i).do_work({}) == 0) std::this_thread::yield();
    });
  }
  node.run(std::this_thread::yield);
}

/// The simulated time that all queries of SlowCell have taken.
std::int64_t query_time_ns = 0;

struct SlowCell {
  static constexpr auto name = "cell";
  static constexpr bool queries_initial_state = true;
  using Accepts = lockstep::Accepts<Bump, Look>;

  std::uint64_t bumps = 0;

  void on(const Bump&, Context&) { ++bumps; }
  void on(const Look&, GlobalQuery& q) const {
    for (int read = 0; read < 2000; ++read)
      static_cast<void>(q.read(ref<SlowCell>(0), [](const SlowCell&) { return 0; }));
    query_time_ns += 100'000'000;
    q.reply<Done>(0U, cells * bumps, bumps);
  }
};

TEST_CASE("slow global queries leave the batches half of the time") {
  for (const std::uint32_t executors : {1U, 2U}) {
    Node node(application<SlowCell>(), executors);
    std::int64_t other_time_ns = query_time_ns = 0;
    std::int64_t delay_ns = 0;
    node.run([&] {
      for (std::uint32_t i = 0; i < executors; ++i)
        node.execution.agent(i).do_work({.steady_ns = query_time_ns + (other_time_ns += 500'000)});
      if (node.execution.pool().executed_by_all() <= batches) delay_ns = query_time_ns;
    });
    CHECK(delay_ns <= 800'000'000);
  }
}

}  // namespace lockstep::global_queries_test
