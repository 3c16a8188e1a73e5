// SPDX-License-Identifier: Apache-2.0
#include "journal/write/recovery.hpp"

#include <doctest/doctest.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <cstring>
#include <functional>

#include "base/testing/results.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/repair/repair.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "journal/testing/segments.hpp"

namespace lockstep::recovery_test {

using namespace test_journal;

/// A journal whose process was killed after `batches` batches were durable.
struct Journal {
  explicit Journal(int batches, std::uint64_t seed = 1, bool marked = true) {
    auto run = must(JournalRun::start(disk, directory, history, seed));
    // Let preallocation finish before appending. Preallocation rewrites the hard state, and would otherwise record the
    // appended batches there as durable, which these tests do not want.
    for (int i = 0; i < 10; ++i) run->poll();
    REQUIRE(run->append_durable(batches));
    if (marked) run->advance(10'000'000);
    for (int i = 0; i < 10; ++i) run->poll();
  }

  [[nodiscard]] Result<Recovered> start(RecoveryOptions options = {}) {
    options.directory = directory;
    return recover(disk, options, &findings);
  }
  /// Runs recovery. Returns its error code, or nullopt on success.
  [[nodiscard]] std::optional<ErrorCode> rejection(const RecoveryOptions& options = {}) {
    const auto started = start(options);
    if (started) return std::nullopt;
    return started.error().code;
  }
  /// Returns the contents of all files, keyed by name.
  [[nodiscard]] std::map<std::string, std::vector<std::byte>> files() {
    std::map<std::string, std::vector<std::byte>> result;
    const auto names = disk.list(directory);
    for (const std::string& name : *names) result[name] = disk.content(directory + "/" + name);
    return result;
  }
  /// Returns the offsets of a segment's blocks.
  [[nodiscard]] std::vector<std::uint64_t> blocks(std::uint64_t id) {
    std::vector<std::uint64_t> offsets;
    for (const LocatedBlock& block : blocks_of(disk, segment_path(id))) offsets.push_back(block.offset);
    return offsets;
  }
  void zero(std::uint64_t id, std::uint64_t offset, std::size_t bytes) {
    disk.overwrite(segment_path(id), offset, std::vector<std::byte>(bytes));
  }
  /// Edits a block header and recomputes its checksum, to simulate a newer or buggy writer.
  void forge(std::uint64_t id, std::uint64_t offset, const std::function<void(BlockHeader&)>& change) {
    const auto bytes = disk.bytes(segment_path(id)).subspan(offset);
    BlockHeader header;
    std::memcpy(&header, bytes.data(), sizeof header);
    std::vector<std::byte> block(bytes.begin(), bytes.begin() + header.header_bytes);
    change(header);
    std::memcpy(block.data(), &header, sizeof header);
    header.checksum = xxh3_128(std::span<const std::byte>(block).subspan(sizeof(Digest)));
    std::memcpy(block.data(), &header.checksum, sizeof header.checksum);
    disk.overwrite(segment_path(id), offset, block);
  }
  void forge_segment(std::uint64_t id, const std::function<void(SegmentHeader&)>& change) {
    SegmentHeader header;
    std::memcpy(&header, disk.bytes(segment_path(id)).data(), sizeof header);
    change(header);
    finish_segment_header(header);
    disk.overwrite(segment_path(id), 0, std::as_bytes(std::span(&header, 1)));
  }

  /// Appends a hash log entry for batch `index` with the given HashEntry flags.
  void record_root(std::uint64_t index, std::uint32_t flags) {
    const auto state = must(load_hard_state(disk, directory));
    auto log = must(HashLog::open(disk, directory, state.cluster_id, state.replica_id, UINT64_MAX));
    HashEntry entry;
    entry.flags = flags;
    entry.index = index;
    entry.chain = history[index - 1].chain;
    REQUIRE(log.append(entry));
  }
  /// Zeroes segment 1 from block `from` to the end, as if those blocks were never written.
  void lose_from(std::size_t from) {
    const std::uint64_t offset = blocks(1)[from];
    zero(1, offset, disk.bytes(segment_path(1)).size() - offset);
  }

