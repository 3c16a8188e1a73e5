// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <algorithm>
#include <cerrno>
#include <cstring>

#include "base/testing/results.hpp"
#include "journal/format/directory.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::prune_test {

const std::string directory = "data";

std::vector<std::uint64_t> segments_of(MemoryDisk& disk) {
  return list_journal(disk, directory)->segments;
}

/// Describes snapshots taken at batches `newest` and `previous`, for request_snapshot_mark().
KeptSnapshots snapshots_at(const std::vector<BatchHeader>& history, std::uint64_t newest, std::uint64_t previous) {
  KeptSnapshots mark;
  mark.index = newest;
  mark.chain = history[newest - 1].chain;
  mark.previous_index = previous;
  return mark;
}

/// An open journal of 60 batches in several segments.
struct Live {
  Live() {
    restart(1);
    REQUIRE(run->append_durable(60));
  }
  void run_background_work() {
    for (int i = 0; i < 20; ++i) run->poll();
  }
  void keep_snapshots(std::uint64_t newest, std::uint64_t previous) {
    run->writer().maintenance().request_snapshot_mark(snapshots_at(history, newest, previous));
    run_background_work();
    REQUIRE(run->writer().hard_state().snapshot_index == newest);
  }
  /// Checks the batches starting at `from` against those appended. Returns their count.
  [[nodiscard]] std::uint64_t read_from(std::uint64_t from) {
    auto reader = must(JournalReader::open(disk, directory, from));
    for (std::uint64_t count = 0;; ++count) {
      const auto batch = must(reader.next());
      if (!batch) return count;
      REQUIRE(std::memcmp(batch->header, &history[reader.position().index - 1], sizeof(BatchHeader)) == 0);
    }
  }
  void restart(std::uint64_t seed) {
    run.reset();
    run = must(JournalRun::start(disk, directory, history, seed));
  }

  MemoryDisk disk;
  std::vector<BatchHeader> history;
  std::unique_ptr<JournalRun> run;
};

TEST_CASE("pruning removes whole segments, and the journal remains usable") {
  Live live;
  const std::size_t before = segments_of(live.disk).size();
  live.keep_snapshots(55, 45);
  live.run->writer().maintenance().request_prune(40);
  live.run_background_work();
  const std::uint64_t first = live.run->writer().maintenance().first_index();
  CHECK((first > 1 && first <= 40));
  CHECK(segments_of(live.disk).size() < before);
  CHECK(segments_of(live.disk).front() == live.run->writer().hard_state().oldest_segment_id);

  REQUIRE(live.run->append_durable(10));
  CHECK(live.read_from(first) == 70 - first + 1);
  CHECK(live.read_from(0) == 70 - first + 1);
  CHECK(live.read_from(50) == 21);
  const auto info = must(inspect_journal(live.disk, directory, InspectDepth::records));
  CHECK(info.valid());
  CHECK(info.first_index == first);
  CHECK(info.last.index == 70);

  live.restart(2);
  CHECK(live.run->writer().maintenance().first_index() == first);
  CHECK(live.run->writer().hard_state().snapshot_index == 55);
  REQUIRE(live.run->append_durable(1));
  CHECK(live.read_from(0) == 71 - first + 1);
}

TEST_CASE("a full disk prunes the journal from one snapshot to the next") {
  Live live;
  live.keep_snapshots(60, 55);
  JournalMaintenance& maintenance = live.run->writer().maintenance();
  const std::vector<std::uint64_t> snapshots{60, 55, 30, 1};
  for (const std::uint64_t start : {30U, 55U}) {
    const std::uint64_t before = maintenance.first_index();
    REQUIRE(maintenance.request_prune_oldest(snapshots));
    live.run_background_work();
    CHECK(maintenance.first_index() > before);
    CHECK(maintenance.first_index() <= start);
  }
  CHECK_FALSE(maintenance.request_prune_oldest(snapshots));
}

TEST_CASE("a reader can open at any retained batch but not at a pruned one") {
  Live live;
  live.keep_snapshots(50, 45);
  live.run->writer().maintenance().request_prune(45);
  live.run_background_work();
  const std::uint64_t first = live.run->writer().maintenance().first_index();
  for (std::uint64_t from = first; from <= 61; ++from) {
    const auto reader = must(JournalReader::open(live.disk, directory, from));
    CHECK(reader.position().index == from - 1);
    CHECK(reader.position().chain == live.history[from - 2].chain);
  }
  check_error(JournalReader::open(live.disk, directory, first - 1), ErrorCode::incomplete,
              "begins at batch " + std::to_string(first));
}

TEST_CASE("pruning keeps the last durable batch and all batches after the second-newest snapshot") {
  Live live;
  live.run->writer().maintenance().request_prune(UINT64_MAX);
  live.run_background_work();
  CHECK(live.run->writer().maintenance().first_index() == 1);

  live.keep_snapshots(60, 30);
  live.run->writer().maintenance().request_prune(UINT64_MAX);
  live.run_background_work();
  CHECK(live.run->writer().maintenance().first_index() <= 31);
  CHECK(live.read_from(31) == 30);

  live.keep_snapshots(60, 60);
  live.run->writer().maintenance().request_prune(UINT64_MAX);
  live.run_background_work();
  CHECK(live.run->writer().maintenance().first_index() <= 60);
  CHECK(live.read_from(60) == 1);
  for (std::uint64_t run_number = 2; run_number < 5; ++run_number) live.restart(run_number);
  CHECK(live.read_from(60) == 1);
}

