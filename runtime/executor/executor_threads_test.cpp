// SPDX-License-Identifier: Apache-2.0
// Compares multi-threaded execution with a single executor.
#include <doctest/doctest.h>

#include <atomic>
#include <memory>
#include <thread>
#include <vector>

#include "runtime/core/frames.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/testing/replier.hpp"
#include "runtime/testing/session_workload.hpp"
#include "test_kit/inline_replayer.hpp"

namespace lockstep::executor_threads_test {

using namespace testing;

/// Drains a ring; returns how many frames there were.
std::size_t drain(ByteRing& ring) {
  std::size_t count = 0;
  for (; !ring.peek().empty(); ++count) ring.release();
  return count;
}

struct Node {
  Node(const Application& application, std::uint32_t executors, const Genesis& genesis, std::size_t batches)
      : placement(executors),
        reply_store(executors, static_cast<std::uint32_t>(batches)),
        message_rings(executors, 2048, 0),
        collector(genesis.shards, executors, genesis_digest(genesis)) {
    for (std::uint32_t index = 0; index < executors; ++index) {
      replies.push_back(std::make_unique<ByteRing>(2048));
      hosts.push_back(std::make_unique<Executor>(Executor::Options{.application = &application,
                                                                   .genesis = genesis,
                                                                   .index = index,
                                                                   .placement = &placement,
                                                                   .reply_store = &reply_store,
                                                                   .message_rings = &message_rings,
                                                                   .replies = {replies.back().get()},
                                                                   .collector = &collector}));
    }
  }

  /// Replays the journal with one thread per executor, while this thread collects replies and checkpoints.
  void run(const MemoryJournal& history) {
    std::atomic<std::size_t> finished{0};
    std::vector<std::thread> threads;
    threads.reserve(hosts.size());
    for (const auto& host : hosts) {
      threads.emplace_back([&history, &finished, executor = host.get()] {
        for (std::size_t i = 0; i < history.size(); ++i) {
          while (!executor->step(history.batch(i))) std::this_thread::yield();
        }
        finished.fetch_add(1, std::memory_order_release);  // Pairs with the load below.
      });
    }
    while (finished.load(std::memory_order_acquire) < hosts.size()) {
      take();
      std::this_thread::yield();
    }
    for (std::thread& thread : threads) thread.join();
    take();
  }
  void take() {
    for (const auto& ring : replies) reply_count += drain(*ring);
    while (const auto checkpoint = collector.poll()) checkpoints.push_back(*checkpoint);
  }

  Placement placement;
  SharedReplyStore reply_store;
  MessageRings message_rings;
  CheckpointCollector collector;
  std::vector<std::unique_ptr<ByteRing>> replies;
  std::vector<std::unique_ptr<Executor>> hosts;
  std::size_t reply_count = 0;
  std::vector<Checkpoint> checkpoints;
};

/// Checks that single-threaded and multi-threaded replay produce the same results.
void check(const MemoryJournal& history, const Application& application = workload()) {
  const Genesis& genesis = history.genesis();
  ByteRing ring(2048);
  std::size_t reply_count = 0;
  InlineReplayer one(application, genesis, {.replies = &ring});
  for (std::size_t i = 0; i < history.size(); ++i) {
    one.run(history.batch(i), [&] { reply_count += drain(ring); });
    reply_count += drain(ring);
  }
  for (const std::uint32_t executors : {2U, 4U}) {
    CAPTURE(executors);
    Node node(application, executors, genesis, history.size());
    node.run(history);
    CHECK(node.checkpoints == one.checkpoints());
    CHECK(node.reply_count == reply_count);
    std::vector<ShardDigests> shards(genesis.shards);
    for (const auto& host : node.hosts) host->digest_shards(shards);
    const Checkpoint end = combine(*history.batch(history.size() - 1).header, genesis_digest(genesis), shards);
    CHECK(end == one.end());
  }
}

TEST_CASE("multi-threaded execution matches single-threaded execution") {
  for (std::uint64_t seed = 1; seed <= 2; ++seed) {
    CAPTURE(seed);
    Workload load(seed);
    for (int i = 0; i < 60; ++i) load.random_batch();
    check(load.history());
  }
}

TEST_CASE("multi-threaded execution matches single-threaded execution with durable sessions") {
  for (std::uint64_t seed = 1; seed <= 3; ++seed) {
    CAPTURE(seed);
    SessionWorkload load(seed);
    for (int i = 0; i < 60; ++i) load.random_batch();
    check(load.history());
  }
}

TEST_CASE("multi-threaded execution matches single-threaded execution while shards borrow memory for replies") {
  ReplierJournal<Replier> load(
      {.shards = 4, .message_bytes = 512, .idempotency_window_ms = 1000, .reply_bytes = 2U << 20U});
  for (std::uint64_t key = 0; key < 20'000; ++key) {
    load.add({.request = key, .actor = load.actor_in(key / 5000 % 4), .reply_bytes = key % 400, .principal = key % 64});
    if (key % 100 == 99) load.seal();
    if (key % 5000 == 4999) load.advance(2'000'000'000);
  }
  check(load.journal(), application<Replier>());
}

}  // namespace lockstep::executor_threads_test