  MemoryDisk disk;
  std::vector<BatchHeader> history;
  std::vector<Finding> findings;
};

TEST_CASE("a killed process's journal recovers automatically and repeatedly") {
  Journal journal(40);
  for (std::uint64_t run_number = 2; run_number < 6; ++run_number) {
    const auto recovered = must(journal.start());
    CHECK(recovered.position.index == 40);
    CHECK(recovered.hard_state.value().incarnation == run_number);
    CHECK_FALSE(recovered.created);
    CHECK(journal.findings.empty());
  }
  CHECK(read_and_compare(journal.disk, directory, journal.history).value() == 40);
}

RecoveryOptions needing(std::uint64_t index) {
  return {.directory = directory, .first_needed = [index](const HardState&) { return index; }};
}

TEST_CASE("recovery skips the segments that its caller does not need, unless they are small") {
  Journal journal(60);
  journal.disk.flip_bit(segment_path(1), 8 * 4 * disk_block_bytes);
  check_error(recover(journal.disk, needing(2)), ErrorCode::corrupt);
  RecoveryOptions with_small = needing(55);
  with_small.old_segment_scan_bytes = 100 * min_segment_bytes;
  check_error(recover(journal.disk, with_small), ErrorCode::corrupt);
  const auto recovered = must(recover(journal.disk, needing(55)));
  CHECK(recovered.position.index == 60);
  CHECK(recovered.scanned_from_index > recovered.segments.at(1).first_index);
  CHECK(recovered.scanned_from_index <= 55);
  CHECK(recovered.segments.size() == recovered.last_segment_id);
}

TEST_CASE("a partial recovery decides like a full one about damage to the needed and preallocated segments") {
  Journal journal(60);
  const auto ids = must(list_journal(journal.disk, directory)).segments;
  MemoryDisk intact = journal.disk.copy();
  const SegmentStart needed = must(recover(intact, {.directory = directory})).segments.end()[-2];
  const auto outcome = [](MemoryDisk disk, const RecoveryOptions& options) {
    const auto recovered = recover(disk, options);
    return recovered ? std::to_string(recovered->position.index) : recovered.error().message;
  };
  for (std::uint64_t id = needed.segment_id; id <= ids.back(); ++id) {
    for (std::uint64_t offset = 0; offset < min_segment_bytes; offset += disk_block_bytes) {
      for (const std::byte fill : {std::byte{0}, std::byte{0x33}}) {
        CAPTURE(id);
        CAPTURE(offset);
        MemoryDisk disk = journal.disk.copy();
        disk.overwrite(segment_path(id), offset, std::vector<std::byte>(disk_block_bytes, fill));
        CHECK(outcome(disk.copy(), needing(needed.first_index + 1)) == outcome(disk.copy(), {.directory = directory}));
      }
    }
  }
}

TEST_CASE("a partial recovery finds the batches after a zeroed range that spans two segments") {
  int checked = 0;
  for (int batches = 50; batches < 60; ++batches) {
    CAPTURE(batches);
    Journal journal(batches);
    MemoryDisk intact = journal.disk.copy();
    const SegmentStart last = must(recover(intact, {.directory = directory})).segments.back();
    const auto blocks = journal.blocks(last.segment_id);
    if (blocks.size() < 4) continue;
    {
      // The hard state can lag by a segment.
      auto file = must(HardStateFile::open(journal.disk, directory));
      HardState state = file.value();
      state.durable_index = 0;
      state.durable_chain = {};
      REQUIRE(file.store(state));
    }
    const std::uint64_t seal_offset = journal.blocks(last.segment_id - 1).back();
    journal.zero(last.segment_id - 1, seal_offset, seal_block_bytes);
    journal.zero(last.segment_id, sizeof(SegmentHeader), 2 * disk_block_bytes);
    CHECK(journal.rejection(needing(last.first_index - 1)) == ErrorCode::corrupt);
    journal.zero(last.segment_id, sizeof(SegmentHeader), blocks.back() - sizeof(SegmentHeader));
    CHECK(journal.rejection(needing(last.first_index - 1)) == ErrorCode::corrupt);
    ++checked;
  }
  CHECK(checked > 0);
}

TEST_CASE("a handover skips old segments, and its writer prepares one small segment before it appends") {
  MemoryDisk disk(1);
  std::vector<BatchHeader> history;
  for (int segment = 1; segment <= 4; ++segment) {
    const auto run = must(JournalRun::start(disk, directory, history));
    REQUIRE(run->append_durable(5));
    REQUIRE(run->writer().close({}));
  }
  disk.flip_bit(segment_path(1), 8 * 4 * disk_block_bytes);
  REQUIRE_FALSE(recover(disk, {.directory = directory}));
  auto recovered = must(recover(disk, {.directory = directory, .is_handover = true}));
  CHECK(recovered.position.index == 20);
  CHECK(recovered.segments.at(1).first_index == 6);

  JournalOptions options = small_journal;
  options.segment_bytes = 4 * min_segment_bytes;
  BatchMaker maker(1, recovered.position, 0);
  const auto writer = must(JournalWriter::open(disk, std::move(recovered), options, {}));
  for (int i = 0; i < 20; ++i) writer->poll(0);
  CHECK(writer->hard_state().newest_segment_id == 5);
  CHECK(disk.bytes(segment_path(5)).size() < options.segment_bytes);
  for (int batches = 0; batches < 200; ++batches) {
    const OwnedBatch batch = maker.make({8000});
    REQUIRE(writer->can_append());
    writer->append(batch.view());
    for (int i = 0; i < 20; ++i) writer->poll(0);
  }
  CHECK(writer->durable_index() == 220);
  CHECK(disk.bytes(segment_path(6)).size() == options.segment_bytes);
}

TEST_CASE("T11, T18, T19: a bit flip in acknowledged data fails recovery, identifies the file and changes nothing") {
  std::mt19937_64 random(5);
  for (int sample = 0; sample < 600; ++sample) {
    Journal journal(12);
    const std::uint64_t id = 1 + random() % 2;
    const auto blocks = journal.blocks(id);
    // Do not corrupt the journal's last block, because no later block proves that it was durable.
    const std::uint64_t end = id == 1 ? blocks.back() + disk_block_bytes : blocks.back();
    const std::uint64_t at = random() % end;
    const std::byte flipped = journal.disk.bytes(segment_path(id))[at] ^ static_cast<std::byte>(1 << random() % 8);
    journal.disk.overwrite(segment_path(id), at, std::span(&flipped, 1));
    const auto before = journal.files();
    const auto rejected = journal.rejection();
    REQUIRE_MESSAGE(rejected, "offset " << at << " of segment " << id);
    CHECK(*rejected == ErrorCode::corrupt);
    REQUIRE(journal.findings.size() > 0);
    CHECK(journal.findings[0].file == segment_path(id));
    CHECK(journal.files() == before);
    CHECK_FALSE(inspect_journal(journal.disk, directory, InspectDepth::blocks)->valid());
    CHECK(journal.files() == before);
  }
}

TEST_CASE("a zeroed last batch is corruption if a later block records it as durable, otherwise a torn tail") {
  Journal unmarked(5, 1, false);
  unmarked.zero(1, unmarked.blocks(1).back(), disk_block_bytes);
  CHECK_FALSE(unmarked.rejection());
  CHECK(unmarked.history.size() == 5);

  Journal marked(5);
  const auto blocks = marked.blocks(1);
  marked.zero(1, blocks[blocks.size() - 2], disk_block_bytes);
  CHECK(marked.rejection() == ErrorCode::corrupt);
}

TEST_CASE("T14: recovery truncates garbage after the last batch only if explicitly allowed, and keeps a copy") {
  Journal journal(5);
  const std::uint64_t end = journal.blocks(1).back() + disk_block_bytes;
  const std::vector<std::byte> garbage(3000, std::byte{0x77});
  journal.disk.overwrite(segment_path(1), end, garbage);
  journal.disk.overwrite(segment_path(1), end + 3000, std::vector(2000, std::byte{0x78}));
  const auto before = journal.files();
  CHECK(journal.rejection() == ErrorCode::ambiguous);
  REQUIRE(journal.findings.size() == 1);
  CHECK(journal.findings[0].tail == TailClass::ambiguous);
  CHECK(journal.findings[0].index == 6);
  CHECK(journal.files() == before);

  RecoveryOptions accepting;
  accepting.accept_tail = true;
  CHECK_FALSE(journal.rejection(accepting));
  const auto after = journal.files();
  CHECK(after.at(segment_name(1) + ".bad") == before.at(segment_name(1)));
  CHECK_FALSE(journal.rejection());
  CHECK(read_and_compare(journal.disk, directory, journal.history).value() == 5);
}

TEST_CASE("a shortened last segment is never treated as a torn tail") {
  for (std::size_t cut = 0; cut < 40; ++cut) {
    Journal journal(6, 3);
    const std::uint64_t end = journal.blocks(1).back() + disk_block_bytes;
    const auto bytes = journal.disk.bytes(segment_path(1));
    const std::size_t size = bytes.size() * cut / 40 + cut;
    journal.disk.put(segment_path(1), {bytes.begin(), bytes.begin() + static_cast<std::ptrdiff_t>(size)});
    const auto rejected = journal.rejection();
    const bool is_complete = size >= end;
    CHECK_MESSAGE((rejected == ErrorCode::corrupt || rejected == ErrorCode::ambiguous || is_complete), "size " << size);
  }
}

TEST_CASE("T24, T25: recovery detects a missing first, middle or last used segment") {
  const std::uint64_t newest = [] {
    Journal journal(40);
    return journal.disk.list(directory)->size() - 1 - small_journal.preallocated_segments;
  }();
  REQUIRE(newest > 3);
  for (const std::uint64_t id : {std::uint64_t{1}, std::uint64_t{2}, newest}) {
    Journal journal(40);
    REQUIRE(journal.disk.remove(segment_path(id)));
    CHECK(journal.rejection() == ErrorCode::corrupt);
    REQUIRE(journal.findings.size() == 1);
    CHECK(journal.findings[0].file == segment_path(id));
    CHECK(journal.findings[0].evidence.find("missing") != std::string::npos);
  }
}

TEST_CASE("T12: recovery detects corruption if an older segment is zeroed from a batch boundary to its end") {
  Journal journal(40);
  const auto blocks = journal.blocks(1);
  const std::uint64_t at = blocks[blocks.size() / 2];
  journal.zero(1, at, journal.disk.bytes(segment_path(1)).size() - at);
  CHECK(journal.rejection() == ErrorCode::corrupt);
  CHECK(journal.findings[0].evidence.find("a later segment has blocks") != std::string::npos);
}

TEST_CASE("T17: recovery fails on a duplicated or misplaced block") {
  for (std::size_t from = 0; from < 6; ++from) {
    for (std::size_t to = 0; to < 6; ++to) {
      if (from == to) continue;
      Journal journal(8);
      const auto blocks = journal.blocks(1);
      const auto source = journal.disk.bytes(segment_path(1)).subspan(blocks[from], disk_block_bytes);
      journal.disk.overwrite(segment_path(1), blocks[to], std::vector(source.begin(), source.end()));
      CHECK(journal.rejection() == ErrorCode::corrupt);
    }
  }
}

TEST_CASE("T21: recovery fails if a block has a valid checksum but does not follow from the previous block") {
  for (const auto& change : std::vector<std::function<void(BlockHeader&)>>{
           [](BlockHeader& header) { ++header.index; }, [](BlockHeader& header) { ++header.first_seq; },
           [](BlockHeader& header) { header.first_time_ns = -5; }, [](BlockHeader& header) { header.chain.low ^= 1; },
           [](BlockHeader& header) { header.prev_block.low ^= 1; }, [](BlockHeader& header) { ++header.block_no; }}) {
    Journal journal(8);
    journal.forge(1, journal.blocks(1)[2], change);
    CHECK(journal.rejection() == ErrorCode::corrupt);
  }
}

TEST_CASE("T52: invalid lengths are rejected before use, even with a valid checksum") {
  for (const std::uint32_t length : {0U, 1U, 4095U, 65535U, 1U << 20, 0x7fffffffU, 0xffffffffU}) {
    for (const auto member : {&BlockHeader::payload_bytes, &BlockHeader::total_bytes, &BlockHeader::record_count}) {
      Journal journal(8);
      journal.forge(1, journal.blocks(1)[2],
                    [&](BlockHeader& header) { header.*member = header.*member == length ? 2 : length; });
      CHECK(journal.rejection() == ErrorCode::corrupt);
    }
    Journal journal(8);
    journal.disk.overwrite(segment_path(1), journal.blocks(1)[2] + offsetof(BlockHeader, header_bytes),
                           std::as_bytes(std::span(&length, 1)));
    CHECK(journal.rejection() == ErrorCode::corrupt);
  }
}

TEST_CASE("T20: an unreadable sector is reported as corruption") {
  Journal journal(40);
  journal.disk.make_unreadable(segment_path(1), journal.blocks(1)[1] + 100);
  CHECK(journal.rejection() == ErrorCode::corrupt);
  CHECK(journal.findings[0].block == 2);
}

TEST_CASE("T56, T57: an unknown version, block type or flag is incompatible, not corrupt") {
  const auto forged = [](const std::function<void(BlockHeader&)>& change) {
    Journal journal(8);
    journal.forge(1, journal.blocks(1).back(), change);
    return journal.rejection();
  };
  CHECK(forged([](BlockHeader& header) { ++header.version; }) == ErrorCode::incompatible);
  CHECK(forged([](BlockHeader& header) { header.hash_algorithm = 2; }) == ErrorCode::incompatible);
  CHECK(forged([](BlockHeader& header) { header.flags |= 2; }) == ErrorCode::incompatible);
  CHECK(forged([](BlockHeader& header) { header.zero[3] = 1; }) == ErrorCode::incompatible);
  CHECK(forged([](BlockHeader& header) { header.type = BlockType{6}; }) == ErrorCode::incompatible);
  CHECK(forged([](BlockHeader& header) { header.type = BlockType::truncate; }) == ErrorCode::incompatible);
  CHECK(forged([](BlockHeader& header) { header.type = BlockType{6 | ignorable_block_bit}; }) == std::nullopt);

  const auto forged_segment = [](const std::function<void(SegmentHeader&)>& change) {
    Journal journal(8);
    journal.forge_segment(1, change);
    return journal.rejection();
  };
  CHECK(forged_segment([](SegmentHeader& header) { ++header.version; }) == ErrorCode::incompatible);
  CHECK(forged_segment([](SegmentHeader& header) { header.flags = 1; }) == ErrorCode::incompatible);
  CHECK(forged_segment([](SegmentHeader& header) { header.endian = 0x04030201; }) == ErrorCode::incompatible);
  CHECK(forged_segment([](SegmentHeader& header) { header.cluster_id.low ^= 1; }) == ErrorCode::incompatible);
  CHECK(forged_segment([](SegmentHeader& header) { ++header.replica_id; }) == ErrorCode::incompatible);
  CHECK(forged_segment([](SegmentHeader& header) { header.segment_id = 2; }) == ErrorCode::corrupt);
}

TEST_CASE("T57: a reader skips an unknown block marked as ignorable") {
  Journal journal(3);
  journal.forge(1, journal.blocks(1).back(),
                [](BlockHeader& header) { header.type = BlockType{6 | ignorable_block_bit}; });
  auto run = must(JournalRun::start(journal.disk, directory, journal.history, 2));
  REQUIRE(run->append_durable(1));
  CHECK(read_and_compare(journal.disk, directory, journal.history).value() == 4);
}

TEST_CASE("recovery fails on a wrong cluster id, a wrong replica id or an unexpectedly empty directory") {
  MemoryDisk disk;
  REQUIRE(disk.make_directory(directory));
  RecoveryOptions options;
  options.directory = directory;
  options.create = false;
  CHECK(recover(disk, options).error().code == ErrorCode::usage);
  options.create = true;
  options.cluster_id = ClusterId{1, 2};
  options.replica_id = 3;
  REQUIRE(recover(disk, options));
  CHECK(recover(disk, options));
  options.cluster_id = ClusterId{1, 3};
  CHECK(recover(disk, options).error().code == ErrorCode::incompatible);
  options.cluster_id.reset();
  options.replica_id = 4;
  CHECK(recover(disk, options).error().code == ErrorCode::incompatible);
}

TEST_CASE("recovery fails if segments exist but the hard state is missing") {
  Journal journal(3);
  REQUIRE(journal.disk.remove(directory + "/hardstate"));
  CHECK(journal.rejection() == ErrorCode::corrupt);
}

TEST_CASE("T27: recovery keeps unrelated files and removes temporary segments") {
  Journal journal(3);
  const std::vector<std::string> foreign{"notes.txt",           "seg-0000000000000001.jnl~",
                                         "seg-1.jnl",           "SEG-0000000000000009.JNL",
                                         std::string(300, 'x'), "seg-00000000000000AA.jnl"};
  for (const std::string& name : foreign) journal.disk.put(directory + "/" + name, {});
  journal.disk.put(directory + "/seg-0000000000000009.jnl.tmp", {});
  CHECK_FALSE(journal.rejection());
  const auto files = journal.files();
  for (const std::string& name : foreign) CHECK(files.contains(name));
  CHECK_FALSE(files.contains("seg-0000000000000009.jnl.tmp"));
}

TEST_CASE("T37: a journal opens on a full disk and accepts appends once space is free") {
  Journal journal(30);
  journal.disk.set_free_bytes(0);
  auto run = must(JournalRun::start(journal.disk, directory, journal.history, 2));
  journal.disk.set_free_bytes(0);  // Take away the space that recovery freed.
  CHECK(read_and_compare(journal.disk, directory, journal.history).value() == 30);
  CHECK_FALSE(run->append_random());
  CHECK_FALSE(run->writer().failure());
  REQUIRE(run->writer().out_of_space());
  journal.disk.set_free_bytes(UINT64_MAX);
  run->advance(small_journal.space_retry_ns);
  REQUIRE(run->append_durable(1));
  CHECK(read_and_compare(journal.disk, directory, journal.history).value() == 31);
}

TEST_CASE("T63: recovery fails while this process or another holds the directory lock") {
  const ScratchDirectory scratch;
  PosixDisk disk;
  RecoveryOptions options;
  options.directory = scratch.file("data");
  const auto held = recover(disk, options);
  REQUIRE_MESSAGE(held, held.error().message);
  CHECK(recover(disk, options).error().code == ErrorCode::busy);
  const pid_t child = ::fork();
  REQUIRE(child >= 0);
  if (child == 0) {
    PosixDisk other;
    const auto second = recover(other, options);
    ::_exit(!second && second.error().code == ErrorCode::busy ? 0 : 1);
  }
  int status = 0;
  REQUIRE(::waitpid(child, &status, 0) == child);
  CHECK(WIFEXITED(status));
  CHECK(WEXITSTATUS(status) == 0);
}

TEST_CASE("a journal is corrupt if it ends before a batch that the hash log records as durable") {
  Journal journal(6);
  journal.record_root(2, hash_entry_durable);
  journal.record_root(6, hash_entry_durable);
  REQUIRE(inspect_journal(journal.disk, directory, InspectDepth::records)->valid());
  journal.lose_from(3);
  const auto before = journal.files();
  for (const bool accept : {false, true}) {
    const auto rejected = must_fail(journal.start({.directory = directory, .accept_tail = accept}));
    CHECK(rejected.code == ErrorCode::corrupt);
    CHECK(rejected.message.find("the hash log records batch 6 as durable") != std::string::npos);
    CHECK(rejected.message.find("move that file away") != std::string::npos);
    CHECK(journal.files() == before);
  }
  const auto info = must(inspect_journal(journal.disk, directory, InspectDepth::records));
  CHECK_FALSE(info.valid());
  const auto repaired = must(repair_journal(journal.disk, directory, true));
  REQUIRE(repaired.left.size() == 1);
  CHECK(repaired.left[0].last_index == 6);

  const auto member = must(journal.start({.directory = directory, .cluster = true}));
  CHECK(member.hard_state.value().recovery_state == RecoveryState::recovering);
  CHECK(member.hard_state.value().recovery_target_index >= 6);
}

TEST_CASE("if the hash log records a lost batch as durable, recovery fails until the hash log is moved away") {
  Journal journal(6);
  journal.record_root(2, 0);
  journal.lose_from(3);
  REQUIRE(journal.start());
  journal.record_root(6, hash_entry_durable);
  check_error(journal.start(), ErrorCode::corrupt, "the hash log's last durable entry is at batch 6");
  REQUIRE(journal.disk.rename(directory + "/" + hash_log_name, directory + "/hashlog.bad"));
  CHECK(journal.start());
}

TEST_CASE("a state hash for a batch beyond the journal end is not corruption unless it marks that batch as durable") {
  Journal journal(6);
  journal.record_root(6, 0);
  journal.lose_from(3);
  const auto info = must(inspect_journal(journal.disk, directory, InspectDepth::records));
  CHECK(info.valid());
  REQUIRE_FALSE(info.findings.empty());
  CHECK(info.findings.back().evidence.find("hashes up to batch 6") != std::string::npos);
  CHECK(journal.start());
}

TEST_CASE("recovery fails if the hash log and the journal disagree on the chain hash of a durable batch") {
  Journal journal(20);
  std::swap(journal.history[11], journal.history[12]);
  journal.record_root(12, hash_entry_durable);
  check_error(journal.start(), ErrorCode::corrupt, "the files come from different journals");
}

TEST_CASE("inspection reports a torn or corrupt hash log") {
  Journal journal(5);
  journal.record_root(3, hash_entry_durable);
  const std::string path = directory + "/" + hash_log_name;
  const auto is_valid = [&](const MemoryDisk& disk) {
    MemoryDisk copy = disk.copy();
    const auto info = must(inspect_journal(copy, directory, InspectDepth::records));
    REQUIRE(info.findings.size() == 1);
    CHECK(info.findings[0].file == path);
    return info.valid();
  };
  MemoryDisk torn = journal.disk.copy();
  torn.put(path, std::vector<std::byte>(100));
  CHECK(is_valid(torn));
  MemoryDisk entry = journal.disk.copy();
  entry.flip_bit(path, (sizeof(HashLogHeader) + 60) * 8);
  CHECK(is_valid(entry));
  for (const auto filling : {std::byte{0}, std::byte{0x5a}}) {
    MemoryDisk header = journal.disk.copy();
    header.overwrite(path, 0, std::vector(sizeof(HashLogHeader), filling));
    CHECK_FALSE(is_valid(header));
  }
}

}  // namespace lockstep::recovery_test
