// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/crash_markers.hpp"

#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/testing/scratch_directory.hpp"

namespace lockstep::crash_markers_test {

/// Simulates a crash while `executor` runs `seq` by leaving its marker set.
void crash_at(const ScratchDirectory& scratch, std::uint32_t executor, std::uint64_t seq) {
  PosixDisk disk;
  auto crash_markers = must(CrashMarkers::open(disk, scratch.path()));
  crash_markers.slots()[executor].enter(seq);
}

std::optional<CrashMarkers::Crashes> poison_after(const ScratchDirectory& scratch) {
  PosixDisk disk;
  auto crash_markers = must(CrashMarkers::open(disk, scratch.path()));
  return crash_markers.poison();
}

TEST_CASE("a message that crashes the node twice is reported as a poison message, even on different executors") {
  const ScratchDirectory scratch;
  crash_at(scratch, 0, 42);
  CHECK_FALSE(poison_after(scratch));
  crash_at(scratch, 3, 42);
  const auto poison = must(poison_after(scratch));
  CHECK(poison.seq == 42);
  CHECK(poison.count == 2);
  CHECK(poison_after(scratch)->count == 2);  // Reopening does not add a crash.
}

TEST_CASE("a message that the operator chose to skip is not reported as a poison message") {
  const ScratchDirectory scratch;
  for (const std::uint64_t seq : {7U, 9U, 9U, 7U}) crash_at(scratch, 0, seq);
  PosixDisk disk;
  auto crash_markers = must(CrashMarkers::open(disk, scratch.path()));
  CHECK(crash_markers.poison()->seq == 7);
  const std::uint64_t skipped[] = {3, 7};
  REQUIRE(crash_markers.poison(skipped));
  CHECK(crash_markers.poison(skipped)->seq == 9);
  const std::uint64_t both[] = {7, 9};
  CHECK_FALSE(crash_markers.poison(both));
}

TEST_CASE("inspection counts crashes without modifying the file") {
  const ScratchDirectory scratch;
  PosixDisk disk;
  CHECK_FALSE(CrashMarkers::inspect(disk, scratch.path())->poison());
  crash_at(scratch, 0, 42);
  crash_at(scratch, 1, 42);
  for (int i = 0; i < 3; ++i) CHECK(CrashMarkers::inspect(disk, scratch.path())->poison()->count == 2);
  CHECK(poison_after(scratch)->count == 2);
  CHECK_FALSE(CrashMarkers::inspect(disk, scratch.path() + "/nowhere"));
}

TEST_CASE("an exit between handler calls does not count as a crash") {
  const ScratchDirectory scratch;
  for (int start = 0; start < 3; ++start) {
    PosixDisk disk;
    auto crash_markers = must(CrashMarkers::open(disk, scratch.path()));
    crash_markers.slots()[0].enter(7);
    crash_markers.slots()[0].leave();
  }
  CHECK_FALSE(poison_after(scratch));
}

TEST_CASE("crashes are counted per message and the earliest message with repeated crashes is reported") {
  const ScratchDirectory scratch;
  for (std::uint64_t seq = 1; seq <= 20; ++seq) crash_at(scratch, 0, seq);
  CHECK_FALSE(poison_after(scratch));
  for (int i = 0; i < 2; ++i) {
    PosixDisk disk;
    auto crash_markers = must(CrashMarkers::open(disk, scratch.path()));
    crash_markers.slots()[0].enter(90);
    crash_markers.slots()[1].enter(80);
  }
  REQUIRE(poison_after(scratch));
  CHECK(poison_after(scratch)->seq == 80);
}

TEST_CASE("forget() clears crash counts") {
  const ScratchDirectory scratch;
  crash_at(scratch, 0, 5);
  {
    PosixDisk disk;
    auto crash_markers = must(CrashMarkers::open(disk, scratch.path()));
    crash_markers.forget();
  }
  crash_at(scratch, 0, 5);
  CHECK_FALSE(poison_after(scratch));
}

TEST_CASE("forget(seq) keeps the crash counts of messages later than seq") {
  const ScratchDirectory scratch;
  for (const std::uint64_t seq : {7U, 5U, 7U}) {
    crash_at(scratch, 0, seq);
    PosixDisk disk;
    auto crash_markers = must(CrashMarkers::open(disk, scratch.path()));
    crash_markers.forget(6);
  }
  CHECK(poison_after(scratch)->seq == 7);
}

TEST_CASE("a corrupt crash marker file is reset") {
  const ScratchDirectory scratch;
  crash_at(scratch, 0, 5);
  crash_at(scratch, 0, 5);
  {
    PosixDisk disk;
    const auto memory = must(disk.map_shared(scratch.file(CrashMarkers::file_name), 8320));
    memory[3] ^= std::byte{1};
  }
  CHECK_FALSE(poison_after(scratch));
}

}  // namespace lockstep::crash_markers_test
