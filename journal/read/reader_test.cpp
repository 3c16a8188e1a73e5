// SPDX-License-Identifier: Apache-2.0
#include "journal/read/reader.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <cstring>
#include <ranges>

#include "base/testing/results.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/memory_disk.hpp"
#include "journal/testing/scratch_directory.hpp"

namespace lockstep::reader_test {

const std::string directory = "data";

TEST_CASE("T65: a reader follows a live journal across segments and sees each batch once it is written") {
  const ScratchDirectory scratch;
  const std::string data = scratch.file("data");
  PosixDisk disk;
  PosixDisk readers_disk;
  std::vector<BatchHeader> history;
  auto run = must(JournalRun::start(disk, data, history, 4));
  auto reader = must(JournalReader::open(readers_disk, data));
  CHECK_FALSE(reader.next().value());
  for (int i = 0; i < 60; ++i) {
    REQUIRE(run->append_random());
    if (i % 3 != 0) continue;
    REQUIRE(run->settle());
    while (reader.position().index < history.size()) {
      const auto batch = must(reader.next());
      REQUIRE(batch);
      CHECK(std::memcmp(batch->header, &history[reader.position().index - 1], sizeof(BatchHeader)) == 0);
    }
    CHECK_FALSE(reader.next().value());
    const auto info = must(inspect_journal(readers_disk, data, InspectDepth::records));
    CHECK(info.valid());
    CHECK(info.last.index == history.size());
  }
}

TEST_CASE("a reader reaches the end of a journal that grows while the reader examines its tail") {
  struct SlowDisk : PosixDisk {
    Result<std::vector<std::string>> list(const std::string& path) override {
      if (meanwhile) meanwhile();
      return PosixDisk::list(path);
    }
    std::function<void()> meanwhile;
  } readers_disk;
  const ScratchDirectory scratch;
  PosixDisk disk;
  std::vector<BatchHeader> history;
  auto run = must(JournalRun::start(disk, scratch.file("data"), history));
  REQUIRE(run->write_batch({8}));
  auto reader = must(JournalReader::open(readers_disk, scratch.file("data")));
  readers_disk.meanwhile = [&] { REQUIRE((history.size() == 6 || run->write_batch({8}))); };
  while (must(reader.next())) continue;
  CHECK(reader.position().index == 2);
}

/// A disk and the headers of the batches written to it.
struct EmptyDisk {
  MemoryDisk disk;
  std::vector<BatchHeader> history;
};

TEST_CASE_FIXTURE(EmptyDisk, "a reader at the end of the journal continues after the writer restarts") {
  auto first = must(JournalRun::start(disk, directory, history, 1));
  REQUIRE(first->append_durable(1));
  auto reader = must(JournalReader::open(disk, directory));
  REQUIRE(reader.next().value());
  CHECK_FALSE(reader.next().value());
  first.reset();
  auto second = must(JournalRun::start(disk, directory, history, 2));
  CHECK_FALSE(reader.next().value());
  REQUIRE(second->append_durable(1));
  const auto batch = must(reader.next());
  REQUIRE(batch);
  CHECK(batch->header->index == 2);
}

TEST_CASE_FIXTURE(EmptyDisk, "a reader can start at any batch") {
  auto run = must(JournalRun::start(disk, directory, history));
  REQUIRE(run->append_durable(40));
  for (std::uint64_t from = 1; from <= 41; ++from) {
    auto reader = must(JournalReader::open(disk, directory, from));
    const JournalPosition position_before_next = reader.position();
    const auto batch = must(reader.next());
    if (from <= 40) CHECK(batch->header->index == from);
    if (from == 41) CHECK_FALSE(batch);
    // An incremental seek reaches the same position.
    auto incremental = must(JournalReader::begin(disk, directory, from));
    std::uint64_t iterations = 1;
    for (; !incremental.pass(1).value(); ++iterations) CHECK(incremental.next_index() == from);
    CHECK(iterations <= from);
    CHECK(incremental.position() == position_before_next);
  }
}

TEST_CASE_FIXTURE(EmptyDisk, "a reader stops at a torn tail and reports it, but fails on earlier corruption") {
  auto run = must(JournalRun::start(disk, directory, history));
  for (int i = 0; i < 4; ++i) {
    REQUIRE(run->write_batch({5000}));
  }
  const std::string path = directory + "/" + segment_name(1);
  constexpr std::uint64_t batch_bytes = block_total_bytes(record_bytes(5000));
  const std::uint64_t last = sizeof(SegmentHeader) + 3 * batch_bytes;
  const auto original = std::vector(disk.bytes(path).begin(), disk.bytes(path).end());

  disk.overwrite(path, last + 2 * disk_block_bytes, std::vector<std::byte>(512));
  CHECK(read_and_compare(disk, directory, history).value() == 3);
  auto reader = JournalReader::open(disk, directory, 4);
  CHECK_FALSE(reader->next().value());
  REQUIRE(reader->tail());
  CHECK(reader->tail()->tail == TailClass::torn);
  CHECK(reader->tail()->index == 4);
  CHECK(reader->tail()->offset == last + 2 * disk_block_bytes);

  disk.put(path, original);
  disk.overwrite(path, sizeof(SegmentHeader) + 5000, std::vector<std::byte>(512));
  check_error(read_and_compare(disk, directory, history), ErrorCode::corrupt, "block 1, batch 1: corrupt");
}

TEST_CASE_FIXTURE(EmptyDisk, "T65: inspection reports every corrupt block") {
  auto run = must(JournalRun::start(disk, directory, history));
  for (int i = 0; i < 60; ++i) REQUIRE(run->append(run->maker().make({5000})));
  REQUIRE(run->settle());
  const auto info = must(inspect_journal(disk, directory, InspectDepth::records));
  CHECK(info.valid());
  CHECK(info.last.index == 60);
  std::uint64_t batches = 0;
  for (const SegmentInfo& segment : info.segments) batches += segment.batches;
  CHECK(batches == 60);

  constexpr std::uint64_t batch_bytes = block_total_bytes(record_bytes(5000));
  const std::string first = directory + "/" + segment_name(1);
  const std::string second = directory + "/" + segment_name(2);
  disk.overwrite(first, sizeof(SegmentHeader) + batch_bytes + 6000, std::vector(1, std::byte{0xee}));
  disk.overwrite(first, sizeof(SegmentHeader) + 3 * batch_bytes + 100, std::vector(1, std::byte{0xee}));
  disk.overwrite(second, sizeof(SegmentHeader) + 2 * batch_bytes + 6000, std::vector(1, std::byte{0xee}));
  const auto corrupt = must(inspect_journal(disk, directory, InspectDepth::records));
  CHECK_FALSE(corrupt.valid());
  REQUIRE(corrupt.findings.size() == 3);
  CHECK((corrupt.findings[0].file == first && corrupt.findings[0].block == 2));
  CHECK((corrupt.findings[1].file == first && corrupt.findings[1].block == 4));
  CHECK((corrupt.findings[2].file == second && corrupt.findings[2].block == 3));
  CHECK(corrupt.last.index == 1);
  std::uint64_t readable = 0;
  for (const SegmentInfo& segment : corrupt.segments) readable += segment.batches;
  CHECK(readable == 57);
}

TEST_CASE_FIXTURE(EmptyDisk,
                  "reader and recovery do not mistake a segment truncated to its header for a preallocated one") {
  {
    auto run = must(JournalRun::start(disk, directory, history));
    for (int i = 0; i < 60; ++i) REQUIRE(run->append(run->maker().make({5000})));
    REQUIRE(run->settle());
  }
  const auto info = must(inspect_journal(disk, directory, InspectDepth::records));
  const auto last = std::ranges::find_if(std::views::reverse(info.segments),
                                         [](const SegmentInfo& segment) { return segment.batches > 0; });
  REQUIRE(last->segment_id > 1);
  const std::string path = directory + "/" + segment_name(last->segment_id);
  const auto header = disk.bytes(path).first(sizeof(SegmentHeader));
  disk.put(path, {header.begin(), header.end()});

  auto reader = must(JournalReader::open(disk, directory));
  auto batch = reader.next();
  while (batch && *batch) batch = reader.next();
  CHECK(reader.position().index < history.size());
  REQUIRE((!batch || reader.tail()));
  CHECK((batch ? reader.tail()->evidence : batch.error().message).find("shorter than its allocated size") !=
        std::string::npos);
  CHECK_FALSE(inspect_journal(disk, directory, InspectDepth::records)->valid());
  CHECK_FALSE(JournalRun::start(disk, directory, history, 2));
}

TEST_CASE_FIXTURE(EmptyDisk, "T25: a reader detects a missing or replaced segment") {
  {
    auto run = must(JournalRun::start(disk, directory, history));
    REQUIRE(run->append_durable(40));
  }
  const auto ids = list_journal(disk, directory)->segments;
  SUBCASE("the oldest segment is missing") {
    REQUIRE(disk.remove(directory + "/" + segment_name(1)));
    for (const std::uint64_t from : {0U, 1U}) {
      check_error(JournalReader::open(disk, directory, from), ErrorCode::corrupt, segment_name(1) + " is missing");
    }
  }
  SUBCASE("a preallocated segment replaces the last used one") {
    const std::uint64_t last_used = ids[ids.size() - 1 - small_journal.preallocated_segments];
    REQUIRE(disk.rename(directory + "/" + segment_name(ids.back()), directory + "/" + segment_name(last_used)));
    check_error(read_and_compare(disk, directory, history), ErrorCode::corrupt);
  }
}

TEST_CASE("the error for a directory without a journal names the directory") {
  MemoryDisk disk;
  REQUIRE(disk.make_directory(directory));
  CHECK(must_fail(JournalReader::open(disk, directory)).message.contains("data contains no journal"));
  CHECK_FALSE(inspect_journal(disk, directory, InspectDepth::blocks));
}

}  // namespace lockstep::reader_test
