// SPDX-License-Identifier: Apache-2.0

/// Regression cases from public bug reports about other journals (see tests/faults/cases.md). This file holds the cases
/// that no component test covers.

#include <doctest/doctest.h>

#include <algorithm>
#include <bit>
#include <cerrno>
#include <cstring>

#include "base/testing/results.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/segments.hpp"

namespace lockstep::regression_test {

using namespace test_journal;

/// A running journal writer and the headers of the batches it appended.
struct Case {
  explicit Case(std::uint64_t seed = 1) : disk(seed) { start(seed); }
  ~Case() { disk.complete_only(UINT64_MAX); }
  Case(const Case&) = delete;
  Case& operator=(const Case&) = delete;

  void start(std::uint64_t seed) {
    run.reset();
    run = must(JournalRun::start(disk, directory, history, seed));
    poll();
  }
  void poll() {
    for (int i = 0; i < 10; ++i) run->poll();
  }
  void append(const std::vector<std::uint32_t>& lengths) { REQUIRE(run->write_batch(lengths)); }
  void append_some(int batches) { REQUIRE(run->append_durable(batches)); }
  void leave_in_flight(const std::vector<std::vector<std::uint32_t>>& batches) {
    disk.complete_only(0);
    for (const auto& lengths : batches) REQUIRE(run->append(run->maker().make(lengths)));
  }
  void idle() {
    run->advance(10'000'000);
    poll();
  }
  void kill() { run.reset(); }
  [[nodiscard]] std::vector<std::uint64_t> blocks(std::uint64_t id) const {
    std::vector<std::uint64_t> offsets;
    for (const LocatedBlock& block : blocks_of(disk, segment_path(id))) offsets.push_back(block.offset);
    return offsets;
  }
  [[nodiscard]] std::uint64_t end_of(std::uint64_t id) const {
    const LocatedBlock last = blocks_of(disk, segment_path(id)).back();
    return last.offset + last.header.total_bytes;
  }

