// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/crash_record.hpp"

#include <doctest/doctest.h>

#include <fstream>
#include <sstream>

#include "base/testing/results.hpp"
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

TEST_CASE("a halted member that has voted stays halted after another crash under new conditions") {
  MemoryDisk disk;
  for (int crash = 0; crash < 2; ++crash) Process(disk, 41).crash_in(42);
  REQUIRE(Process(disk, 41).file->store_vote({.first_unseen = 42, .is_cast = 1}));
  Process(disk, 29, {.conditions = 1}).crash_in(30);
  CHECK(Process(disk, 29, {.conditions = 1}).file->crash().halts());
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

TEST_CASE("a crash is forgotten under other conditions, unless the member has voted") {
  MemoryDisk disk;
  for (int start = 0; start < 2; ++start) Process(disk, 4).crash_in(5);
  CHECK_FALSE(Process(disk, 4, {.conditions = 1}).file->crash().halts());
  CHECK_FALSE(Process(disk, 4, {.journal_end = 4}).file->crash().halts());
  REQUIRE(Process(disk, 4).file->store_vote({.is_cast = 1}));
  CHECK(Process(disk, 4, {.conditions = 1}).file->is_crash_outdated());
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
  REQUIRE(process.file->store_vote({1, 5, 4, 6, 2, {{5, 0, 1}}, 1, 1, 1, 1}));
  const auto bytes = disk.bytes("/d/crashrecord");
  CHECK(dump(bytes) == golden("runtime/crash/golden/crash_record.hex", bytes));
  disk.flip_bit("/d/crashrecord", 200);
  CHECK(CrashFile::read(disk, "/d")->first_unseen == no_unseen_batch);
}

TEST_CASE("the crash record of lockstep 0.6 keeps its evidence and its vote") {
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
  CHECK(record.vote.last_index == 6);
  CHECK(record.vote.proposal == Skip{{5, 0, 1}});
  CHECK((record.vote.is_cast == 1 && record.vote.is_halted == 1));
}

TEST_CASE("the decision skips each proposed handler once, up to the end of the longest log") {
  const auto handler = [](std::uint64_t batch, std::uint32_t message_type) {
    return Skip{.invocation = {batch, 0, 1}, .last_batch = batch, .actor_type = 1, .message_type = message_type};
  };
  std::vector<SkipVote> votes(3, {.first_unseen = 10, .last_index = 12, .membership_index = 1, .is_automatic = 1});
  votes[0].proposal = handler(11, 7);
  votes[1].proposal = handler(10, 7);
  votes[2].last_index = 15;
  Skip first = handler(10, 7);
  first.last_batch = 15;
  std::vector expected{first};
  SUBCASE("one handler") {}
  SUBCASE("two handlers") {
    votes[2].proposal = handler(15, 8);
    expected.push_back(handler(15, 8));
  }
  SUBCASE("two principals") {
    for (std::uint64_t i = 0; i < 3; ++i) {
      votes[i].proposal = handler(10 + i, 7);
      votes[i].proposal.stated_scope = SkipScope::requests;
      votes[i].proposal.request = {1, 7, i / 2};
    }
    expected = {votes[0].proposal, votes[2].proposal};
    for (Skip& skip : expected) skip.last_batch = 15;
  }
  SUBCASE("an operator asks to reject a principal's requests") {
    votes[2].proposal = handler(11, 7);
    votes[2].proposal.stated_scope = SkipScope::requests;
    votes[2].proposal.has_operator = 1;
    votes[2].is_automatic = 0;
    expected = {votes[2].proposal};
    expected[0].last_batch = 15;
  }
  SUBCASE("a member has released the first batch") {
    votes[2].first_unseen = 11;
    expected[0].invocation.batch = 11;
  }
  SUBCASE("a member has no evidence") {
    votes[2].first_unseen = no_unseen_batch;
    expected.clear();
  }
  SUBCASE("the membership has changed since") {
    votes[2].membership_index = 11;
    expected.clear();
  }
  SUBCASE("a member wants an operator to decide") {
    votes[2].is_automatic = 0;
    expected.clear();
  }
  SUBCASE("an operator asks") {
    votes[2].proposal = {{10, 3, 4}};
    expected = {votes[2].proposal};
  }
  CHECK(decide_skips(votes) == expected);
  std::ranges::reverse(votes);
  CHECK(decide_skips(votes) == expected);
}

}  // namespace lockstep::crash_record_test
