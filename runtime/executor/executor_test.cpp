// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/executor.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <string>
#include <tuple>
#include <vector>

#include "runtime/core/frames.hpp"
#include "runtime/queries/query_server.hpp"
#include "runtime/testing/workload.hpp"
#include "test_kit/inline_replayer.hpp"

namespace lockstep::executor_test {

using namespace testing;

constexpr std::size_t tiny_ring_bytes = 1024;  // Fits two workload messages of maximum size.

/// A reply as data that can be compared and sorted.
struct Reply {
  std::uint64_t request = 0;
  Outcome outcome = Outcome::reply;
  std::uint32_t detail = 0;
  std::uint32_t message_type = 0;
  std::string payload;
  friend auto operator<=>(const Reply&, const Reply&) = default;
};

/// Runs a replica and collects its replies.
struct Run {
  explicit Run(std::uint32_t executors, const Genesis& genesis = workload_genesis(),
               std::size_t actor_message_bytes = tiny_ring_bytes)
      : replica(workload(), genesis,
                {.executors = executors, .message_ring_bytes = actor_message_bytes, .replies = &ring}) {}

  void run(const BatchView& batch) {
    replica.run(batch, [this] { drain(); });
    drain();
  }
  void run(const MemoryJournal& history) {
    for (std::size_t i = 0; i < history.size(); ++i) run(history.batch(i));
  }
  void drain() {
    for (auto bytes = ring.peek(); !bytes.empty(); bytes = ring.peek()) {
      const auto& frame = *reinterpret_cast<const ReplyFrame*>(bytes.data());
      replies.push_back({frame.request, frame.outcome, frame.detail, frame.message_type,
                         std::string(reinterpret_cast<const char*>(&frame + 1), frame.length)});
      ring.release();
    }
  }
  /// Sorts the replies, because their order across shards is unspecified.
  [[nodiscard]] std::vector<Reply> sorted_replies() {
    std::ranges::sort(replies);
    return replies;
  }
  [[nodiscard]] TrapKind last_trap() const {
    if (replies.empty() || replies.back().outcome != Outcome::trapped) return TrapKind::none;
    return static_cast<TrapKind>(replies.back().detail);
  }
  /// Returns the last reply as an M.
  template <class M>
  [[nodiscard]] const M& last() const {
    REQUIRE(!replies.empty());
    REQUIRE(replies.back().message_type == message_id<M>);
    std::memcpy(aligned, replies.back().payload.data(), replies.back().payload.size());
    return decode<M>(aligned);
  }

  alignas(16) mutable std::byte aligned[1024];
  ByteRing ring{1024};
  InlineReplayer replica;
  std::vector<Reply> replies;
};

TEST_CASE("state, effects and replies do not depend on how many executors there are") {
  for (std::uint64_t seed = 1; seed <= 6; ++seed) {
    CAPTURE(seed);
    Workload load(seed);
    Run one(1);
    one.run(load.history().batch(0));
    for (int i = 0; i < 120; ++i) one.run(load.random_batch());
    REQUIRE(one.replica.checkpoints().size() > 10);
    for (const std::uint32_t executors : {2U, 3U, 4U, 8U}) {
      CAPTURE(executors);
      Run several(executors);
      several.run(load.history());
      CHECK(several.replica.end() == one.replica.end());
      CHECK(several.replica.checkpoints() == one.replica.checkpoints());
      CHECK(several.sorted_replies() == one.sorted_replies());
      CHECK(several.replica.next_due_ns() == one.replica.next_due_ns());
    }
  }
}

TEST_CASE("execution stops at a record that does not fit its batch or its prefix") {
  Workload load(1);
  BatchView batch = load.random_batch();
  while (RecordCursor(batch.payload).next().value().header->kind != RecordKind::message) batch = load.random_batch();
  const auto end_of = [&](std::size_t payload_bytes, auto&& damage) {
    std::vector<std::byte> payload(batch.payload.begin(), batch.payload.end());
    damage(*reinterpret_cast<RecordHeader*>(payload.data()));
    Run run(1);
    for (std::size_t i = 0; i + 1 < load.history().size(); ++i) run.run(load.history().batch(i));
    run.run(BatchView{batch.header, std::span(payload).first(payload_bytes)});
    return run.replica.end();
  };
  const auto without_records = end_of(0, [](RecordHeader&) {});
  CHECK(end_of(batch.payload.size(), [](RecordHeader&) {}) != without_records);
  CHECK(end_of(batch.payload.size(), [](RecordHeader& first) { first.length = 1U << 30U; }) == without_records);
  CHECK(end_of(batch.payload.size(), [](RecordHeader& first) {
          first.flags |= record_flag_prefix;
          first.length = 0;
        }) == without_records);
}

/// Sends requests, one per batch, to a Worker actor. The constructor creates the actor with an initial request.
struct WorkerFixture {
  explicit WorkerFixture(const Genesis& genesis = workload_genesis()) : run(1, genesis) {
    run.run(load.history().batch(0));
    submit(Op::reply);
    before = run.replica.end();
  }
  void submit(Op op, std::uint64_t a = 0, std::uint64_t b = 0, std::string_view text = "text") {
    load.add(op, 1, a, b, text);
    run.run(load.seal());
  }
  [[nodiscard]] bool state_is_as_before() { return run.replica.end().root == before.root; }

