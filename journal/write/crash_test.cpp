// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::crash_test {

const std::string directory = "data";

/// Checks that recovery keeps all acknowledged batches and invents none. With `append_more`, also checks that a second
/// recovery agrees and that new appends survive.
void check_restart(MemoryDisk& disk, std::vector<BatchHeader> history, std::uint64_t acknowledged, bool append_more) {
  auto recovered = must(recover(disk, {.directory = directory, .seed = 99}));
  const JournalPosition position = recovered.position;
  REQUIRE(position.index >= acknowledged);
  REQUIRE(position.index <= history.size());
  const auto count = must(read_and_compare(disk, directory, history));
  REQUIRE(count == position.index);
  {
    const Recovered ended = std::move(recovered);
  }
  if (!append_more) return;

  auto run = must(JournalRun::start(disk, directory, history, 98));
  REQUIRE(history.size() == position.index);
  REQUIRE(run->append_durable(3));
  run.reset();
  auto again = must(recover(disk, {.directory = directory, .seed = 97}));
  CHECK(again.position.index == history.size());
  CHECK(read_and_compare(disk, directory, history).value() == history.size());
}

TEST_CASE("T01, T08: recovery from a power cut at any point is automatic and loses no acknowledged batch") {
  std::uint64_t states = 0;
  for (std::uint64_t seed = 1; seed <= 8; ++seed) {  // Few seeds suffice: tests/faults tries many more crashes.
    std::mt19937_64 random(seed);
    MemoryDisk disk(seed);
    disk.shuffle_completions();
    std::vector<BatchHeader> history;
    auto run = must(JournalRun::start(disk, directory, history, seed));
    for (int iteration = 0; iteration < 100; ++iteration, ++states) {
      if (random() % 3 != 0 && run->writer().can_append()) run->append_random();
      if (random() % 20 == 0) run->advance(2'000'000);
      run->poll();
      MemoryDisk after = disk.after_power_cut(random());
      check_restart(after, history, run->writer().durable_index(), random() % 16 == 0);
    }
  }
  CHECK(states == 800);
}

TEST_CASE("a second power cut during recovery loses no acknowledged batch") {
  for (std::uint64_t seed = 1; seed <= 12; ++seed) {
    MemoryDisk disk(seed);
    disk.shuffle_completions();
    std::vector<BatchHeader> history;
    auto run = must(JournalRun::start(disk, directory, history, seed));
    for (int i = 0; i < 12; ++i) REQUIRE(run->append_random());
    const std::uint64_t acknowledged = run->writer().durable_index();
    for (std::uint64_t nth = 1;; ++nth) {
      MemoryDisk cut = disk.after_power_cut(seed);
      cut.fail_at(nth, MemoryDisk::Fault::power_cut, 0);
      std::vector<BatchHeader> seen = history;
      const bool started = JournalRun::start(cut, directory, seen, 50).has_value();
      MemoryDisk after = cut.after_power_cut(seed + nth);
      check_restart(after, history, acknowledged, true);
      if (started) break;
      REQUIRE(nth < 200);
    }
  }
}

TEST_CASE("T29: startup succeeds after a power cut at any step of journal creation") {
  for (std::uint64_t seed = 1; seed <= 4; ++seed) {
    for (std::uint64_t nth = 1;; ++nth) {
      MemoryDisk disk(seed);
      disk.fail_at(nth, MemoryDisk::Fault::power_cut, 0);
      std::vector<BatchHeader> history;
      const bool started = JournalRun::start(disk, directory, history).has_value();
      MemoryDisk after = disk.after_power_cut(seed);
      check_restart(after, {}, 0, true);
      if (started) break;
      REQUIRE(nth < 100);
    }
  }
}

TEST_CASE("T34, T40: a failed write, short write or failed sync stops acknowledgements until a restart") {
  using Fault = MemoryDisk::Fault;
  for (const Fault fault : {Fault::error, Fault::short_write}) {
    std::uint64_t failures = 0;
    for (std::uint64_t nth = 1; nth <= 60; ++nth) {
      MemoryDisk disk(nth);
      std::vector<BatchHeader> history;
      auto run = must(JournalRun::start(disk, directory, history, nth));
      JournalWriter& writer = run->writer();
      disk.fail_at(nth, fault, EIO);
      for (int i = 0; i < 30 && run->append_random(); ++i) {
      }
      run->settle();
      const std::uint64_t acknowledged = writer.durable_index();
      if (writer.failure()) {
        ++failures;
        CHECK(writer.failure()->code == ErrorCode::io);
        for (int i = 0; i < 20; ++i) run->poll();
        CHECK(writer.durable_index() == acknowledged);
        CHECK_FALSE(writer.can_append());
        CHECK_FALSE(writer.close());
      }
      run.reset();
      MemoryDisk after = disk.after_power_cut(nth);
      check_restart(after, history, acknowledged, true);
      check_restart(disk, history, acknowledged, true);
    }
    CHECK(failures > 40);
  }
}

}  // namespace lockstep::crash_test