TEST_CASE("the hard state records a snapshot only after the last batch in the snapshot is durable") {
  Live live;
  REQUIRE(live.run->append_random());
  live.run->writer().maintenance().request_snapshot_mark(snapshots_at(live.history, 61, 50));
  live.run->poll();
  CHECK(live.run->writer().hard_state().snapshot_index == 0);
  live.run_background_work();
  CHECK(live.run->writer().hard_state().snapshot_index == 61);
  CHECK(load_hard_state(live.disk, directory)->snapshot_chain == live.history[60].chain);
}

TEST_CASE("T50: the journal survives a power cut at any step of recording a snapshot and pruning") {
  int cuts = 0;
  for (std::uint64_t step = 1;; ++step) {
    Live live;
    const std::uint64_t before = live.disk.operations();
    live.disk.fail_at(step, MemoryDisk::Fault::power_cut, EIO);
    live.run->writer().maintenance().request_snapshot_mark(snapshots_at(live.history, 55, 45));
    live.run->writer().maintenance().request_prune(45);
    live.run_background_work();
    const bool done = !live.run->writer().failure();
    for (std::uint64_t seed = 1; seed <= 8; ++seed) {
      MemoryDisk cut = live.disk.after_power_cut(seed);
      std::vector<BatchHeader> history = live.history;
      auto after = must(JournalRun::start(cut, directory, history, 7));
      CHECK(after->writer().appended_index() == 60);
      const std::uint64_t first = after->writer().maintenance().first_index();
      CHECK(first <= 46);
      CHECK(list_journal(cut, directory)->segments.front() == after->writer().hard_state().oldest_segment_id);
      REQUIRE(after->append_durable(1));
      auto reader = must(JournalReader::open(cut, directory, 46));
      for (std::uint64_t index = 46; index <= 61; ++index) {
        const auto batch = must(reader.next());
        REQUIRE(std::memcmp(batch->header, &history[index - 1], sizeof(BatchHeader)) == 0);
      }
    }
    ++cuts;
    if (done && live.disk.operations() - before < step) break;
  }
  CHECK(cuts > 8);
}

TEST_CASE("zeroed blocks in the oldest segment of a pruned journal are corruption, not a torn tail") {
  Live live;
  live.keep_snapshots(60, 60);
  live.run->writer().maintenance().request_prune(60);
  live.run_background_work();
  live.run.reset();
  const std::string path = directory + "/" + segment_name(segments_of(live.disk).front());
  const std::vector<std::byte> zeros(live.disk.bytes(path).size() - sizeof(SegmentHeader));
  live.disk.overwrite(path, sizeof(SegmentHeader), zeros);
  check_error(recover(live.disk, {.directory = directory}), ErrorCode::corrupt);
  auto reader = JournalReader::open(live.disk, directory, 60);
  if (reader) CHECK_FALSE(reader->next());
}

TEST_CASE("recovery fails if the journal lacks the batch at which the newest snapshot was taken") {
  Live live;
  live.run->writer().maintenance().request_snapshot_mark(snapshots_at(live.history, 58, 45));
  live.run_background_work();
  const KeptSnapshots valid = snapshots_at(live.history, 58, 45);
  live.run.reset();
  SUBCASE("the journal tail is zeroed") {
    const auto all = segments_of(live.disk);
    for (const std::uint64_t id : all) {
      const std::string name = directory + "/" + segment_name(id);
      if (id + 3 >= all.back())
        live.disk.overwrite(name, sizeof(SegmentHeader),
                            std::vector<std::byte>(live.disk.bytes(name).size() - sizeof(SegmentHeader)));
    }
  }
  SUBCASE("the snapshot has a different chain hash") {
    auto file = must(HardStateFile::open(live.disk, directory));
    HardState state = file.value();
    state.snapshot_chain = xxh3_128(object_bytes(valid.chain));
    REQUIRE(file.store(state));
  }
  check_error(recover(live.disk, {.directory = directory}), ErrorCode::corrupt);
  const auto info = must(inspect_journal(live.disk, directory, InspectDepth::blocks));
  CHECK_FALSE(info.valid());
}

TEST_CASE("recovery fails if batches after the newest snapshot were pruned") {
  Live live;
  live.keep_snapshots(55, 45);
  live.run->writer().maintenance().request_prune(45);
  live.run_background_work();
  live.run.reset();
  {
    auto file = must(HardStateFile::open(live.disk, directory));
    HardState state = file.value();
    state.snapshot_index = 5;
    REQUIRE(file.store(state));
  }
  check_error(recover(live.disk, {.directory = directory}), ErrorCode::corrupt, "the newest snapshot is at batch 5");
}

}  // namespace lockstep::prune_test