  Workload load{1};
  Run run;
  Checkpoint before;
};

TEST_CASE_FIXTURE(WorkerFixture,
                  "an exception in a handler rolls back its state changes and messages and is reported to the client") {
  submit(Op::fail, 1, 2);
  CHECK(run.last_trap() == TrapKind::exception);
  CHECK(state_is_as_before());
  CHECK(run.replica.end().effects != before.effects);
  CHECK(run.replica.next_due_ns() == NextDue::nothing_due);
  CHECK(run.replies.size() == 2);
}

TEST_CASE_FIXTURE(WorkerFixture,
                  "a handler that exhausts its actor's memory is rolled back and the actor can still allocate") {
  submit(Op::exhaust);
  CHECK(run.last_trap() == TrapKind::arena_exhausted);
  CHECK(state_is_as_before());
  submit(Op::remember, 0, 0, std::string(2000, 'y'));
  CHECK(run.last<Done>().a() == 2000);
}

TEST_CASE_FIXTURE(WorkerFixture, "a handler that sends too many messages fails and none of them is delivered") {
  submit(Op::flood);
  CHECK(run.last_trap() == TrapKind::too_many_effects);
  CHECK(state_is_as_before());
}

TEST_CASE_FIXTURE(WorkerFixture, "a handler that exceeds a limit is rolled back even if it catches the exception") {
  submit(Op::swallow);
  CHECK(run.last_trap() == TrapKind::too_many_effects);
  CHECK(state_is_as_before());
}

TEST_CASE_FIXTURE(WorkerFixture, "a handler that sends an oversized reply fails and is rolled back") {
  submit(Op::reply_long, 100);
  CHECK(run.last_trap() == TrapKind::none);
  before = run.replica.end();
  submit(Op::reply_long, 300);
  CHECK(run.last_trap() == TrapKind::effect_bytes);
  CHECK(state_is_as_before());
}

TEST_CASE_FIXTURE(WorkerFixture, "a handler that sends an undeclared message type fails and is rolled back") {
  submit(Op::undeclared);
  CHECK(run.last_trap() == TrapKind::undeclared_send);
  CHECK(state_is_as_before());
}

TEST_CASE("a failure in an actor's first handler call rolls back the creation of the actor") {
  Run run(1);
  Workload load(1);
  run.run(load.history().batch(0));
  const Digest empty = run.replica.end().root;
  load.add(Op::fail, 5, 0, 0);
  run.run(load.seal());
  CHECK(run.last_trap() == TrapKind::exception);
  CHECK(run.replica.end().root == empty);
  load.add(Op::reply, 5, 0, 0);
  run.run(load.seal());
  CHECK(run.last<Done>().a() == 2);  // Two handler calls: start() and this request.
}

TEST_CASE("a message without a matching handler fails with no_handler") {
  Run run(1);
  Workload load(1);
  run.run(load.history().batch(0));
  const Digest empty = run.replica.end().root;
  MemoryJournal& history = load.history();
  MessageBuilder builder(1024);
  history.add({.target = {name_id("nobody"), 0, 1},
               .message_type = message_id<Do>,
               .requester = Requester::of_connection(route_id(0, 0, 1)),
               .request = 1},
              builder.encode<Do>(0U, 0U, 0U, ""), 2000);
  run.run(history.seal(2000));
  CHECK(run.last_trap() == TrapKind::no_handler);
  history.add({.target = ref<Worker>(1).address(),
               .message_type = message_id<Deposit>,
               .requester = Requester::of_connection(route_id(0, 0, 1)),
               .request = 2},
              builder.encode<Deposit>(0U, 0), 2000);
  run.run(history.seal(2000));
  CHECK(run.last_trap() == TrapKind::no_handler);
  history.add({.target = ref<Worker>(1).address(),
               .message_type = message_id<Look>,
               .requester = Requester::of_connection(route_id(0, 0, 1)),
               .request = 3},
              builder.encode<Look>(0U), 2000);
  run.run(history.seal(2000));
  CHECK(run.last_trap() == TrapKind::no_handler);  // Query handlers cannot run as requests.
  CHECK(run.replica.end().root == empty);
  CHECK(run.replies.size() == 3);
}

TEST_CASE_FIXTURE(WorkerFixture, "a handler that does not reply produces no_reply") {
  submit(Op::silent);
  CHECK(run.replies.back().outcome == Outcome::no_reply);
  CHECK(run.replies.back().request == 2);
}

TEST_CASE("a request without a session gets one result, whether its actor messages reply, trap or do neither") {
  Workload load(1);
  std::vector<Outcome> expected;
  for (std::uint64_t key = 1; key <= 8; ++key) {
    load.add(Op::whisper, key, key, 0);
    load.add(Op::pass, key, key, 5);
    load.add(Op::fail_far, key, 0, key + 1);
    expected.insert(expected.end(), {Outcome::no_reply, Outcome::reply, Outcome::incomplete});
  }
  for (int i = 0; i < 12; ++i) load.seal();
  for (const std::uint32_t executors : {1U, 2U, 4U}) {
    Genesis genesis = workload_genesis();
    genesis.max_rounds = executors * executors;
    genesis.shard_send_bytes = 1;
    Run run(executors, genesis);
    run.run(load.history());
    CHECK(std::ranges::equal(run.sorted_replies(), expected, {}, &Reply::outcome));
  }
}

TEST_CASE_FIXTURE(WorkerFixture, "only consecutive skipped firings suspend a periodic timer") {
  const Actor& actor = *run.replica.host(0).find(ref<Worker>(1).address());
  const FinalStep step(*actor.arena);
  ActorTimers timers(*actor.arena, actor.header());
  const TimerId id = timers.set(0, 1, message_id<Alarm>, {});
  std::int64_t now_ns = 0;
  for (const bool is_skipped : {true, false, true, false, false, true, true}) {
    REQUIRE(timers.deadline_ns(id) == now_ns);
    if (is_skipped) {
      timers.note_failure(id, now_ns, TrapKind::skipped, /*has_crashed=*/true);
    } else {
      timers.fire(id, now_ns);
    }
    ++now_ns;
  }
  CHECK(timers.deadline_ns(id) == TimerSlot::never);
}

TEST_CASE("a long chain of actor messages continues in later batches with any number of executors") {
  Workload load(1);
  load.add(Op::pass, 1, 20, 5);
  load.seal();
  for (int i = 0; i < 5; ++i) load.seal();
  const std::int64_t deferred = NextDue::messages_deferred;
  for (const std::uint32_t executors : {1U, 2U, 4U}) {
    CAPTURE(executors);
    Run run(executors);
    run.run(load.history().batch(0));
    run.run(load.history().batch(1));
    CHECK(run.replica.next_due_ns() == deferred);
    CHECK(run.replies.empty());
    const Digest with_messages = run.replica.end().root;
    run.run(load.history().batch(2));
    CHECK(run.replica.end().root != with_messages);
    CHECK(run.replica.next_due_ns() == deferred);
    run.run(load.history().batch(3));
    run.run(load.history().batch(4));
    CHECK(run.replica.next_due_ns() == NextDue::nothing_due);
    REQUIRE(run.replies.size() == 1);
    CHECK(run.last<Done>().op() == static_cast<std::uint32_t>(Op::pass));
  }
}

TEST_CASE("every actor message that is deferred to a later batch is delivered") {
  Genesis genesis = workload_genesis();
  genesis.max_rounds = 4;
  Workload load(1);
  for (int i = 0; i < 40; ++i) load.add(Op::spread, 1, 8, 5);
  for (int i = 0; i < 3; ++i) load.seal();
  Run one(1, genesis);
  one.run(load.history());
  CHECK(std::ranges::count(one.replies, Outcome::reply, &Reply::outcome) == 40 * 256);
  Run two(2, genesis);
  two.run(load.history());
  CHECK(two.replica.end() == one.replica.end());
  CHECK(two.sorted_replies() == one.sorted_replies());
}

TEST_CASE("executors do not deadlock on full message rings") {
  Genesis genesis = workload_genesis();
  genesis.max_rounds = 12;
  Workload load(3);
  for (int i = 0; i < 100; ++i) load.add(Op::spread, static_cast<std::uint64_t>(i), 9, 50);
  load.seal();
  Run one(1, genesis);
  one.run(load.history());
  CHECK(one.replies.size() == 100 * 512);
  Run four(4, genesis);
  four.run(load.history());
  CHECK(four.replica.end() == one.replica.end());
  CHECK(four.sorted_replies() == one.sorted_replies());
}

TEST_CASE("timers fire once, in deadline order, unless cancelled") {
  Run run(1);
  Workload load(1);
  run.run(load.history().batch(0));
  const auto alarms = [&](std::uint64_t worker) {
    load.add(Op::reply, worker, 0, 0);
    run.run(load.seal());
    return run.last<Done>().a();
  };
  load.add(Op::alarm, 1, 100, 7);
  load.add(Op::alarm, 2, 50, 8);
  load.add(Op::alarm, 3, 60, 9);
  load.add(Op::cancel, 3, 0, 0);
  run.run(load.seal());
  CHECK(run.replica.next_due_ns() == 1050);
  load.advance(49);
  run.run(load.seal());
  CHECK(run.replica.next_due_ns() == 1050);
  load.advance(1);
  run.run(load.seal());
  CHECK(run.replica.next_due_ns() == 1100);
  load.advance(1000);
  run.run(load.seal());
  CHECK(run.replica.next_due_ns() == NextDue::nothing_due);
  CHECK(alarms(1) == 4);  // Four handler calls: start(), Op::alarm, the timer and the request in alarms().
  CHECK(alarms(2) == 4);
  CHECK(alarms(3) == 4);  // Four handler calls: start(), Op::alarm, Op::cancel and the request in alarms().
}

TEST_CASE("a timer whose handler fails is postponed") {
  WorkerFixture test;
  test.submit(Op::alarm, 10, Worker::failing_alarm);
  const Checkpoint before = test.run.replica.end();
  test.load.advance(10);
  test.run.run(test.load.seal());
  CHECK(test.run.replica.next_due_ns() == 1010 + retry_delay_ns(1));
  CHECK(test.run.replica.end().effects != before.effects);
  CHECK(test.run.replica.end().root != before.root);  // Postponing the timer changed the state hash.
  test.submit(Op::reply);
  CHECK(test.run.last<Done>().a() == 4);  // Four handler calls: start() and three requests.
}

TEST_CASE("an actor's random numbers are independent of other actors") {
  const auto draw = [](bool others) {
    Run run(1);
    Workload load(1);
    run.run(load.history().batch(0));
    load.add(others ? Op::draw : Op::reply, 2, 5, 0);
    load.add(Op::draw, 1, 1000, 0);
    run.run(load.seal());
    return std::tuple{run.last<Done>().a(), run.last<Done>().b()};
  };
  CHECK(draw(false) == draw(true));
  WorkerFixture test;
  test.submit(Op::draw, 1000);
  const std::uint64_t first = test.run.last<Done>().b();
  test.submit(Op::draw, 1000);
  CHECK(test.run.last<Done>().b() != first);
}

/// A single-executor replica that serves queries.
struct QueryFixture {
  QueryFixture() { replica.run(load.history().batch(0)); }

