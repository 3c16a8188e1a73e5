// SPDX-License-Identifier: Apache-2.0
#include "journal/repair/repair.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <cerrno>

#include "base/testing/results.hpp"
#include "journal/format/directory.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/segments.hpp"

namespace lockstep::repair_test {

using namespace test_journal;

/// A stopped journal of 60 batches, plus a peer's copy of them.
struct JournalFixture {
  JournalFixture() {
    auto run = must(JournalRun::start(disk, directory, history));
    for (int i = 0; i < 60; ++i) {
      REQUIRE(run->append_random());
      if (i % 7 != 0) continue;
      REQUIRE(run->settle());
      run->advance(10'000'000);
      for (int iteration = 0; iteration < 5; ++iteration) run->poll();
    }
    REQUIRE(run->settle());
    run->advance(10'000'000);
    for (int iteration = 0; iteration < 5; ++iteration) run->poll();
    auto reader = must(JournalReader::open(disk, directory));
    while (const auto batch = reader.next().value())
      payloads.emplace_back(batch->payload.begin(), batch->payload.end());
    REQUIRE(payloads.size() == 60);
  }

  [[nodiscard]] Result<Recovered> start_as_member() { return recover(disk, {.directory = directory, .cluster = true}); }
  [[nodiscard]] std::vector<StoredBatch> peer(std::uint64_t first, std::uint64_t last) const {
    std::vector<StoredBatch> batches;
    for (std::uint64_t index = first; index <= last; ++index)
      batches.push_back({{&history[index - 1], payloads[index - 1]}});
    return batches;
  }
  /// Returns the offset and header of the segment's nth block of the given type.
  [[nodiscard]] LocatedBlock block(std::uint64_t id, BlockType type, std::size_t nth = 0) {
    std::vector<LocatedBlock> blocks = blocks_of(disk, segment_path(id));
    std::erase_if(blocks, [type](const LocatedBlock& each) { return each.header.type != type; });
    REQUIRE(nth < blocks.size());
    return blocks[nth];
  }
  void flip(std::uint64_t id, std::uint64_t offset) {
    const std::byte was = disk.bytes(segment_path(id))[offset];
    disk.overwrite(segment_path(id), offset, std::vector(1, was ^ std::byte{0x10}));
  }
  /// Fills all gaps from the peer's copy. Returns the number of batches copied.
  std::size_t fill_all() {
    std::size_t taken = 0;
    for (int round = 0; round < 20; ++round) {
      const auto gaps = must(find_gaps(disk, directory));
      if (gaps.empty()) return taken;
      const Gap& gap = gaps.front();
      const auto filled = must(fill_gap(disk, directory, gap, peer(gap.before.index + 1, gap.last_index)));
      taken += filled;
    }
    REQUIRE(false);
    return 0;
  }
  void check_repaired() {
    const auto recovered = must(start_as_member());
    CHECK(recovered.gaps.empty());
    CHECK(recovered.position.index == 60);
    CHECK(read_and_compare(disk, directory, history).value() == 60);
    CHECK(must(inspect_journal(disk, directory, InspectDepth::records)).valid());
  }

