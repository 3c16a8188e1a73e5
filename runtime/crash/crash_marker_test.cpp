// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/crash_marker.hpp"

#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/testing/golden.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "runtime/crash/request_quarantine.hpp"

namespace lockstep::crash_markers_test {

void mark_crashed(CrashMarker& marker, std::uint64_t batch) {
  marker.invocation.id = {batch, 0, 1};
  marker.string_key = StringKey::of("AAPL");
  marker.has_crashed = 1;
}

/// Simulates a crash of `executor` in the first invocation of `batch`.
void crash_at(const ScratchDirectory& scratch, std::uint32_t executor, std::uint64_t batch) {
  PosixDisk disk;
  auto crash_markers = must(CrashMarkers::open(disk, scratch.path()));
  mark_crashed(crash_markers.slots()[executor], batch);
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
  CHECK(poison.invocation.id.batch == 42);
  CHECK(poison.string_key.view() == "AAPL");
  CHECK(poison.count == 2);
  CHECK(poison_after(scratch)->count == 2);  // Reopening does not add a crash.
}

TEST_CASE("a skipped message is not reported as a poison message") {
  const ScratchDirectory scratch;
  for (const std::uint64_t batch : {7U, 9U, 9U, 7U}) crash_at(scratch, 0, batch);
  PosixDisk disk;
  auto crash_markers = must(CrashMarkers::open(disk, scratch.path()));
  CHECK(crash_markers.poison()->invocation.id.batch == 7);
  const InvocationId skipped[] = {{3, 0, 1}, {7, 0, 1}};
  REQUIRE(crash_markers.poison(skipped));
  CHECK(crash_markers.poison(skipped)->invocation.id.batch == 9);
  const InvocationId both[] = {{7, 0, 1}, {9, 0, 1}};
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

TEST_CASE("an invocation that is running when the process is killed does not count as a crash") {
  const ScratchDirectory scratch;
  for (int start = 0; start < 3; ++start) {
    PosixDisk disk;
    auto crash_markers = must(CrashMarkers::open(disk, scratch.path()));
    CHECK(crash_markers.interrupted().size() == (start == 0 ? 0 : 1));
    crash_markers.slots()[0].invocation.id = {7, 0, 1};
    crash_markers.slots()[0].step();
  }
  CHECK_FALSE(poison_after(scratch));
}

TEST_CASE("the executed batch is the highest that all executors of one process completed") {
  const ScratchDirectory scratch;
  PosixDisk disk;
  for (const std::uint64_t slowest : {8U, 3U}) {
    auto crash_markers = must(CrashMarkers::open(disk, scratch.path()));
    crash_markers.slots()[0].next_batch = 20;
    crash_markers.slots()[1].next_batch = slowest;
  }
  CHECK(CrashMarkers::inspect(disk, scratch.path())->executed_batch() == 7);
}

TEST_CASE("after a kill, committed batches count as executed unless an invocation had crashed or was hanging") {
  const ScratchDirectory scratch;
  PosixDisk disk;
  std::optional live = must(CrashMarkers::open(disk, scratch.path()));
  REQUIRE(live->detach(disk, scratch.path(), true));
  const auto executed_after_kill = [&] {
    auto found = must(CrashMarkers::inspect(disk, scratch.path()));
    found.assume_executed(9);
    return found.executed_batch();
  };
  CrashMarker& marker = live->slots()[0];
  marker.next_batch = 7;
  // The write to the marker has not reached the file.
  CHECK(CrashMarkers::inspect(disk, scratch.path())->executed_batch() == 0);
  marker.invocation.id = {7, 0, 1};
  marker.step();
  live->save();
  CHECK(executed_after_kill() == 9);
  SUBCASE("a hang") {
    live->save();
    CHECK(executed_after_kill() == 9);  // The handler does not count as hung yet. That takes many more save() calls.
    for (int i = 0; i < 100; ++i) live->save();
  }
  SUBCASE("a crash") {
    marker.step(), mark_crashed(marker, 7), live->save();
  }
  SUBCASE("a clean stop") {
    marker.step(), live.reset();
  }
  CHECK(executed_after_kill() == 6);
}

TEST_CASE("the crash marker file matches its golden file") {
  const ScratchDirectory scratch;
  crash_at(scratch, 0, 5);
  crash_at(scratch, 1, 6);
  PosixDisk disk;
  const auto memory = must(disk.map_shared(scratch.file(CrashMarkers::file_name), 33920));
  const std::span<const std::byte> bytes(memory.get(), 33920);
  CHECK(dump(bytes) == golden("runtime/crash/golden/crash_markers.hex", bytes));
}

TEST_CASE("crashes are counted per message and the earliest message with repeated crashes is reported") {
  const ScratchDirectory scratch;
  for (std::uint64_t batch = 1; batch <= 20; ++batch) crash_at(scratch, 0, batch);
  CHECK_FALSE(poison_after(scratch));
  for (int i = 0; i < 2; ++i) {
    PosixDisk disk;
    auto crash_markers = must(CrashMarkers::open(disk, scratch.path()));
    mark_crashed(crash_markers.slots()[0], 90);
    mark_crashed(crash_markers.slots()[1], 80);
  }
  REQUIRE(poison_after(scratch));
  CHECK(poison_after(scratch)->invocation.id.batch == 80);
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

TEST_CASE("forget(batch) keeps the crash counts of messages later than batch") {
  const ScratchDirectory scratch;
  for (const std::uint64_t batch : {7U, 5U, 7U}) {
    crash_at(scratch, 0, batch);
    PosixDisk disk;
    auto crash_markers = must(CrashMarkers::open(disk, scratch.path()));
    crash_markers.forget(6);
  }
  CHECK(poison_after(scratch)->invocation.id.batch == 7);
}

TEST_CASE("a corrupt crash marker file is reset") {
  const ScratchDirectory scratch;
  crash_at(scratch, 0, 5);
  crash_at(scratch, 0, 5);
  {
    PosixDisk disk;
    const auto memory = must(disk.map_shared(scratch.file(CrashMarkers::file_name), 33920));
    memory[3] ^= std::byte{1};
  }
  CHECK_FALSE(poison_after(scratch));
}

TEST_CASE("a skipped request is rejected, and after three skips its whole type is, for one principal and one hour") {
  const auto payload = [](const char* text) { return std::as_bytes(std::span(std::string_view(text))); };
  const ScratchDirectory scratch;
  PosixDisk disk;
  const auto skip = [&](std::uint64_t batch, const char* text) {
    must(CrashMarkers::open(disk, scratch.path()))
        .add_skipped({.invocation = {.id = {batch, 0, 1}},
                      .actor_type = 1,
                      .message_type = 2,
                      .key = 3,
                      .payload_hash = xxh3_64(payload(text)),
                      .principal = 7});
    return RequestQuarantine(must(CrashMarkers::open(disk, scratch.path())).skipped());
  };
  const Address actor{1, 0, 3}, other{1, 0, 4};
  skip(5, "a");
  skip(5, "a");
  const RequestQuarantine two = skip(6, "b");
  CHECK(two.rejects(actor, 2, payload("a"), 8, INT64_MAX));
  CHECK_FALSE(two.rejects(actor, 2, payload("c"), 7, 0));
  CHECK_FALSE(two.rejects(other, 2, payload("a"), 7, 0));
  const RequestQuarantine three = skip(7, "c");
  CHECK(three.rejects(other, 2, payload("d"), 7, 0));
  CHECK_FALSE(three.rejects(other, 2, payload("d"), 8, 0));
  CHECK_FALSE(three.rejects(other, 9, payload("d"), 7, 0));
  CHECK_FALSE(three.rejects(other, 2, payload("d"), 7, RequestQuarantine::type_period_ns));
}

}  // namespace lockstep::crash_markers_test
