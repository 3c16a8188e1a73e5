// SPDX-License-Identifier: Apache-2.0

/// Checks that the memory needed to read a journal does not grow with its length.

#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/repair/skips.hpp"
#include "journal/testing/heap_count.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::memory_test {

const std::string directory = "data";
constexpr std::uint32_t batch_bytes = 12000;

struct Size {
  std::uint64_t segment_bytes;
  std::size_t segments;
};

/// Writes and closes a journal of the given size. Returns the number of batches.
std::uint64_t write_journal(MemoryDisk& disk, const Size& size) {
  std::vector<BatchHeader> history;
  JournalOptions options = small_journal;
  options.segment_bytes = size.segment_bytes;
  options.max_record_bytes = 16 << 10;
  {
    auto run = must(JournalRun::start(disk, directory, history, 3, options));
    while (run->writer().counters().segments <= size.segments) REQUIRE(run->append(run->maker().make({batch_bytes})));
    REQUIRE(run->settle());
    REQUIRE(run->writer().close());
  }
  const HardState identity = load_hard_state(disk, directory).value();
  REQUIRE(HashLog::open(disk, directory, identity.cluster_id, identity.replica_id, history.size()));
  // Make read_skips() scan the whole journal. It does so only if an operator has skipped a message, so record a skip.
  const InvocationId skipped{history.back().index, 0, 1};
  REQUIRE(skip_offline(disk, directory, skipped, {skipped, 1}));
  return history.size();
}

/// Returns the peak additional heap usage of `work`, in bytes.
template <class Work>
std::uint64_t peak_of(Work&& work) {
  reset_heap_peak();
  const std::uint64_t before = heap_count().live_bytes;
  work();
  return heap_count().peak_bytes - before;
}

struct Peaks {
  std::uint64_t reader = 0;
  std::uint64_t inspection = 0;
  std::uint64_t skips = 0;
  std::uint64_t start = 0;
};

Peaks measure(const Size& size) {
  MemoryDisk disk;
  const std::uint64_t batches = write_journal(disk, size);
  Peaks peaks;
  peaks.reader = peak_of([&] {
    auto reader = must(JournalReader::open(disk, directory));
    for (std::uint64_t i = 1; i <= batches; ++i) {
      const auto batch = must(reader.next());
      REQUIRE(batch);
      // Other reader calls must not invalidate the returned batch.
      REQUIRE(reader.position().index == batch->header->index);
      static_cast<void>(reader.schema(0));
      REQUIRE_FALSE(batch_defect(*batch));
    }
    REQUIRE_FALSE(*reader.next());
  });
  peaks.inspection = peak_of([&] {
    const auto info = must(inspect_journal(disk, directory, InspectDepth::records));
    REQUIRE(info.last.index == batches);
  });
  peaks.skips = peak_of([&] { REQUIRE(read_skips(disk, directory)->all.size() == 1); });
  peaks.start = peak_of([&] {
    const auto recovered = must(recover(disk, {.directory = directory}));
    REQUIRE(recovered.position.index == batches);
  });
  return peaks;
}

/// Heap usage may grow by this much for each segment, to hold metadata such as its name and index range.
constexpr std::uint64_t bytes_for_a_segment = 1024;
constexpr std::uint64_t slack_bytes = 16 << 10;

void check_bounded(const Size& small, const Size& large) {
  const Peaks less = measure(small);
  const Peaks more = measure(large);
  const std::uint64_t allowed = slack_bytes + bytes_for_a_segment * (large.segments - small.segments);
  CHECK(more.reader <= less.reader + allowed);
  CHECK(more.inspection <= less.inspection + allowed);
  CHECK(more.skips <= less.skips + allowed);
  CHECK(more.start <= less.start + allowed);
  // The reader needs only its 1 MiB read-ahead buffer, plus a second copy while that buffer grows.
  CHECK(less.reader > batch_bytes);
  CHECK(more.reader < (3U << 20U));
}

TEST_CASE("T59: memory for reading, inspection and recovery grows by at most 1 KiB per segment") {
  check_bounded({.segment_bytes = min_segment_bytes, .segments = 8},
                {.segment_bytes = min_segment_bytes, .segments = 64});
}

TEST_CASE("T59: memory for reading, inspection and recovery is independent of segment size") {
  check_bounded({.segment_bytes = 4 << 20, .segments = 1}, {.segment_bytes = 32 << 20, .segments = 1});
}

}  // namespace lockstep::memory_test
