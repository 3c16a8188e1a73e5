// SPDX-License-Identifier: Apache-2.0
// Tests the journal without a sync for each write: GROUP blocks, background syncs, and recovery after a power cut.
#include <doctest/doctest.h>

#include <cerrno>
#include <cstring>

#include "base/testing/results.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/repair/repair.hpp"
#include "journal/testing/golden.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/segments.hpp"

namespace lockstep::group_test {

using namespace test_journal;

const std::string first_segment = segment_path(1);

JournalOptions options_for(Durability durability) {
  JournalOptions options = small_journal;
  options.durability = durability;
  return options;
}

struct Journal {
  explicit Journal(const JournalOptions& options, std::uint64_t seed = 1) : disk(seed) {
    run = must(JournalRun::start(disk, directory, history, seed, options));
    for (int i = 0; i < 20; ++i) run->poll();
  }
  void append_lone(int batches) {
    for (int i = 0; i < batches; ++i) REQUIRE(run->append(run->maker().make({48})));
  }
  void close() {
    REQUIRE(run->writer().close());
    run.reset();
  }
  /// Returns the headers of the GROUP blocks in the first segment.
  [[nodiscard]] std::vector<BlockHeader> groups() const {
    std::vector<BlockHeader> found;
    for (const LocatedBlock& block : blocks_of(disk, first_segment))
      if (block.header.type == BlockType::group) found.push_back(block.header);
    return found;
  }
  void check_history() {
    CHECK(must(read_and_compare(disk, directory, history)) == history.size());
    CHECK(must(inspect_journal(disk, directory, InspectDepth::records)).valid());
  }

