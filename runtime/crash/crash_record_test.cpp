// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/crash_record.hpp"

#include <doctest/doctest.h>

#include <fstream>
#include <sstream>

#include "base/testing/results.hpp"
#include "journal/repair/skips.hpp"
#include "journal/testing/golden.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::crash_record_test {

/// One run of a node, which has replayed its journal up to `replayed`.
struct Process {
  Process(MemoryDisk& disk, std::uint64_t replayed, const CrashFile::Start& start = {})
      : pool({.buffers = 2, .max_batch_bytes = 4096, .last_index = replayed}), gate(pool) {
    REQUIRE(disk.make_directory("/d"));
    file = must(CrashFile::open(disk, "/d", start));
    file->watch(gate);
  }
  void serve() const { REQUIRE(file->begin_serving(true)); }
  void crash_in(std::uint64_t batch) const {
    file->store_crash({.invocation = {.id = {batch, 0, 1}}, .chain = {3, 4}, .string_key = StringKey::of("AAPL")});
  }

  BatchPool pool;
  ReleaseGate gate;
  std::unique_ptr<CrashFile> file;
};

CrashRecord after_power_cut(const MemoryDisk& disk) {
  MemoryDisk left = disk.after_power_cut([](std::size_t) { return false; });
  return must(CrashFile::read(left, "/d"));
}

TEST_CASE("two crashes before the batch of the first has finished halt the node") {
  MemoryDisk disk;
  Process(disk, 41).crash_in(42);
  CHECK_FALSE(after_power_cut(disk).crash.halts());
  Process(disk, 41).crash_in(42);
  for (int start = 0; start < 2; ++start) {  // Reopening does not add a crash.
    const Crash crash = Process(disk, 41).file->crash();
    CHECK(crash.count == 2);
    CHECK(crash.invocation.id.batch == 42);
    CHECK(crash.string_key.view() == "AAPL");
  }
}

TEST_CASE("a member that has crashed waits until a later verdict, whatever else changes") {
  MemoryDisk disk;
  Process(disk, 41).crash_in(42);
  REQUIRE(CrashFile::forget_crash(disk, "/d"));
  REQUIRE(Process(disk, 41, {.conditions = 1}).file->begin_serving(false));
  CHECK(after_power_cut(disk).wait.is_waiting == 1);
  CHECK(after_power_cut(disk).wait.handled_batch == 42);
  CHECK(Process(disk, 41, {.is_standalone = true}).file->wait().is_waiting == 0);

  REQUIRE(Process(disk, 41).file->note_verdict(50, /*ends_wait=*/true, /*is_skip=*/false));
  CHECK(after_power_cut(disk).wait.is_waiting == 0);

  Process(disk, 41).crash_in(42);
  CHECK(after_power_cut(disk).wait.handled_batch == 50);  // That verdict does not end the next wait.
}

TEST_CASE("an operator's order ends with its wait") {
  MemoryDisk disk;
  const Process process(disk, 4);
  process.crash_in(5);
  CrashRecord ordered = after_power_cut(disk);
  ordered.wait.ordered_skip = {5, 0, 1};
  ordered.checksum = xxh3_64(object_bytes(ordered).subspan(sizeof ordered.checksum));
  disk.overwrite("/d/crashrecord", 0, object_bytes(ordered));

  const Process fenced(disk, 4);
  REQUIRE(fenced.file->wait().ordered_skip.is_valid());
  REQUIRE(fenced.file->note_verdict(9, /*ends_wait=*/true, /*is_skip=*/false));
  REQUIRE(fenced.file->join_wait(20, 18, 0));
  CHECK_FALSE(fenced.file->wait().ordered_skip.is_valid());
}

TEST_CASE("a peer is absent if contact ended before the batch, until it connects again") {
  MemoryDisk disk;
  {
    const Process process(disk, 41, {.journal_end = 30});
    process.file->note_committed_earlier(35);
    for (const std::uint64_t peer : {1U, 2U, 3U}) REQUIRE(process.file->note_connected(peer));
    process.file->note_disconnected(1, 41);
    process.file->note_disconnected(2, 42);
    process.crash_in(42);
  }
  const auto absent = [&] { return after_power_cut(disk).wait.absences.nodes & 0b11110U; };
  CHECK(absent() == 0b10010U);

  // This process hears of no leader, so it knows only the stored absences.
  Process(disk, 41, {.journal_end = 45}).crash_in(43);
  CHECK(absent() == 0b10010U);

  REQUIRE(Process(disk, 41).file->note_connected(1));
  CHECK(absent() == 0b10000U);
  CHECK(has_node(after_power_cut(disk).wait.excused, 1));

  Process(disk, 30, {.journal_end = 45}).crash_in(40);
  CHECK(absent() == 0);
}

