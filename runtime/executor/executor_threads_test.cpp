// SPDX-License-Identifier: Apache-2.0
// Compares multi-threaded execution with a single executor.
#include <doctest/doctest.h>

#include <algorithm>
#include <atomic>
#include <memory>
#include <thread>
#include <vector>

#include "replay/inline_replayer.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/testing/session_workload.hpp"

namespace lockstep::executor_threads_test {

using namespace testing;

/// Drains a ring; returns how many frames there were.
std::size_t drain(ByteRing& ring) {
  std::size_t count = 0;
  for (; !ring.peek().empty(); ++count) ring.release();
  return count;
}

struct Node {
  Node(std::uint32_t executors, const Genesis& genesis)
      : message_rings(executors, 2048, 0), collector(genesis.shards, executors, genesis_digest(genesis)) {
    for (std::uint32_t index = 0; index < executors; ++index) {
      replies.push_back(std::make_unique<ByteRing>(2048));
      hosts.push_back(std::make_unique<Executor>(Executor::Options{.application = &workload(),
                                                                   .genesis = genesis,
                                                                   .index = index,
                                                                   .executors = executors,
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

  MessageRings message_rings;
  CheckpointCollector collector;
  std::vector<std::unique_ptr<ByteRing>> replies;
  std::vector<std::unique_ptr<Executor>> hosts;
  std::size_t reply_count = 0;
  std::vector<Checkpoint> checkpoints;
};

/// Checks that single-threaded and multi-threaded replay produce the same results.
void check(const MemoryJournal& history) {
  ByteRing ring(2048);
  std::size_t reply_count = 0;
  InlineReplayer one(workload(), workload_genesis(), {.replies = &ring});
  for (std::size_t i = 0; i < history.size(); ++i) {
    one.run(history.batch(i), [&] { reply_count += drain(ring); });
    reply_count += drain(ring);
  }
  for (const std::uint32_t executors : {2U, 4U}) {
    CAPTURE(executors);
    Node node(executors, workload_genesis());
    node.run(history);
    CHECK(node.checkpoints == one.checkpoints());
    CHECK(node.reply_count == reply_count);
    std::vector<ShardDigests> shards(workload_genesis().shards);
    for (const auto& host : node.hosts) host->digest_shards(shards);
    const Checkpoint end =
        combine(*history.batch(history.size() - 1).header, genesis_digest(workload_genesis()), shards);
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

}  // namespace lockstep::executor_threads_test
