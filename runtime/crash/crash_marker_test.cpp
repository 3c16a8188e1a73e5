// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/crash_marker.hpp"

#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/testing/golden.hpp"
#include "journal/testing/scratch_directory.hpp"

namespace lockstep::crash_markers_test {

constexpr std::size_t file_bytes = 8320;

struct Directory {
  ScratchDirectory scratch;
  PosixDisk disk;

  CrashMarkers open(std::uint32_t shards = 0) { return must(CrashMarkers::open(disk, scratch.path(), shards)); }
};

void enter(CrashMarker& marker, std::uint64_t batch) {
  marker.invocation.id = {batch, 0, 1};
  marker.next_batch = batch;
  marker.step();
}

TEST_CASE_FIXTURE(Directory, "the next process learns what was running at a kill, but not at a crash") {
  enter(open().slots()[0], 7);
  CrashMarkers second = open();
  REQUIRE(second.interrupted().size() == 1);
  CHECK(second.interrupted()[0].id.batch == 7);
  enter(second.slots()[0], 7);
  enter(second.slots()[1], 7);
  second.slots()[1].has_crashed = 1;
  CHECK(open().interrupted().empty());
}

TEST_CASE_FIXTURE(Directory, "the executed batch is the highest that all executors of one process completed") {
  for (const std::uint64_t slowest : {8U, 3U}) {
    CrashMarkers markers = open();
    markers.slots()[0].next_batch = 20;
    markers.slots()[1].next_batch = slowest;
  }
  CHECK(open().executed_batch() == 7);
}

TEST_CASE_FIXTURE(Directory, "detached markers reach their file only when they are saved") {
  CrashMarkers live = open();
  REQUIRE(live.detach(disk, scratch.path()));
  enter(live.slots()[0], 7);
  CHECK(open().executed_batch() == 0);
  live.save();
  CHECK(open().executed_batch() == 6);
}

TEST_CASE_FIXTURE(Directory, "the crash marker file matches its golden file") {
  enter(open().slots()[0], 5);
  enter(open().slots()[1], 6);
  const auto memory = must(disk.map_shared(scratch.file(CrashMarkers::file_name), file_bytes));
  const std::span<const std::byte> bytes(memory.get(), file_bytes);
  CHECK(dump(bytes) == golden("runtime/crash/golden/crash_markers.hex", bytes));
}

TEST_CASE_FIXTURE(Directory, "a file without loads keeps its markers and then stores the loads") {
  using Loads = std::vector<std::uint64_t>;
  enter(open().slots()[0], 5);
  CHECK(CrashMarkers::read_shard_loads(disk, scratch.path(), 3) == Loads{0, 0, 0});
  CrashMarkers live = open(3);
  CHECK(live.executed_batch() == 4);
  REQUIRE(live.detach(disk, scratch.path()));
  live.shard_loads()[2].add(9);
  live.save();
  CHECK(CrashMarkers::read_shard_loads(disk, scratch.path(), 3) == Loads{0, 0, 9});
  CHECK(open(3).shard_loads()[2].value() == 9);
}

TEST_CASE_FIXTURE(Directory, "a corrupt crash marker file is reset") {
  enter(open().slots()[0], 5);
  must(disk.map_shared(scratch.file(CrashMarkers::file_name), file_bytes))[3] ^= std::byte{1};
  CHECK(open().executed_batch() == 0);
}

}  // namespace lockstep::crash_markers_test