  MemoryDisk disk;
  std::vector<BatchHeader> history;
  std::vector<std::vector<std::byte>> payloads;
};

TEST_CASE("a member reports a corrupt batch as a gap and repairs it with a peer's copy") {
  JournalFixture journal;
  const auto [offset, header] = journal.block(2, BlockType::batch, 3);
  journal.flip(2, offset + 700);
  const std::vector before(journal.disk.bytes(segment_path(2)).begin(), journal.disk.bytes(segment_path(2)).end());
  {
    const auto repairing = must(journal.start_as_member());
    REQUIRE(repairing.gaps.size() == 1);
    CHECK(repairing.gaps[0].before.index + 1 == header.index);
    CHECK(repairing.gaps[0].last_index == header.index);
    CHECK(repairing.gaps[0].chain == header.chain);
    CHECK(repairing.hard_state.value().recovery_state == RecoveryState::repairing);
    CHECK(std::ranges::equal(before, journal.disk.bytes(segment_path(2))));
  }
  CHECK(journal.fill_all() == 1);
  CHECK(load_hard_state(journal.disk, directory)->recovery_state == RecoveryState::repairing);
  journal.check_repaired();
  CHECK(load_hard_state(journal.disk, directory)->recovery_state == RecoveryState::normal);
  CHECK(std::ranges::equal(before, journal.disk.bytes(segment_path(2) + ".bad")));
}

TEST_CASE("a journal that has lost all of its segments has one gap") {
  JournalFixture journal;
  const auto files = must(list_journal(journal.disk, directory));
  for (const std::uint64_t id : files.segments) REQUIRE(journal.disk.remove(segment_path(id)));

  const auto gaps = must(find_gaps(journal.disk, directory));
  REQUIRE(gaps.size() == 1);
  CHECK(gaps.front().before.index == 0);
  CHECK(gaps.front().cause == "the segment is missing");
}

TEST_CASE("an unreadable sector is repaired, and the .bad copy keeps the readable sectors") {
  JournalFixture journal;
  const auto [offset, header] = journal.block(2, BlockType::batch, 3);
  const std::vector before(journal.disk.bytes(segment_path(2)).begin(), journal.disk.bytes(segment_path(2)).end());
  journal.disk.make_unreadable(segment_path(2), offset + 700);
  const auto gaps = must(find_gaps(journal.disk, directory));
  REQUIRE(gaps.size() == 1);
  const auto filled = fill_gap(journal.disk, directory, gaps.front(), journal.peer(header.index, header.index));
  REQUIRE_MESSAGE(filled, filled.error().message);
  journal.disk.faults().clear_unreadable();  // The repaired file does not use the unreadable sector.
  journal.check_repaired();
  const std::span kept = journal.disk.bytes(segment_path(2) + ".bad");
  REQUIRE(kept.size() == before.size());
  const std::size_t sector_end = offset + disk_block_bytes;
  CHECK(std::ranges::equal(kept.first(offset), std::span(before).first(offset)));
  CHECK(std::ranges::equal(kept.subspan(sector_end), std::span(before).subspan(sector_end)));
}

TEST_CASE("a writer cannot open a journal with gaps") {
  JournalFixture journal;
  journal.flip(1, journal.block(1, BlockType::batch, 2).offset + 700);
  auto repairing = must(journal.start_as_member());
  const auto writer = must_fail(JournalWriter::open(journal.disk, std::move(repairing), small_journal, {}));
  CHECK(writer.message.find("repair the journal first") != std::string::npos);
}

TEST_CASE("multiple gaps are repaired one at a time") {
  JournalFixture journal;
  const auto ids = list_journal(journal.disk, directory)->segments;
  REQUIRE(ids.size() >= 5);
  journal.flip(1, journal.block(1, BlockType::batch, 1).offset + 300);
  journal.flip(1, journal.block(1, BlockType::batch, 4).offset + 300);
  std::size_t min_batches = 5;
  SUBCASE("corrupt segment header with intact blocks") {
    journal.flip(2, 100);
    min_batches = 2;
  }
  SUBCASE("missing segment file") {
    REQUIRE(journal.disk.remove(segment_path(2)));
  }
  SUBCASE("corruption across a segment boundary") {
    const std::uint64_t from = journal.block(2, BlockType::batch, 3).offset;
    const std::uint64_t bytes = journal.disk.bytes(segment_path(2)).size() - from;
    journal.disk.overwrite(segment_path(2), from, std::vector<std::byte>(bytes));
    const std::uint64_t to = journal.block(3, BlockType::batch, 2).offset;
    journal.disk.overwrite(segment_path(3), sizeof(SegmentHeader),
                           std::vector<std::byte>(to - sizeof(SegmentHeader), std::byte{0x33}));
  }
  CHECK(journal.fill_all() >= min_batches);
  journal.check_repaired();
}

TEST_CASE("fill_gap rejects mismatched batches and leaves the segment unchanged") {
  JournalFixture journal;
  const auto [offset, header] = journal.block(2, BlockType::batch, 3);
  journal.flip(2, offset + 700);
  const auto gaps = must(find_gaps(journal.disk, directory));
  REQUIRE(gaps.size() == 1);
  const std::vector before(journal.disk.bytes(segment_path(2)).begin(), journal.disk.bytes(segment_path(2)).end());
  const auto rejected = [&](const std::vector<StoredBatch>& batches) {
    const auto filled = fill_gap(journal.disk, directory, gaps.front(), batches);
    return !filled && filled.error().code == ErrorCode::diverged &&
           std::ranges::equal(before, journal.disk.bytes(segment_path(2)));
  };
  const std::uint64_t index = header.index;
  CHECK(rejected(journal.peer(index - 1, index - 1)));
  CHECK(rejected(journal.peer(index + 1, index + 1)));
  CHECK(rejected(journal.peer(index, index + 1)));
  BatchHeader other = journal.history[index - 1];
  other.last_time_ns += 1;
  other.chain = batch_chain(other);
  CHECK(rejected({{{&other, journal.payloads[index - 1]}}}));
  std::vector<std::byte> changed = journal.payloads[index - 1];
  if (!changed.empty()) {
    changed.back() ^= std::byte{1};
    CHECK(rejected({{{&journal.history[index - 1], changed}}}));
  }
  CHECK(journal.fill_all() == 1);
}

/// Marks the member as recovering, as end_before_gap() requires.
void begin_recovering(MemoryDisk& disk, std::uint64_t recovery_target_index) {
  auto state = must(HardStateFile::open(disk, directory));
  HardState next = state.value();
  next.recovery_state = RecoveryState::recovering;
  next.recovery_target_index = recovery_target_index;
  REQUIRE(state.store(next));
}

TEST_CASE("the journal stays repairable after a power cut at any step of truncating it at a gap") {
  int ended = 0;
  int still_there = 0;
  for (std::uint64_t step = 1; ended == 0; ++step) {
    REQUIRE(step < 200);
    for (std::uint64_t seed = 1; seed <= 4; ++seed) {
      JournalFixture journal;
      journal.flip(2, journal.block(2, BlockType::batch, 3).offset + 700);
      const Gap gap = find_gaps(journal.disk, directory)->front();
      begin_recovering(journal.disk, 60);
      journal.disk.fail_at(step, MemoryDisk::Fault::power_cut, EIO);
      const bool done = [&] {
        auto state = HardStateFile::open(journal.disk, directory);
        return state && end_before_gap(journal.disk, directory, *state, gap).has_value();
      }();
      journal.disk = journal.disk.after_power_cut(seed);
      {
        const auto recovered = must(journal.start_as_member());
        CHECK(recovered.hard_state.value().recovery_state == RecoveryState::recovering);
        CHECK(recovered.hard_state.value().recovery_target_index == 60);
        REQUIRE_FALSE(recovered.gaps.empty());
        CHECK(recovered.gaps[0].before == gap.before);
        CHECK((!done || !recovered.gaps[0].chain));
        (recovered.gaps[0].chain ? still_there : ended) += 1;
      }
      journal.fill_all();
    }
  }
  CHECK(still_there > 5);
}

TEST_CASE("T66: a segment repair is atomic under power cuts and can be rerun") {
  JournalFixture journal;
  journal.flip(2, journal.block(2, BlockType::batch, 3).offset + 700);
  const auto gaps = must(find_gaps(journal.disk, directory));
  const Gap& gap = gaps.front();
  int repaired = 0;
  int still_corrupt = 0;
  for (std::uint64_t step = 1; repaired == 0 || still_corrupt < 5; ++step) {
    REQUIRE(step < 100);
    for (std::uint64_t seed = 1; seed <= 6; ++seed) {
      JournalFixture attempt;
      attempt.flip(2, attempt.block(2, BlockType::batch, 3).offset + 700);
      attempt.disk.fail_at(step, MemoryDisk::Fault::power_cut, EIO);
      const bool done =
          fill_gap(attempt.disk, directory, gap, attempt.peer(gap.before.index + 1, gap.last_index)).has_value();
      attempt.disk = attempt.disk.after_power_cut(seed);
      const auto left = must(find_gaps(attempt.disk, directory));
      CHECK((!done || left.empty()));
      REQUIRE(left.size() <= 1);
      if (left.empty()) {
        ++repaired;
      } else {
        ++still_corrupt;
        CHECK(left.front().before == gap.before);
      }
      attempt.fill_all();
      attempt.check_repaired();
    }
  }
}

TEST_CASE("corrupt metadata blocks are repaired without a peer, and the repair is idempotent") {
  JournalFixture journal;
  SUBCASE("corrupt end-of-segment block (SEAL)") {
    journal.flip(1, journal.block(1, BlockType::seal).offset + 300);
  }
  SUBCASE("corrupt durability marker block (MARK)") {
    journal.flip(1, journal.block(1, BlockType::mark).offset + 3000);
  }
  check_error(recover(journal.disk, {.directory = directory}), ErrorCode::corrupt);
  journal.disk.watch_lock(directory);
  const auto report = must(repair_journal(journal.disk, directory, false));
  CHECK(journal.disk.lock_was_held());
  CHECK(report.done.size() == 1);
  CHECK(report.left.empty());
  CHECK(must(repair_journal(journal.disk, directory, false)).done.empty());
  journal.check_repaired();
}

TEST_CASE("a repair without a peer reports the missing batches and changes nothing") {
  JournalFixture journal;
  const auto [offset, header] = journal.block(2, BlockType::batch, 3);
  journal.flip(2, offset + 700);
  const auto report = must(repair_journal(journal.disk, directory, true));
  CHECK(report.done.empty());
  REQUIRE(report.left.size() == 1);
  CHECK(describe(report.left[0]).find("batches " + std::to_string(header.index) + " to") != std::string::npos);
  CHECK_FALSE(recover(journal.disk, {.directory = directory}));
}

/// A journal whose last batch is corrupt and may or may not have been acknowledged.
struct AmbiguousTailFixture {
  AmbiguousTailFixture() {
    auto run = must(JournalRun::start(disk, directory, history));
    for (int i = 0; i < 6; ++i) REQUIRE(run->append(run->maker().make({100})));
    REQUIRE(run->settle());
    run.reset();
    disk.overwrite(segment_path(1), sizeof(SegmentHeader) + 5 * disk_block_bytes + 300,
                   std::vector(1, std::byte{0xee}));
  }
  MemoryDisk disk;
  std::vector<BatchHeader> history;
};

TEST_CASE("T44: a member's record that it may have lost acknowledged batches survives restarts") {
  AmbiguousTailFixture journal;
  for (int run_number = 0; run_number < 3; ++run_number) {
    const auto recovered = must(recover(journal.disk, {.directory = directory, .cluster = true}));
    CHECK(recovered.position.index == 5);
    CHECK(recovered.hard_state.value().recovery_state == RecoveryState::recovering);
    CHECK(recovered.hard_state.value().recovery_target_index == 6 + small_journal.max_inflight - 1);
  }
  CHECK_FALSE(journal.disk.bytes(segment_path(1) + ".bad").empty());
  auto recovered = must(recover(journal.disk, {.directory = directory, .cluster = true}));
  auto writer = must(JournalWriter::open(journal.disk, std::move(recovered), small_journal, {}));
  writer->maintenance().request_normal_state();
  for (std::int64_t i = 0; i < 20; ++i) writer->poll(i * 1000);
  CHECK(writer->hard_state().recovery_state == RecoveryState::normal);
  CHECK(load_hard_state(journal.disk, directory)->recovery_state == RecoveryState::normal);
}

TEST_CASE("startup tolerates an outdated chain hash in the hard state only while a member recovers lost batches") {
  JournalFixture journal;
  const auto store = [&](RecoveryState recovery_state) {
    auto state = must(HardStateFile::open(journal.disk, directory));
    HardState next = state.value();
    next.recovery_state = recovery_state;
    next.recovery_target_index = recovery_state == RecoveryState::normal ? 0 : 70;
    next.durable_index = 50;
    next.durable_chain = {17, 4};
    REQUIRE(state.store(next));
  };
  store(RecoveryState::normal);
  CHECK_FALSE(journal.start_as_member());
  store(RecoveryState::recovering);
  auto recovered = must(journal.start_as_member());
  CHECK(recovered.position.index == 60);
  // After request_normal_state(), startup again checks the journal against the chain hash in the hard state.
  auto writer = must(JournalWriter::open(journal.disk, std::move(recovered), small_journal, {}));
  writer->maintenance().request_normal_state();
  for (std::int64_t i = 0; i < 20; ++i) writer->poll(i * 1000);
  writer.reset();
  journal.check_repaired();
  CHECK(load_hard_state(journal.disk, directory)->recovery_state == RecoveryState::normal);
}

TEST_CASE("repairing an earlier gap does not clear the record that a member may have lost its last batch") {
  MemoryDisk disk;
  std::vector<BatchHeader> history;
  {
    auto run = must(JournalRun::start(disk, directory, history));
    for (int i = 0; i < 12; ++i) REQUIRE(run->append(run->maker().make({100})));
    REQUIRE(run->settle());
  }
  auto reader = must(JournalReader::open(disk, directory, 3));
  const auto read = reader.next().value();
  const std::vector<std::byte> payload(read->payload.begin(), read->payload.end());
  const StoredBatch third{{&history[2], payload}};
  const auto corrupt_batch = [&](std::uint64_t batch) {
    disk.overwrite(segment_path(1), sizeof(SegmentHeader) + (batch - 1) * disk_block_bytes + 300,
                   std::vector(1, std::byte{0xee}));
  };
  corrupt_batch(3);
  corrupt_batch(12);
  {
    const auto corrupt = must(recover(disk, {.directory = directory, .cluster = true}));
    REQUIRE(corrupt.gaps.size() == 2);
    CHECK(corrupt.gaps[0].last_index == 3);
    CHECK(corrupt.gaps[1].before.index == 11);
    CHECK_FALSE(corrupt.gaps[1].chain);
    REQUIRE(fill_gap(disk, directory, corrupt.gaps[0], {&third, 1}));
  }
  // The hard state must still record that the member may have lost batch 12.
  const auto again = must(recover(disk, {.directory = directory, .cluster = true}));
  CHECK(again.position.index == 11);
  CHECK(again.hard_state.value().recovery_state == RecoveryState::recovering);
  CHECK(again.hard_state.value().recovery_target_index >= 12);
}

TEST_CASE("a member that drops possibly acknowledged batches remembers the loss, even after a power cut") {
  int cut_logs = 0;
  for (std::uint64_t step = 1; step < 40; ++step) {
    for (std::uint64_t seed = 1; seed <= 4; ++seed) {
      AmbiguousTailFixture journal;
      journal.disk.fail_at(step, MemoryDisk::Fault::power_cut, EIO);
      const bool started = recover(journal.disk, {.directory = directory, .cluster = true}).has_value();
      MemoryDisk after = journal.disk.after_power_cut(seed);
      const auto again = must(recover(after, {.directory = directory, .cluster = true}));
      CHECK(again.position.index == 5);
      CHECK(again.hard_state.value().recovery_state == RecoveryState::recovering);
      CHECK(again.hard_state.value().recovery_target_index >= 6);
      if (started) ++cut_logs;
    }
  }
  CHECK(cut_logs > 0);
}

TEST_CASE("a repair that is allowed to drop a corrupt tail leaves an intact journal unchanged") {
  MemoryDisk disk;
  std::vector<BatchHeader> history;
  bool closed = false;
  SUBCASE("after a clean shutdown") {
    closed = true;
  }
  SUBCASE("after the process was killed") {}
  {
    auto run = must(JournalRun::start(disk, directory, history, 1));
    REQUIRE(run->append_durable(12));
    if (closed) REQUIRE(run->writer().close());
  }
  MemoryDisk left = disk.copy();
  const MemoryDisk before = left.copy();
  CHECK(must(repair_journal(left, directory, true)).done.empty());
  CHECK(left.has_files_of(before));
}

TEST_CASE("a standalone node whose last batch is corrupt starts only after a repair explicitly drops that batch") {
  AmbiguousTailFixture journal;
  CHECK_FALSE(recover(journal.disk, {.directory = directory}));
  CHECK(must(repair_journal(journal.disk, directory, false)).done.empty());
  CHECK_FALSE(recover(journal.disk, {.directory = directory}));
  const auto report = must(repair_journal(journal.disk, directory, true));
  REQUIRE(report.done.size() == 1);
  CHECK(report.done[0].find("the journal ends at batch 5") != std::string::npos);
  CHECK(repair_journal(journal.disk, directory, true)->done.empty());
  CHECK_FALSE(journal.disk.bytes(segment_path(1) + ".bad").empty());
  CHECK(recover(journal.disk, {.directory = directory})->position.index == 5);
}

}  // namespace lockstep::repair_test