  /// Runs a query. The returned frame is valid until the next call.
  const ReplyFrame& submit(std::uint64_t key, std::uint32_t message_type, std::span<const std::byte> payload) {
    while (!replies.peek().empty()) replies.release();
    const QueryFrame query{.route = route_id(0, 0, 5),
                           .request = 9,
                           .key = key,
                           .actor_type = name_id("worker"),
                           .message_type = message_type,
                           .length = static_cast<std::uint32_t>(payload.size())};
    const auto buffer = queries.claim(sizeof query + payload.size());
    std::memcpy(buffer.data(), &query, sizeof query);
    std::memcpy(buffer.data() + sizeof query, payload.data(), payload.size());
    queries.publish();
    CHECK(replica.query_server(0).serve_queries() == 1);
    const auto frame = replies.peek();
    REQUIRE_FALSE(frame.empty());
    return *reinterpret_cast<const ReplyFrame*>(frame.data());
  }
  const Done& look(std::uint64_t key) {
    const ReplyFrame& reply = submit(key, message_id<Look>, builder.encode<Look>(0U));
    REQUIRE(reply.outcome == Outcome::reply);
    return decode<Done>(reinterpret_cast<const std::byte*>(&reply + 1));
  }

  ByteRing replies{4096};
  ByteRing queries{4096};
  InlineReplayer replica{workload(), workload_genesis(), {.replies = &replies, .queries = &queries}};
  Workload load{1};
  MessageBuilder builder{1024};
};

TEST_CASE_FIXTURE(QueryFixture, "queries run between batches and neither modify state nor create actors") {
  load.add(Op::silent, 1, 0, 0);
  replica.run(load.seal());
  const Checkpoint before = replica.end();
  CHECK(look(1).a() == 2);
  const ReplyFrame* reply = &submit(1, message_id<Look>, builder.encode<Look>(0U));
  CHECK(reply->route == route_id(0, 0, 5));
  CHECK(reply->request == 9);
  reply = &submit(77, message_id<Look>, builder.encode<Look>(0U));
  CHECK(reply->outcome == Outcome::trapped);
  CHECK(reply->detail == static_cast<std::uint32_t>(TrapKind::no_actor));
  reply = &submit(1, message_id<Do>, builder.encode<Do>(0U, 0U, 0U, ""));
  CHECK(reply->detail == static_cast<std::uint32_t>(TrapKind::no_handler));
  CHECK(replica.end() == before);
}

TEST_CASE_FIXTURE(QueryFixture, "an actor's clock is monotonic even if a message has an older timestamp") {
  load.add(Op::pass, 1, 0, 2);  // Forwarded to worker 2, which handles it after the newer request below.
  load.advance(500);
  load.add(Op::silent, 2, 0, 0);  // Worker 2 handles this first, although its timestamp is later.
  replica.run(load.seal());
  CHECK(look(2).a() == 3);
  CHECK(look(2).b() == 0);
}

TEST_CASE("a checkpoint is taken after each batch whose sequence numbers include a multiple of the interval") {
  CHECK_FALSE(is_checkpoint(1, 15, 16));
  CHECK(is_checkpoint(1, 16, 16));
  CHECK(is_checkpoint(16, 1, 16));
  CHECK(is_checkpoint(10, 100, 16));
  CHECK_FALSE(is_checkpoint(17, 0, 16));
  CHECK_FALSE(is_checkpoint(17, 15, 16));
}

TEST_CASE("executors wait when the queue of state hashes is full, and no hash is lost") {
  CheckpointCollector collector(1, 1, {});
  for (std::uint64_t i = 0; i < CheckpointCollector::slot_count; ++i) {
    const auto slot = collector.open(0);
    REQUIRE(slot);
    slot->batch->index = i + 1;
    collector.publish(0);
  }
  CHECK_FALSE(collector.open(0));
  for (std::uint64_t i = 0; i < CheckpointCollector::slot_count; ++i) CHECK(collector.poll()->batch == i + 1);
  CHECK_FALSE(collector.poll());
  CHECK(collector.open(0));
}

}  // namespace lockstep::executor_test
