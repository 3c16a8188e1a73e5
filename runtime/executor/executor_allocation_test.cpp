// SPDX-License-Identifier: Apache-2.0
// Checks that a warmed-up executor never calls operator new. Exceptions allocate with malloc and are not counted, which
// is acceptable because handler failures are rare.
#include <doctest/doctest.h>

#include "journal/testing/heap_count.hpp"
#include "lockstep/actor.hpp"
#include "lockstep/application.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/testing/replier.hpp"
#include "test_kit/inline_replayer.hpp"
#include "test_kit/memory_journal.hpp"
#include "test_messages_generated.h"

namespace lockstep::executor_allocation_test {

using namespace testing;

/// An actor that replies, sends messages, sets timers and occasionally fails.
struct Busy {
  static constexpr auto name = "busy";
  static constexpr std::uint64_t arena_bytes = 65536;
  using Accepts = lockstep::Accepts<Deposit, Pass, Alarm>;
  using Sends = lockstep::Sends<Pass>;

  std::int64_t total = 0;
  TimerId timer = TimerId::none;

  void on(const Deposit& m, Context& cx) {
    total += m.amount();
    cx.log("account {} has {}", m.account(), total);
    cx.reply<Balance>(m.account(), total);
    if (m.account() % 4 == 0) cx.send<Pass>(ref<Busy>(m.account() / 4), 0U, m.account(), 0U);
    if (m.account() % 64 == 1) {
      cx.cancel(timer);
      timer = cx.after<Alarm>(std::chrono::hours(1), m.account());
    }
    if (m.account() % 256 == 255) static_cast<void>(Arena::current().allocate(1U << 20U));
  }
  void on(const Pass& m, Context& cx) { cx.reply<Done>(m.hops(), m.a(), m.b()); }
  void on(const Alarm&, Context&) {}
};

struct LineCounter final : LogSink {
  void write(std::string_view) override { ++count; }
  std::uint64_t count = 0;
};

TEST_CASE("an executor allocates nothing while it runs a million messages") {
  constexpr std::uint64_t per_batch = 1000;
  constexpr std::uint64_t batches = 50;
  constexpr std::uint64_t messages = 1'000'000;
  const Genesis genesis{{.checkpoint_interval = 1024}, application<Busy>().digest()};
  MemoryJournal history(genesis, 0, 0);
  MessageBuilder builder(4096);
  for (std::uint64_t i = 0; i < batches * per_batch; ++i) {
    history.add({.target = ref<Busy>(i % 100).address(),
                 .message_type = message_id<Deposit>,
                 .requester = Requester::of_connection(route_id(0, 0, 1))},
                builder.encode<Deposit>(i, 1), 0);
    if (i % per_batch == per_batch - 1) history.seal(0);
  }
  ByteRing replies(4U << 20U);
  CheckpointCollector collector(genesis.shards, 1, genesis_digest(genesis));
  SharedReplyStore reply_store(1, 1);
  Executor executor({.application = &application<Busy>(),
                     .genesis = genesis,
                     .reply_store = &reply_store,
                     .replies = {&replies},
                     .collector = &collector});
  LineCounter lines;
  executor.host().log_to(&lines);
  std::uint64_t while_running = 0;
  std::uint64_t executed = 0;
  const auto run = [&](std::size_t i) {
    BatchHeader header = *history.batch(i).header;
    header.index = ++executed;
    bool done = false;
    while (!done) {
      const std::uint64_t before = heap_count().allocations;
      done = executor.step({&header, history.batch(i).payload});
      while_running += heap_count().allocations - before;
      while (!replies.peek().empty()) replies.release();
    }
    while (collector.poll()) continue;
  };
  for (std::size_t i = 0; i < history.size(); ++i) run(i);  // Warm-up.
  while_running = 0;
  const std::uint64_t before = executor.handlers_run();
  while (executor.handlers_run() - before < messages) {
    for (std::size_t i = 1; i < history.size(); ++i) run(i);
  }
  CHECK(while_running == 0);
  CHECK(executor.host().traps().total() > 0);
  CHECK(lines.count > messages / 2);
}

TEST_CASE("an executor allocates nothing while it handles durable session requests") {
  constexpr std::uint64_t sessions = 16;
  constexpr std::uint64_t per_batch = 1000;
  constexpr std::uint64_t batches = 60;
  const Genesis genesis{{.checkpoint_interval = 1024}, application<Busy>().digest()};
  MemoryJournal history(genesis, 0, 0);
  std::vector<std::uint64_t> numbers;
  numbers.reserve(sessions);
  for (std::uint64_t i = 0; i < sessions; ++i) {
    numbers.push_back(history.add_session_open(1, route_id(1, 0, 1 + static_cast<std::uint32_t>(i)), 0));
  }
  history.seal(0);
  MessageBuilder builder(4096);
  for (std::uint64_t i = 0; i < batches * per_batch; ++i) {
    const std::uint64_t n = i % 10 == 9 && i >= sessions ? i - sessions : i;  // Every tenth is a retry.
    const std::uint64_t request = 1 + n / sessions;
    history.add({.target = ref<Busy>(n % 100).address(),
                 .message_type = message_id<Deposit>,
                 .requester = Requester::of_session(numbers[n % sessions]),
                 .request = request,
                 .ack_distance = static_cast<std::uint32_t>(std::min<std::uint64_t>(request, 40))},
                builder.encode<Deposit>(n % 1000, 1), 0);
    if (i % per_batch == per_batch - 1) history.seal(0);
  }
  ByteRing replies(4U << 20U);
  CheckpointCollector collector(genesis.shards, 1, genesis_digest(genesis));
  SharedReplyStore reply_store(1, 1);
  Executor executor({.application = &application<Busy>(),
                     .genesis = genesis,
                     .reply_store = &reply_store,
                     .replies = {&replies},
                     .collector = &collector});
  std::uint64_t responses = 0;
  std::uint64_t while_running = 0;
  for (std::size_t i = 0; i < history.size(); ++i) {
    bool done = false;
    while (!done) {
      const std::uint64_t before = heap_count().allocations;
      done = executor.step(history.batch(i));
      // The first half is warm-up.
      if (i > history.size() / 2) while_running += heap_count().allocations - before;
      for (; !replies.peek().empty(); replies.release()) ++responses;
    }
    while (collector.poll()) continue;
  }
  CHECK(while_running == 0);
  CHECK(responses >= batches * per_batch);
}

TEST_CASE("the memory for stored replies stays within reply_bytes while their sizes and shards change") {
  constexpr std::uint64_t reply_bytes = 16U << 20U;
  constexpr std::uint64_t free_list_bytes = 1U << 20U;  // What an executor may keep for itself.
  for (const bool has_keys : {false, true}) {
    CAPTURE(has_keys);
    ReplierJournal<Replier> load(
        {.shards = 4, .message_bytes = 200'000, .idempotency_window_ms = 1000, .reply_bytes = reply_bytes});
    std::uint64_t actor = 0;
    for (const std::uint64_t bytes : {4000U, 100'000U, 1000U, 5000U, 3000U, 190'000U}) {
      const Requester requester = has_keys ? Requester::of_key(0) : Requester::of_session(load.open_session());
      for (std::uint32_t request = 1; request <= reply_bytes / (bytes + 500); ++request) {
        load.add({.requester = requester,
                  .request = request,
                  .ack_distance = request,
                  .actor = actor,
                  .reply_bytes = bytes});
        if (request % 256 == 0) load.seal();
      }
      load.seal();
      if (!has_keys) load.close_session(requester.session());
      load.advance(2'000'000'000);
      for (int i = 0; i < 200; ++i) load.seal();
      ++actor;
    }
    InlineReplayer replica(application<Replier>(), load.journal().genesis(), {.executors = 2});
    reset_heap_peak();
    const std::uint64_t before = heap_count().live_bytes;
    for (std::size_t i = 0; i < load.journal().size(); ++i) replica.run(load.journal().batch(i));
    CHECK(heap_count().peak_bytes - before > reply_bytes / 3);
    CHECK(heap_count().peak_bytes - before < reply_bytes + 2 * free_list_bytes);
  }
}

}  // namespace lockstep::executor_allocation_test
