// SPDX-License-Identifier: Apache-2.0
#include "journal/write/writer.hpp"

#include <doctest/doctest.h>

#include <cerrno>

#include "base/testing/results.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/segments.hpp"

namespace lockstep::writer_test {

using namespace test_journal;

/// Returns the record length that gives a single-record batch of `payload_bytes`.
constexpr std::uint32_t length_for(std::uint32_t payload_bytes) {
  return payload_bytes - static_cast<std::uint32_t>(sizeof(RecordHeader));
}

/// Largest payload that fits in a 64 KiB segment with the segment header, block header and closing SEAL block.
constexpr std::uint32_t filling_payload = min_segment_bytes - 3 * disk_block_bytes;
static_assert(block_total_bytes(filling_payload) == min_segment_bytes - 2 * disk_block_bytes);
constexpr JournalOptions large_batches{
    .segment_bytes = min_segment_bytes, .max_inflight = 4, .max_batch_bytes = filling_payload};

std::vector<BlockType> block_types(const MemoryDisk& disk, std::uint64_t segment_id) {
  std::vector<BlockType> types;
  for (const LocatedBlock& block : blocks_of(disk, segment_path(segment_id))) types.push_back(block.header.type);
  return types;
}

struct Run {
  explicit Run(const JournalOptions& options = small_journal, std::span<const std::byte> schema = {}) {
    run = must(JournalRun::start(disk, directory, history, 1, options, schema));
  }
  MemoryDisk disk;
  std::vector<BatchHeader> history;
  std::unique_ptr<JournalRun> run;
};

TEST_CASE("a vote does not wait for a segment preallocation") {
  Run fixture;
  JournalWriter& writer = fixture.run->writer();
  fixture.disk.complete_only(0);
  fixture.run->poll();
  REQUIRE(fixture.disk.in_flight() == 1);
  writer.maintenance().request_vote(7, 2);
  fixture.run->poll();
  CHECK(fixture.disk.in_flight() == 2);
  fixture.disk.complete_only(UINT64_MAX);
  REQUIRE(fixture.run->wait_for_capacity());
  CHECK(writer.hard_state().term == 7);
  CHECK(writer.hard_state().newest_segment_id == 1);
}

TEST_CASE("T53: a batch can fill a segment exactly, and one more sector starts a new segment") {
  Run exact(large_batches);
  REQUIRE(exact.run->write_batch({length_for(filling_payload)}));
  CHECK(block_types(exact.disk, 1) == std::vector{BlockType::batch});
  REQUIRE(exact.run->write_batch({}));
  CHECK(block_types(exact.disk, 1) == std::vector{BlockType::batch, BlockType::seal});
  CHECK(block_types(exact.disk, 2) == std::vector{BlockType::batch});
  CHECK(read_and_compare(exact.disk, directory, exact.history).value() == 2);

  Run longer(large_batches);
  REQUIRE(longer.run->append(longer.run->maker().make({})));
  REQUIRE(longer.run->write_batch({length_for(filling_payload)}));
  CHECK(block_types(longer.disk, 1) == std::vector{BlockType::batch, BlockType::seal});
  CHECK(block_types(longer.disk, 2) == std::vector{BlockType::batch});
  CHECK(read_and_compare(longer.disk, directory, longer.history).value() == 2);
}

TEST_CASE("T55: batches of every size around a sector boundary are read back unchanged") {
  Run every;
  for (std::uint32_t length = 0; length <= disk_block_bytes + 16; ++length)
    REQUIRE(every.run->append(every.run->maker().make({length})));
  for (std::uint32_t length = disk_block_bytes; length <= 2 * disk_block_bytes + 16; length += 16)
    REQUIRE(every.run->append(every.run->maker().make({length})));
  REQUIRE(every.run->append(every.run->maker().make({0, 0, 0})));
  REQUIRE(every.run->write_batch({}));
  CHECK(read_and_compare(every.disk, directory, every.history).value() == every.history.size());
}

TEST_CASE("segments are filled with zeros only while the blocks are small") {
  Run fixture({.segment_bytes = 1 << 20, .max_batch_bytes = 64 << 10});
  const auto write_segments = [&](std::uint64_t segments, std::uint32_t record_length) {
    const std::uint64_t zeroed_bytes = fixture.disk.zeroed_bytes();
    const JournalCounters& counters = fixture.run->writer().counters();
    for (const std::uint64_t end = counters.segments + segments; counters.segments < end;)
      REQUIRE(fixture.run->write_batch({record_length}));
    return fixture.disk.zeroed_bytes() - zeroed_bytes;
  };
  write_segments(8, 60'000);
  CHECK(write_segments(5, 60'000) == 0);
  CHECK(write_segments(4, 48) > 1 << 20);
  write_segments(8, 60'000);
  CHECK(write_segments(5, 60'000) == 0);
  CHECK(read_and_compare(fixture.disk, directory, fixture.history).value() == fixture.history.size());
}

TEST_CASE("at most max_inflight blocks are submitted but not durable") {
  Run run;
  REQUIRE(run.run->wait_for_capacity());
  for (int i = 0; i < 4; ++i) {
    REQUIRE(run.run->writer().can_append());
    REQUIRE(run.run->append_random());
  }
  CHECK_FALSE(run.run->writer().can_append());
  CHECK(run.run->writer().durable_index() == 0);
  REQUIRE(run.run->settle());
  CHECK(run.run->writer().can_append());
}

TEST_CASE("T41: written batches become durable together after one sync") {
  Run run;
  for (int i = 0; i < 10; ++i) run.run->poll();
  for (int i = 0; i < 4; ++i) REQUIRE(run.run->append(run.run->maker().make({100})));
  run.run->poll();
  CHECK(run.run->writer().written_index() == 4);
  CHECK(run.run->writer().durable_index() == 0);
  run.run->poll();
  CHECK(run.run->writer().durable_index() == 4);
  CHECK(run.run->writer().counters().syncs == 1);
}

TEST_CASE("one durability marker (MARK block) is written 1 ms after the last batch becomes durable") {
  Run run;
  REQUIRE(run.run->append_durable(1));
  for (int i = 0; i < 5; ++i) run.run->poll();
  CHECK(block_types(run.disk, 1) == std::vector{BlockType::batch});
  CHECK(run.run->writer().deadline_ns() < INT64_MAX);
  run.run->advance(1'000'000);
  for (int i = 0; i < 5; ++i) run.run->poll();
  run.run->advance(50'000'000);
  for (int i = 0; i < 5; ++i) run.run->poll();
  CHECK(block_types(run.disk, 1) == std::vector{BlockType::batch, BlockType::mark});
  CHECK(run.run->writer().deadline_ns() == INT64_MAX);
}

TEST_CASE("a durability marker waits longer only while peers can repair the tail") {
  Run run;
  const auto marks_after = [&](std::int64_t pause_ns) {
    REQUIRE(run.run->append_durable(1));
    run.run->advance(pause_ns);
    for (int i = 0; i < 5; ++i) run.run->poll();
    return run.run->writer().counters().marks;
  };

  run.run->writer().set_replicated(true);
  CHECK(marks_after(10'000'000) == 0);
  CHECK(marks_after(20'000'000) == 1);

  run.run->writer().set_replicated(false);
  CHECK(marks_after(1'000'000) == 2);
}

TEST_CASE("close() writes a durability marker, or an end-of-segment block if the segment is full") {
  Run run;
  REQUIRE(run.run->append_random());
  REQUIRE(run.run->writer().close());
  CHECK(block_types(run.disk, 1) == std::vector{BlockType::batch, BlockType::mark});

  Run full(large_batches);
  REQUIRE(full.run->append(full.run->maker().make({length_for(filling_payload)})));
  REQUIRE(full.run->writer().close());
  CHECK(block_types(full.disk, 1) == std::vector{BlockType::batch, BlockType::seal});
}

TEST_CASE("every used segment starts with a SCHEMA block") {
  const std::vector<std::byte> schema(4500, std::byte{3});
  Run run(small_journal, schema);
  REQUIRE(run.run->append_durable(40));
  const auto info = must(inspect_journal(run.disk, directory, InspectDepth::records));
  CHECK(info.schema_ids == std::vector{schema_id_of(schema)});
  for (const SegmentInfo& segment : info.segments)
    if (!segment.preallocated) CHECK(block_types(run.disk, segment.segment_id).front() == BlockType::schema);
}

TEST_CASE("T36: a full disk pauses appends until space is free") {
  Run run;
  for (int i = 0; i < 5; ++i) run.run->poll();
  run.disk.set_free_bytes(0);
  std::uint64_t appended = 0;
  while (run.run->append_random()) ++appended;
  CHECK(appended > 10);
  CHECK_FALSE(run.run->writer().failure());
  REQUIRE(run.run->writer().out_of_space());
  CHECK(run.run->writer().out_of_space()->code == ErrorCode::full);
  CHECK(run.run->settle());

  run.disk.set_free_bytes(UINT64_MAX);
  run.run->advance(small_journal.space_retry_ns);
  for (int i = 0; i < 20; ++i) REQUIRE(run.run->append(run.run->maker().make({100})));
  REQUIRE(run.run->settle());
  CHECK_FALSE(run.run->writer().out_of_space());
}

TEST_CASE("T36: ENOSPC on a write to preallocated space is fatal") {
  Run run;
  REQUIRE(run.run->append_random());
  for (int i = 0; i < 10; ++i) run.run->poll();
  run.disk.fail_at(1, MemoryDisk::Fault::error, ENOSPC);
  REQUIRE(run.run->append_random());
  CHECK_FALSE(run.run->settle());
  REQUIRE(run.run->writer().failure());
  CHECK(run.run->writer().failure()->message.find("cannot write block 2 at offset 8192") != std::string::npos);
  CHECK(run.run->writer().failure()->message.find("No space left on device (errno 28)") != std::string::npos);
}

TEST_CASE("close waits for in-flight writes even after a failure") {
  Run run;
  for (int i = 0; i < 10; ++i) run.run->poll();
  run.disk.shuffle_completions();
  run.disk.fail_at(1, MemoryDisk::Fault::error, EIO);
  for (int i = 0; i < 4; ++i) REQUIRE(run.run->append_random());
  while (!run.run->writer().failure()) run.run->poll();
  int iterations = 0;
  const auto closed = run.run->writer().close([&] { ++iterations; });
  REQUIRE_FALSE(closed);
  CHECK(closed.error().message == run.run->writer().failure()->message);
  CHECK(run.disk.in_flight() == 0);
  CHECK(run.run->writer().durable_index() == 0);
}

TEST_CASE("a batch whose payload changed after its digest was computed is not stored") {
  Run run;
  OwnedBatch batch = run.run->maker().make({500});
  batch.buffer.data()[100] ^= std::byte{1};
  REQUIRE(run.run->append(std::move(batch)));
  REQUIRE(run.run->writer().failure());
  CHECK(run.run->writer().failure()->code == ErrorCode::corrupt);
  CHECK(run.run->writer().durable_index() == 0);
}

TEST_CASE("open rejects invalid options") {
  MemoryDisk disk;
  const auto rejects = [&](JournalOptions options) {
    auto recovered = must(recover(disk, {.directory = directory}));
    const auto writer = JournalWriter::open(disk, std::move(recovered), options, {});
    return !writer && writer.error().code == ErrorCode::usage;
  };
  CHECK(rejects({.segment_bytes = 64 << 10, .max_batch_bytes = 64 << 10}));
  CHECK(rejects({.segment_bytes = (64 << 20) + 1}));
  CHECK(rejects({.segment_bytes = std::uint64_t{2} << 30}));
  CHECK(rejects({.max_inflight = 0}));
  CHECK(rejects({.max_inflight = max_inflight_limit + 1}));
  CHECK(rejects({.max_batch_bytes = batch_bytes_limit + 4096}));
}

TEST_CASE("a synced write commits a lone batch with one completion, and does not cover the next batch") {
  MemoryDisk disk;
  std::vector<BatchHeader> history;
  const auto run = must(JournalRun::start(disk, directory, history, 1, packed_journal));
  for (int i = 0; i < 20; ++i) run->poll();
  REQUIRE(run->append_small());
  REQUIRE(run->append_small());
  run->poll();
  CHECK(run->writer().written_index() == 2);
  CHECK(run->writer().durable_index() == 1);
  MemoryDisk left = disk.after_power_cut([](std::size_t) { return false; });
  CHECK(must(read_and_compare(left, directory, history)) == 1);
}

}  // namespace lockstep::writer_test
