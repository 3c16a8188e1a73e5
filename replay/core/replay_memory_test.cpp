// SPDX-License-Identifier: Apache-2.0

/// Tests memory use and the reuse of batch buffers during replay.

#include <doctest/doctest.h>

#include <algorithm>
#include <cstring>
#include <random>

#include "base/testing/results.hpp"
#include "journal/testing/heap_count.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/memory_disk.hpp"
#include "replay/core/replay.hpp"
#include "runtime/testing/workload.hpp"

namespace lockstep::replay_memory_test {

using namespace testing;

const std::string directory = "data";

OwnedBatch aligned(const BatchView& batch) {
  OwnedBatch owned{*batch.header, AlignedBuffer(batch.payload.size())};
  if (!batch.payload.empty()) std::memcpy(owned.buffer.data(), batch.payload.data(), batch.payload.size());
  pad_for_journal(owned.buffer.span(), batch.payload.size());
  return owned;
}

/// Writes the first `batches` batches to a journal on `disk`.
void write_journal(MemoryDisk& disk, MemoryJournal& history, std::size_t batches) {
  std::vector<BatchHeader> appended;
  const auto schema = workload().schema();
  JournalOptions options = small_journal;
  options.segment_bytes = 256 << 10;
  options.max_batch_bytes = 64 << 10;
  auto run = must(JournalRun::start(disk, directory, appended, 5, options, schema));
  for (std::size_t i = 0; i < batches; ++i) REQUIRE(run->append(aligned(history.batch(i))));
  REQUIRE(run->settle());
  REQUIRE(run->writer().close());
}

struct Replayed {
  Checkpoint end;
  std::uint64_t peak_bytes = 0;
  std::uint64_t journal_bytes = 0;
};

/// Generates a random journal and replays it on the calling thread.
Replayed replay(std::uint64_t seed, std::size_t batches) {
  MemoryDisk disk;
  {
    Workload load(seed);
    for (std::size_t i = 0; i < batches; ++i) load.random_batch();
    write_journal(disk, load.history(), batches);
  }
  auto reader = must(JournalReader::open(disk, directory));
  Execution execution(workload(), workload_genesis(), {.executors = 2, .buffers = 4, .max_batch_bytes = 64U << 10U});
  ManualClock clock(0);
  reset_heap_peak();
  const std::uint64_t before = heap_count().live_bytes;
  ReplaySettings options;
  options.own_threads = false;
  const auto run = must(replay_journal(reader, execution, clock, options));
  REQUIRE(run.last.index == batches);
  return {run.final_state, heap_count().peak_bytes - before, disk.faults().bytes_read()};
}

TEST_CASE("T59: replay memory does not grow with journal length") {
  constexpr std::uint64_t slack_bytes = 128 << 10;
  const Replayed less = replay(1, 2000);  // The actors have reached their size by then.
  const Replayed more = replay(1, 5500);
  REQUIRE(more.journal_bytes > less.journal_bytes + 32 * slack_bytes);
  CHECK(more.peak_bytes <= less.peak_bytes + slack_bytes);
}

/// Polls executors in random order, with only two batch buffers.
class UnevenScheduler {
 public:
  UnevenScheduler(std::uint32_t executors, std::uint64_t seed)
      : random_(seed),
        execution_(workload(), workload_genesis(),
                   {.executors = executors, .buffers = buffers, .max_batch_bytes = 64U << 10U}) {}

  /// Feeds batches as buffers become free. Fills each released buffer with garbage to expose late reads.
  void run(MemoryJournal& history) {
    for (std::size_t i = 0; i < history.size();) {
      if (pool().can_open(i + 1)) {
        feed(history.batch(i++));
      } else {
        poll_one();
      }
      check_and_poison(history);
    }
    while (pool().executed_by_all() < history.size()) {
      poll_one();
      check_and_poison(history);
    }
    end_ = execution_.end(*history.batch(history.size() - 1).header);
  }
  [[nodiscard]] const Checkpoint& end() const { return end_; }
  [[nodiscard]] std::uint64_t held_back() const { return held_back_; }

 private:
  static constexpr std::uint32_t buffers = 2;

  BatchPool& pool() { return execution_.pool(); }

  void feed(const BatchView& batch) {
    const std::uint64_t index = batch.header->index;
    std::memcpy(pool().payload(index), batch.payload.data(), batch.payload.size());
    pool().header(index) = *batch.header;
    pool().publish_sealed(index);
    pool().publish_durable(index);
    pool().publish_committed(index);
    sealed_ = index;
  }

  /// Polls one random executor a few times.
  void poll_one() {
    const auto executor = static_cast<std::uint32_t>(random_() % execution_.executors());
    for (std::uint64_t iterations = 1 + random_() % 3; iterations > 0; --iterations)
      execution_.agent(executor).do_work({});
    while (execution_.collector().poll()) continue;
  }

  void check_and_poison(MemoryJournal& history) {
    const std::uint64_t passed = pool().executed_by_all();
    for (; poisoned_ < passed; ++poisoned_)
      std::memset(pool().payload(poisoned_ + 1), 0xEE, history.batch(poisoned_).payload.size());
    for (std::uint64_t index = passed + 1; index <= sealed_; ++index) {
      REQUIRE(std::ranges::equal(pool().view(index).payload, history.batch(index - 1).payload));
      REQUIRE_FALSE(pool().can_open(index + buffers));
      ++held_back_;
    }
  }

  std::mt19937_64 random_;
  Execution execution_;
  Checkpoint end_;
  std::uint64_t sealed_ = 0;
  std::uint64_t poisoned_ = 0;  ///< Last batch whose buffer was filled with garbage.
  std::uint64_t held_back_ = 0;
};

TEST_CASE("T59: a batch buffer stays intact until all executors finish the batch and is not read afterwards" *
          doctest::test_suite("campaign")) {
  for (std::uint64_t seed = 1; seed <= 4; ++seed) {
    CAPTURE(seed);
    Workload load(seed);
    for (int i = 0; i < 200; ++i) load.random_batch();
    UnevenScheduler alone(1, seed);
    alone.run(load.history());
    for (const std::uint32_t executors : {2U, 3U}) {
      CAPTURE(executors);
      UnevenScheduler some(executors, seed + executors);
      some.run(load.history());
      CHECK(some.end() == alone.end());
      CHECK(some.held_back() > 100);
    }
  }
}

}  // namespace lockstep::replay_memory_test