  MemoryDisk disk;
  std::vector<BatchHeader> history;
  std::unique_ptr<JournalRun> run;
};

TEST_CASE("with durability none, 1,000 lone batches at 4 microsecond intervals take at most 20 disk operations") {
  Journal journal({.segment_bytes = 1 << 20, .max_batch_bytes = 64 << 10, .durability = Durability::none});
  const std::uint64_t before = journal.disk.operations();
  for (int i = 0; i < 1000; ++i) {
    journal.append_lone(1);
    CHECK(journal.run->writer().stored_index() == journal.history.size());
    journal.run->advance(3000);
    journal.run->poll();
  }
  REQUIRE(journal.run->settle());
  CHECK(journal.disk.operations() - before <= 20);
  journal.check_history();
}

TEST_CASE("with durability write, a batch is stored once it is written, and batches that wait share a block") {
  Journal journal(options_for(Durability::write));
  JournalWriter& writer = journal.run->writer();
  journal.disk.complete_only(0);
  journal.append_lone(10);
  journal.run->poll();
  CHECK(writer.stored_index() == 0);
  journal.disk.complete_only(UINT64_MAX);
  for (int i = 0; i < 5; ++i) journal.run->poll();
  CHECK(writer.stored_index() == 10);
  REQUIRE(journal.groups().size() == 1);
  CHECK(journal.groups()[0].group_size == 9);

  CHECK(writer.durable_index() == 0);
  journal.run->advance(small_journal.sync_interval_ns);
  for (int i = 0; i < 5; ++i) journal.run->poll();
  CHECK(writer.durable_index() == 10);
  CHECK(writer.counters().syncs == 1);
}

TEST_CASE("a batch that changed in memory does not join a group") {
  Journal journal(options_for(Durability::none));
  journal.append_lone(3);
  OwnedBatch changed = journal.run->maker().make({48});
  changed.header.payload_digest.low ^= 1;
  journal.run->append(std::move(changed));
  CHECK_FALSE(journal.run->settle());
  CHECK(journal.run->writer().failure()->code == ErrorCode::corrupt);
}

TEST_CASE("a GROUP block matches its golden file") {
  Journal journal(options_for(Durability::none));
  journal.append_lone(2);
  REQUIRE(journal.run->write_batch({}));
  REQUIRE(journal.groups().size() == 1);
  const auto bytes = journal.disk.bytes(first_segment).subspan(journal.groups()[0].file_offset, disk_block_bytes);
  CHECK(dump(bytes) == golden("journal/golden/group-block.hex", bytes));
}

TEST_CASE("a reader opens at any batch of grouped and single blocks") {
  for (const Durability durability : {Durability::write, Durability::none}) {
    Journal journal(options_for(durability));
    for (int i = 0; i < 300; ++i) REQUIRE((i % 9 == 0 ? journal.run->append_random() : journal.run->append_small()));
    journal.close();
    REQUIRE(journal.groups().size() > 1);
    journal.check_history();
    for (const BatchHeader& expected : journal.history) {
      auto reader = must(JournalReader::open(journal.disk, directory, expected.index));
      const auto batch = must(reader.next());
      REQUIRE(batch);
      REQUIRE(std::memcmp(batch->header, &expected, sizeof expected) == 0);
    }
  }
}

TEST_CASE("a process crash keeps every written batch, and a power cut keeps every synced batch") {
  for (std::uint64_t seed = 1; seed <= 8; ++seed) {
    std::mt19937_64 random(seed);
    Journal journal(options_for(seed % 2 == 0 ? Durability::write : Durability::none), seed);
    journal.disk.shuffle_completions();
    const JournalWriter& writer = journal.run->writer();
    const auto check_restart = [&](MemoryDisk disk, std::uint64_t kept_index) {
      const auto recovered = must(recover(disk, {.directory = directory}));
      REQUIRE(recovered.position.index >= kept_index);
      REQUIRE(must(read_and_compare(disk, directory, journal.history)) == recovered.position.index);
    };
    for (int iteration = 0; iteration < 80; ++iteration) {
      for (std::uint64_t i = random() % 4; i > 0 && writer.can_append(); --i) journal.run->append_small();
      journal.run->advance(static_cast<std::int64_t>(random() % 1'000'000));
      journal.run->poll();
      check_restart(journal.disk.copy(), writer.written_index());
      check_restart(journal.disk.after_power_cut(random()), writer.durable_index());
    }
  }
}

TEST_CASE("a truncation may end inside a group") {
  for (std::uint64_t kept = 1; kept < 12; ++kept) {
    Journal journal(options_for(Durability::write));
    JournalWriter& writer = journal.run->writer();
    journal.append_lone(12);
    const JournalPosition target = position_after(journal.history[kept - 1]);
    REQUIRE(writer.truncate_to(target));
    journal.history.resize(kept);
    journal.run->maker() = BatchMaker(77, target);
    journal.append_lone(5);
    journal.close();
    journal.check_history();
    CHECK(must(recover(journal.disk, {.directory = directory})).position.chain == journal.history.back().chain);
  }
}

TEST_CASE("a corrupt GROUP block is a gap of all its batches, which a peer's copies fill") {
  Journal journal(options_for(Durability::none));
  for (int group = 0; group < 3; ++group) {
    journal.append_lone(20);
    REQUIRE(journal.run->settle());
  }
  journal.close();
  std::vector<std::vector<std::byte>> payloads;
  auto reader = must(JournalReader::open(journal.disk, directory));
  while (const auto batch = must(reader.next())) payloads.emplace_back(batch->payload.begin(), batch->payload.end());

  REQUIRE(journal.groups().size() == 3);
  journal.disk.overwrite(first_segment, journal.groups()[1].file_offset + 700, std::vector(1, std::byte{0x77}));
  const auto gaps = must(find_gaps(journal.disk, directory));
  REQUIRE(gaps.size() == 1);
  CHECK(gaps[0].before.index == 20);
  CHECK(gaps[0].last_index == 40);
  std::vector<StoredBatch> copies;
  for (std::size_t i = 20; i < 40; ++i) copies.push_back({{&journal.history[i], payloads[i]}});
  CHECK(must(fill_gap(journal.disk, directory, gaps[0], copies)) == 20);
  journal.check_history();
}

TEST_CASE("a member with durability write is recovering only if it may have lost its page cache") {
  MemoryDisk disk;
  const auto start = [&](std::uint64_t boot_id) {
    auto recovered = must(
        recover(disk, {.directory = directory, .cluster = true, .durability = Durability::write, .boot_id = boot_id}));
    auto writer = must(JournalWriter::open(disk, std::move(recovered), options_for(Durability::write), {}));
    for (int i = 0; i < 20; ++i) writer->poll(i);
    return writer;
  };
  const auto is_recovering = [&](std::uint64_t boot_id) {
    return start(boot_id)->hard_state().recovery_state == RecoveryState::lost_unsynced;
  };
  SUBCASE("after a process crash") {
    start(1);
    CHECK_FALSE(is_recovering(1));
  }
  SUBCASE("after a clean shutdown and a reboot") {
    REQUIRE(start(1)->close());
    CHECK_FALSE(is_recovering(2));
  }
  SUBCASE("after a power cut, also at the next start") {
    start(1);
    CHECK(is_recovering(2));
    CHECK(is_recovering(2));
  }
  SUBCASE("if the host has no boot ID") {
    start(0);
    CHECK(is_recovering(0));
  }
  SUBCASE("if its volume has dropped a batch without a reboot") {
    const OwnedBatch batch = BatchMaker(1).make({48});
    auto writer = start(1);
    MemoryDisk remounted = disk.copy();
    writer->append(batch.view());
    while (writer->stored_index() == 0) writer->poll(100);
    const std::uint64_t id = writer->hard_state().witness_id;
    must(Witness::open(remounted, id, 1)).set_index(must(Witness::open(disk, id, 1)).index());
    writer.reset();
    disk = std::move(remounted);
    CHECK(is_recovering(1));
  }
  SUBCASE("if its witness is gone") {
    Witness::remove(disk, start(1)->hard_state().witness_id);
    CHECK(is_recovering(1));
  }
  SUBCASE("after a failed sync") {
    const OwnedBatch batch = BatchMaker(1).make({48});
    auto writer = start(1);
    writer->append(batch.view());
    while (writer->stored_index() == 0) writer->poll(100);
    disk.fail_at(1, MemoryDisk::Fault::error, EIO);
    CHECK_FALSE(writer->close());
    writer.reset();
    CHECK(is_recovering(1));
  }
}

}  // namespace lockstep::group_test