TEST_CASE("crashes in batches that then finish do not add up") {
  MemoryDisk disk;
  for (std::uint64_t batch = 1; batch <= 20; ++batch) Process(disk, batch - 1).crash_in(batch);
  CHECK(after_power_cut(disk).crash.count == 1);
  Process(disk, 20).serve();
  CHECK(after_power_cut(disk).crash.count == 0);
}

TEST_CASE("several crashes of one process count once, and the earliest is kept") {
  MemoryDisk disk;
  const Process process(disk, 70);
  for (const std::uint64_t batch : {90U, 80U, 85U}) process.crash_in(batch);
  CHECK(after_power_cut(disk).crash.count == 1);
  CHECK(after_power_cut(disk).crash.invocation.id.batch == 80);
}

TEST_CASE("a crash is forgotten under other conditions, and after a skip") {
  MemoryDisk disk;
  for (int start = 0; start < 2; ++start) Process(disk, 4).crash_in(5);
  CHECK_FALSE(Process(disk, 4, {.conditions = 1}).file->crash().halts());
  CHECK_FALSE(Process(disk, 4, {.journal_end = 4, .is_standalone = true}).file->crash().halts());
  CHECK(Process(disk, 4).file->crash().halts());

  MemoryDisk skipped = disk.copy();
  REQUIRE(store_skip(skipped, "/d", {{5, 0, 1}}));
  CHECK_FALSE(Process(skipped, 4).file->crash().halts());

  REQUIRE(CrashFile::remove(disk, "/d"));
  CHECK_FALSE(Process(disk, 4).file->crash().halts());
}

TEST_CASE("a crash is evidence only if the process knows what earlier ones have released") {
  MemoryDisk disk;
  Process(disk, 4).crash_in(5);
  CHECK(after_power_cut(disk).first_unseen == no_unseen_batch);

  Process process(disk, 4);
  process.serve();
  process.file->note_committed_earlier(5);
  std::uint64_t expected = 6;
  SUBCASE("nothing else was released") {}
  SUBCASE("a batch overflowed its ring") {
    process.gate.release(7);
    expected = 8;
  }
  process.crash_in(7);
  CHECK(after_power_cut(disk).first_unseen == expected);
  CHECK(process.gate.release(9) == 0);
}

TEST_CASE("evidence survives a replay, and is erased before the node serves") {
  MemoryDisk disk;
  {
    const Process stopped(disk, 4);
    stopped.file->note_committed_earlier(4);
    REQUIRE(stopped.file->end_serving());
  }
  Process(disk, 4).crash_in(5);
  CHECK(after_power_cut(disk).first_unseen == 5);
  const Process process(disk, 4);
  process.serve();
  CHECK(after_power_cut(disk).first_unseen == no_unseen_batch);
  CHECK(process.file->first_unseen(4) == 5);
  REQUIRE(process.file->distrust());
  CHECK(process.file->first_unseen(4) == no_unseen_batch);
}

TEST_CASE("the crash record matches its golden file, and a corrupt one counts as empty") {
  MemoryDisk disk;
  const Process process(disk, 4, {.conditions = 9});
  process.file->note_committed_earlier(4);
  process.crash_in(5);
  REQUIRE(process.file->join_wait(6, 5, node_set_of(2)));
  const auto bytes = disk.bytes("/d/crashrecord");
  CHECK(dump(bytes) == golden("runtime/crash/golden/crash_record.hex", bytes));
  disk.flip_bit("/d/crashrecord", 200);
  CHECK(CrashFile::read(disk, "/d")->first_unseen == no_unseen_batch);
}

TEST_CASE("the crash record of lockstep 0.6 keeps its evidence, and its cast vote becomes a wait") {
  MemoryDisk disk;
  REQUIRE(disk.make_directory("/d"));
  const auto file = must(OwnedFile::open(disk, "/d/crashrecord", OpenMode::append));
  std::ostringstream text;
  text << std::ifstream("runtime/crash/golden/crash_record_1.hex").rdbuf();
  REQUIRE(disk.write(file.id(), 0, undump(text.str())));

  const CrashRecord record = must(CrashFile::read(disk, "/d"));
  CHECK(record.first_unseen == 5);
  CHECK(record.crash.string_key.view() == "AAPL");
  CHECK(record.crash.count == 1);
  CHECK(record.crash.delivery == 0);
  CHECK(record.wait.is_waiting == 1);
  CHECK(record.wait.handled_batch == 6);
}

}  // namespace lockstep::crash_record_test