  MemoryDisk disk;
  std::vector<BatchHeader> history;
  std::unique_ptr<JournalRun> run;
};

std::optional<ErrorCode> rejection(MemoryDisk& disk, std::vector<Finding>* findings = nullptr) {
  const auto recovered = recover(disk, {.directory = directory}, findings);
  if (recovered) return std::nullopt;
  return recovered.error().code;
}

std::uint64_t recovered_index(MemoryDisk& disk) {
  const auto recovered = must(recover(disk, {.directory = directory}));
  return recovered.position.index;
}

// A. Torn tails

TEST_CASE("T02: after a power cut, recovery keeps only the batches before the first lost write") {
  Case four;
  four.append({100});
  four.leave_in_flight({{100}, {100}, {100}, {100}});
  REQUIRE(four.disk.unsynced_pieces(disk_block_bytes) == 4);
  for (std::uint64_t subset = 0; subset < 16; ++subset) {
    MemoryDisk after =
        four.disk.after_power_cut([&](std::size_t n) { return (subset >> n & 1) != 0; }, disk_block_bytes);
    CHECK(recovered_index(after) == 1 + static_cast<std::uint64_t>(std::countr_one(subset)));
    CHECK(read_and_compare(after, directory, four.history).value() == recovered_index(after));
  }
}

TEST_CASE("T03: recovery truncates a batch whose first half was not written") {
  Case halves;
  halves.append({100});
  halves.leave_in_flight({{12000}});
  const std::size_t sectors = halves.disk.unsynced_pieces(disk_block_bytes);
  REQUIRE(sectors == 4);
  MemoryDisk after = halves.disk.after_power_cut([&](std::size_t n) { return n >= 2; }, disk_block_bytes);
  CHECK(recovered_index(after) == 1);
}

TEST_CASE("T04: a sector torn at any 512-byte boundary is a torn tail, not corruption") {
  Case torn;
  torn.append({100});
  torn.leave_in_flight({{100}});
  REQUIRE(torn.disk.unsynced_pieces() == 8);
  for (std::uint64_t subset = 0; subset < 256; ++subset) {
    MemoryDisk after = torn.disk.after_power_cut([&](std::size_t n) { return (subset >> n & 1) != 0; });
    CHECK(recovered_index(after) == (subset == 255 ? 2 : 1));
  }
}

TEST_CASE("T05, T06: appends after recovery go to a new segment and survive restarts") {
  Case torn;
  torn.append_some(5);
  torn.leave_in_flight({{3000}, {100}});
  MemoryDisk after = torn.disk.after_power_cut([](std::size_t n) { return n % 2 == 1; });
  std::vector<BatchHeader> history = torn.history;
  for (std::uint64_t run_number = 2; run_number <= 4; ++run_number) {
    auto run = must(JournalRun::start(after, directory, history, run_number));
    const auto sealed =
        std::vector(after.bytes(segment_path(run_number - 1)).begin(), after.bytes(segment_path(run_number - 1)).end());
    REQUIRE(run->append_durable(3));
    CHECK(std::ranges::equal(sealed, after.bytes(segment_path(run_number - 1))));
    CHECK(after.bytes(segment_path(run_number))[sizeof(SegmentHeader)] != std::byte{0});
    run.reset();
  }
  CHECK(recovered_index(after) == 5 + 3 * 3);
  CHECK(read_and_compare(after, directory, history).value() == 5 + 3 * 3);
}

TEST_CASE("T07: complete blocks after a torn block are neither replayed nor reported as corruption") {
  Case stale;
  stale.append({100});
  stale.leave_in_flight({{100}, {100}, {100}});
  MemoryDisk after = stale.disk.after_power_cut([](std::size_t n) { return n >= 8; });  // Lose only the first batch.
  std::vector<BatchHeader> history = stale.history;
  for (std::uint64_t nth = 1; nth < 30; ++nth) {
    MemoryDisk cut = after.copy();
    std::vector<BatchHeader> seen = history;
    cut.fail_at(nth, DiskFault::power_cut, EIO);
    if (auto run = JournalRun::start(cut, directory, seen, 5); run) {
      (*run)->append((*run)->maker().make({}));
      (*run)->settle();
    }
    MemoryDisk left = cut.after_power_cut(nth);
    seen.resize(std::min<std::size_t>(seen.size(), 2));
    const std::uint64_t index = recovered_index(left);
    CHECK(index <= 2);
    if (index == 2 && seen.size() == 2) CHECK(read_and_compare(left, directory, seen).value() == 2);
  }
}

TEST_CASE("T09: recovery succeeds if a power cut tears the header of every block being written") {
  Case headers;
  headers.append({100});
  headers.leave_in_flight({{5000}, {5000}, {5000}, {5000}});
  for (std::size_t piece = 0; piece < 8; ++piece) {
    MemoryDisk after = headers.disk.after_power_cut([&](std::size_t n) { return n % 24 >= 8 || n % 24 != piece; });
    std::vector<Finding> findings;
    CHECK_FALSE(rejection(after, &findings));
    CHECK(recovered_index(after) >= 1);
  }
}

TEST_CASE("T10: a partially created segment is ignored or recreated") {
  for (std::uint64_t nth = 1; nth <= 24; ++nth) {
    MemoryDisk disk(nth);
    std::vector<BatchHeader> history;
    {
      auto run = must(JournalRun::start(disk, directory, history, 1));
      disk.fail_at(nth, DiskFault::power_cut, EIO);
      for (int i = 0; i < 10; ++i) run->poll();
    }
    for (std::uint64_t seed = 0; seed < 8; ++seed) {
      MemoryDisk after = disk.after_power_cut(seed);
      std::vector<BatchHeader> none;
      auto run = must(JournalRun::start(after, directory, none, 2));
      REQUIRE(run->append_durable(1));
    }
  }
  for (const std::size_t bytes : {std::size_t{0}, std::size_t{512}, sizeof(SegmentHeader), min_segment_bytes}) {
    Case half;
    half.append_some(3);
    half.kill();
    half.disk.put(segment_path(9) + ".tmp", std::vector<std::byte>(bytes));
    half.start(2);
    half.append_some(2);
  }
}

// B. Corruption of acknowledged data

TEST_CASE("T13: recovery and reading fail on a shortened segment that precedes a valid one") {
  for (std::size_t cut = 1; cut < 40; ++cut) {
    Case two;
    two.append_some(20);
    two.kill();
    const std::uint64_t end = two.end_of(1);
    const auto bytes = two.disk.bytes(segment_path(1));
    const auto size = static_cast<std::ptrdiff_t>(end * cut / 40);
    two.disk.put(segment_path(1), {bytes.begin(), bytes.begin() + size});
    CHECK(rejection(two.disk) == ErrorCode::corrupt);
    const auto read = read_and_compare(two.disk, directory, two.history);
    CHECK_FALSE(read);
  }
}

TEST_CASE("T15: a zeroed header or length in mid-journal is corruption, not the journal end") {
  for (const std::size_t bytes : {disk_block_bytes, std::size_t{0}}) {
    Case middle;
    middle.append_some(6);
    middle.idle();
    middle.kill();
    const std::uint64_t at = middle.blocks(1)[2];
    const std::size_t length_bytes = sizeof(BlockHeader::total_bytes) + sizeof(BlockHeader::payload_bytes);
    const std::uint64_t from = at + (bytes == 0 ? offsetof(BlockHeader, total_bytes) : 0);
    middle.disk.overwrite(segment_path(1), from, std::vector<std::byte>(bytes == 0 ? length_bytes : bytes));
    CHECK(rejection(middle.disk) == ErrorCode::corrupt);
  }
}

TEST_CASE("T16: stale blocks from another segment after the journal end are ignored") {
  Case reused;
  reused.append_some(20);
  reused.kill();
  reused.start(2);
  reused.append_some(2);
  reused.idle();
  reused.kill();
  const auto segments = list_journal(reused.disk, directory)->segments;
  const std::uint64_t last = segments[segments.size() - 1 - small_journal.preallocated_segments];
  REQUIRE(last > 1);
  const auto first = reused.disk.bytes(segment_path(1));
  const std::uint64_t end = reused.end_of(last);
  for (const std::uint64_t at : reused.blocks(1)) {
    const auto old = first.subspan(at, disk_block_bytes);
    reused.disk.overwrite(segment_path(last), end, std::vector(old.begin(), old.end()));
    MemoryDisk disk = reused.disk.copy();
    std::vector<Finding> findings;
    REQUIRE_FALSE(rejection(disk, &findings));
    CHECK(std::ranges::all_of(findings, [](const Finding& f) { return f.tail == TailClass::torn; }));
    CHECK(read_and_compare(disk, directory, reused.history).value() == 22);
  }
}

TEST_CASE("T22: recovery fails if a sector of a finished segment is overwritten with random bytes") {
  std::mt19937_64 random(22);
  for (std::size_t sector = 0; sector < 15; ++sector) {
    Case sealed;
    sealed.append_some(20);
    sealed.kill();
    std::vector<std::byte> garbage(disk_block_bytes);
    for (std::byte& byte : garbage) byte = static_cast<std::byte>(random());
    const std::uint64_t at = sector * disk_block_bytes;
    if (at >= sealed.end_of(1)) break;
    sealed.disk.overwrite(segment_path(1), at, garbage);
    CHECK(rejection(sealed.disk) == ErrorCode::corrupt);
  }
}

// C. Lost or extra files

TEST_CASE("T23: losing all unsynced directory entries loses no acknowledged batch") {
  Case names;
  for (int i = 0; i < 60; ++i) {
    REQUIRE(names.run->append_random());
    names.run->poll();
    MemoryDisk after = names.disk.after_power_cut([](std::size_t) { return false; });
    CHECK(recovered_index(after) >= names.run->writer().durable_index());
  }
}

TEST_CASE("T26: recovery fails on a segment stored under another segment's name") {
  Case renamed;
  renamed.append_some(20);
  renamed.kill();
  renamed.disk.put(segment_path(1), renamed.disk.content(segment_path(2)));
  CHECK(rejection(renamed.disk) == ErrorCode::corrupt);
}

TEST_CASE("T28: the segment creation timestamp does not affect recovery") {
  for (const std::int64_t created_ns : {std::int64_t{0}, std::int64_t{-1}, INT64_MIN, INT64_MAX}) {
    Case clock;
    clock.append_some(20);
    clock.kill();
    const auto segments = list_journal(clock.disk, directory)->segments;
    for (const std::uint64_t id : segments) {
      // Edit only empty segments: changing the header checksum would invalidate the segment's blocks.
      if (!clock.blocks(id).empty()) continue;
      SegmentHeader header;
      std::memcpy(&header, clock.disk.bytes(segment_path(id)).data(), sizeof header);
      header.created_ns = created_ns;
      finish_segment_header(header);
      clock.disk.overwrite(segment_path(id), 0, std::as_bytes(std::span(&header, 1)));
    }
    CHECK(recovered_index(clock.disk) == 20);
  }
}

TEST_CASE("T30: a segment is not written until the previous segment's closing SEAL block is durable") {
  Case roll;
  roll.disk.shuffle_completions();
  int seen = 0;
  for (int iteration = 0; iteration < 600; ++iteration) {
    if (roll.run->writer().can_append()) REQUIRE(roll.run->append_random());
    roll.run->poll();
    MemoryDisk all_kept = roll.disk.after_power_cut([](std::size_t) { return true; });
    MemoryDisk all_lost = roll.disk.after_power_cut([](std::size_t) { return false; });
    const auto info = must(inspect_journal(all_lost, directory, InspectDepth::blocks));
    for (std::uint64_t id = 2; id <= list_journal(all_kept, directory)->segments.size(); ++id) {
      if (all_kept.bytes(segment_path(id))[sizeof(SegmentHeader)] == std::byte{0}) continue;
      REQUIRE(info.segments.size() >= id - 1);
      CHECK(info.segments[id - 2].sealed);
      ++seen;
    }
  }
  CHECK(seen > 100);
}

// D. fsync, EIO, disk full

TEST_CASE("T34: a failed sync stops acknowledgements, and the batches that recovery then keeps survive a power cut") {
  for (std::uint64_t seed = 1; seed <= 30; ++seed) {
    Case fixture(seed);
    fixture.append_some(3);
    fixture.leave_in_flight({{3000}, {3000}});
    fixture.disk.complete_only(2);
    fixture.poll();
    fixture.disk.fail_at(1, DiskFault::error, EIO);
    fixture.disk.complete_only(UINT64_MAX);
    fixture.poll();
    REQUIRE(fixture.run->writer().failure());
    CHECK(fixture.run->writer().durable_index() == 3);
    CHECK_FALSE(fixture.run->writer().close());
    fixture.kill();
    const std::uint64_t index = recovered_index(fixture.disk);
    CHECK(index >= 3);
    MemoryDisk after = fixture.disk.after_power_cut(seed);
    CHECK(recovered_index(after) == index);
  }
}

TEST_CASE("T35: recovery keeps an unacknowledged batch that reached the disk without a sync") {
  Case there;
  there.append({100});
  there.leave_in_flight({{100}});
  there.disk.complete_only(1);
  there.poll();
  MemoryDisk after = there.disk.after_power_cut([](std::size_t) { return true; });
  CHECK(there.run->writer().durable_index() == 1);
  CHECK(recovered_index(after) == 2);
  CHECK(read_and_compare(after, directory, there.history).value() == 2);
}

TEST_CASE("T38: a partial segment left by a full disk is removed and recreated") {
  MemoryDisk disk;
  std::vector<BatchHeader> history;
  {
    auto run = must(JournalRun::start(disk, directory, history, 1));
    disk.set_free_bytes(3 * disk_block_bytes);
    for (int i = 0; i < 10; ++i) run->poll();
    REQUIRE(run->writer().out_of_space());
  }
  disk.put(segment_path(1) + ".tmp", std::vector<std::byte>(3 * disk_block_bytes));
  disk.set_free_bytes(UINT64_MAX);
  auto run = must(JournalRun::start(disk, directory, history, 2));
  REQUIRE(run->append_durable(1));
  const auto names = disk.list(directory);
  CHECK(std::ranges::none_of(*names, [](const std::string& name) { return name.ends_with(".tmp"); }));
}

TEST_CASE("T39: recovery reports corruption if the hard state's durable index is beyond the last batch") {
  Case ahead;
  ahead.append_some(5);
  ahead.kill();
  {
    auto file = must(HardStateFile::open(ahead.disk, directory));
    HardState state = file.value();
    state.durable_index = 18'523'916;
    REQUIRE(file.store(state));
  }
  CHECK(rejection(ahead.disk) == ErrorCode::corrupt);
}

// G. Sizes and encoding

TEST_CASE("T54: empty records, empty batches and all-zero payloads survive a restart") {
  Case empty;
  empty.append({0});
  empty.append({});
  empty.append({0, 0, 0});
  OwnedBatch zeros = empty.run->maker().make({5000});
  auto payload = zeros.buffer.span().subspan(sizeof(RecordHeader), 5000);
  std::ranges::fill(payload, std::byte{0});
  zeros.header.payload_digest = hash_payload(zeros.view().payload);
  zeros.header.chain = batch_chain(zeros.header);
  REQUIRE(empty.run->append(std::move(zeros)));
  REQUIRE(empty.run->settle());
  empty.kill();
  CHECK(recovered_index(empty.disk) == 4);
  CHECK(read_and_compare(empty.disk, directory, empty.history).value() == 4);
}

TEST_CASE("T60: recovery detects corruption after a clean shutdown") {
  Case stopped;
  stopped.append_some(6);
  REQUIRE(stopped.run->writer().close());
  stopped.kill();
  stopped.disk.flip_bit(segment_path(1), (stopped.blocks(1)[4] + 300) * 8);
  CHECK(rejection(stopped.disk) == ErrorCode::corrupt);
}

TEST_CASE("T61: recovery tolerates a lost or corrupt state hash log, but not a corrupt end-of-segment block") {
  Case index;
  index.append_some(20);
  index.kill();
  {
    auto log = must(HashLog::open(index.disk, directory, {}, 0, 20));
    HashEntry entry;
    entry.index = 10;
    REQUIRE(log.append(entry));
  }
  MemoryDisk lost = index.disk.copy();
  REQUIRE(lost.remove(directory + "/" + hash_log_name));
  CHECK(recovered_index(lost) == 20);
  CHECK(read_and_compare(lost, directory, index.history).value() == 20);

  MemoryDisk corrupt = index.disk.copy();
  corrupt.flip_bit(directory + "/" + hash_log_name, (sizeof(HashLogHeader) + 70) * 8);
  auto log = must(HashLog::open(corrupt, directory, {}, 0, 20));
  CHECK_FALSE(log.find(10).value());

  for (std::uint64_t bit = 0; bit < 512 * 8; bit += 67) {
    MemoryDisk seal = index.disk.copy();
    seal.flip_bit(segment_path(1), index.blocks(1).back() * 8 + bit);
    CHECK(rejection(seal) == ErrorCode::corrupt);
  }
}

// H. Tools that read the journal

TEST_CASE("T67: a reader that reaches corruption returns the error on every later call") {
  Case middle;
  middle.append_some(6);
  middle.idle();
  middle.kill();
  middle.disk.flip_bit(segment_path(1), (middle.blocks(1)[3] + 300) * 8);
  auto reader = must(JournalReader::open(middle.disk, directory));
  for (int i = 0; i < 3; ++i) REQUIRE(reader.next().value());
  for (int i = 0; i < 3; ++i) {
    check_error(reader.next(), ErrorCode::corrupt);
  }
}

}  // namespace lockstep::regression_test
