// SPDX-License-Identifier: Apache-2.0
#include "journal/read/corrupt_header.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <cerrno>
#include <cstring>

#include "base/testing/results.hpp"
#include "journal/format/directory.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/repair/repair.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/segments.hpp"

namespace lockstep::corrupt_header_test {

using namespace test_journal;

/// A 40-batch journal left by a killed process: several finished segments, one active and two preallocated.
struct CrashedJournal {
  CrashedJournal() {
    run_writer(1, 40);
    const auto ids = list_journal(disk, directory)->segments;
    last_used = ids.back() - small_journal.preallocated_segments;
    REQUIRE(last_used >= 3);
  }
  void run_writer(std::uint64_t seed, int batches) {
    auto run = must(JournalRun::start(disk, directory, history, seed));
    REQUIRE(run->append_durable(batches));
    run->advance(10'000'000);
    for (int iteration = 0; iteration < 10; ++iteration) run->poll();
  }
  void zero_header(std::uint64_t id) { disk.overwrite(segment_path(id), 0, std::vector<std::byte>(disk_block_bytes)); }
  /// Runs recovery, fills `findings`, and returns the error code, if any.
  [[nodiscard]] std::optional<ErrorCode> rejection() {
    const auto recovered = recover(disk, {.directory = directory}, &findings);
    if (!recovered) return recovered.error().code;
    CHECK(recovered->position.index == 40);
    return std::nullopt;
  }
  void check_recovers_all() {
    REQUIRE_FALSE(rejection());
    CHECK(read_and_compare(disk, directory, history).value() == 40);
    CHECK(inspect_journal(disk, directory, InspectDepth::records)->findings.empty());
  }

  MemoryDisk disk;
  std::vector<BatchHeader> history;
  std::vector<Finding> findings;
  std::uint64_t last_used = 0;
};

TEST_CASE("a segment header is restored after any single bit flip, but not if both nonce and creation time change") {
  CrashedJournal journal;
  SegmentHeader header;
  std::memcpy(&header, journal.disk.bytes(segment_path(2)).data(), sizeof header);
  for (std::size_t bit = 0; bit < sizeof header * 8; ++bit) {
    std::vector<std::byte> bytes(sizeof header);
    std::memcpy(bytes.data(), &header, sizeof header);
    bytes[bit / 8] ^= static_cast<std::byte>(1 << bit % 8);
    SegmentHeader corrupt;
    std::memcpy(&corrupt, bytes.data(), sizeof corrupt);
    const auto restored = restored_segment_header(corrupt, {});
    REQUIRE_MESSAGE(restored, "bit " << bit);
    CHECK(std::memcmp(&*restored, &header, sizeof header) == 0);
  }
  SegmentHeader other = header;
  other.nonce += 5;
  other.created_ns += 9;
  CHECK_FALSE(restored_segment_header(other, {}));
  std::memset(other.zero, 0x77, sizeof other.zero);
  other.nonce = header.nonce;
  other.created_ns = header.created_ns;
  const auto restored = must(restored_segment_header(other, {}));
  CHECK(std::memcmp(&restored, &header, sizeof header) == 0);
}

TEST_CASE("recovery reports and tolerates a corrupt preallocated segment that follows the active segment") {
  for (std::uint64_t nth = 1; nth <= small_journal.preallocated_segments; ++nth) {
    const auto start_after = [&](const auto& corruption) {
      CrashedJournal journal;
      const std::string file = segment_path(journal.last_used + nth);
      corruption(journal, file);
      const auto info = must(inspect_journal(journal.disk, directory, InspectDepth::records));
      CHECK(info.valid());
      REQUIRE(info.findings.size() == 1);
      CHECK(info.findings[0].file == file);
      CHECK(repair_journal(journal.disk, directory, false)->left.empty());
      REQUIRE_FALSE(journal.rejection());
      REQUIRE(journal.findings.size() == 1);
      CHECK(journal.findings[0].file == file);
      CHECK(journal.findings[0].tail == TailClass::torn);
      CHECK(journal.findings[0].evidence.find("never used") != std::string::npos);
      journal.check_recovers_all();
      journal.run_writer(2, 5);
      CHECK(read_and_compare(journal.disk, directory, journal.history).value() == 45);
    };
    for (std::uint64_t bit = 3; bit < disk_block_bytes * 8; bit += 701)
      start_after([&](CrashedJournal& journal, const std::string& file) { journal.disk.flip_bit(file, bit); });
    start_after([](CrashedJournal& journal, const std::string& file) {
      journal.disk.overwrite(file, 0, std::vector<std::byte>(disk_block_bytes));
    });
    for (const std::size_t bytes : {512U, 4096U, 9000U})
      for (const std::uint64_t at : {4096U, 8192U, 20480U})
        start_after([&](CrashedJournal& journal, const std::string& file) {
          journal.disk.overwrite(file, at, std::vector<std::byte>(bytes, std::byte{0xa7}));
        });
    start_after([](CrashedJournal& journal, const std::string& file) {
      journal.disk.overwrite(file, 0, std::vector<std::byte>(3 * disk_block_bytes, std::byte{0xa7}));
    });
    start_after([](CrashedJournal& journal, const std::string& file) {
      journal.disk.overwrite(file, 4096, journal.disk.content(segment_path(2)));
    });
    start_after([](CrashedJournal& journal, const std::string& file) { REQUIRE(journal.disk.remove(file)); });
    for (const std::size_t bytes : {0U, 100U, 4096U, 20000U})
      start_after([&](CrashedJournal& journal, const std::string& file) {
        const auto whole = journal.disk.content(file);
        journal.disk.put(file, {whole.begin(), whole.begin() + static_cast<std::ptrdiff_t>(bytes)});
      });
  }
}

TEST_CASE("recovery ignores corruption after the last finished segment only if the file provably never held batches") {
  const auto sealed = [](CrashedJournal& journal) {
    journal.run_writer(2, 0);  // Finishes the last segment and preallocates new ones.
    return journal.last_used + 1;
  };
  SUBCASE("a flipped header bit is tolerated") {
    CrashedJournal journal;
    const std::uint64_t id = sealed(journal);
    journal.disk.flip_bit(segment_path(id), 70 * 8);
    journal.check_recovers_all();
  }
  SUBCASE("a zeroed header blocks recovery until repair runs with --accept-tail") {
    CrashedJournal journal;
    const std::uint64_t id = sealed(journal);
    journal.zero_header(id);
    const auto corrupt = journal.disk.content(segment_path(id));
    CHECK(journal.rejection() == ErrorCode::ambiguous);
    REQUIRE(journal.findings.size() == 1);
    CHECK(journal.findings[0].file == segment_path(id));
    CHECK_FALSE(inspect_journal(journal.disk, directory, InspectDepth::records)->valid());
    CHECK(repair_journal(journal.disk, directory, false)->done.empty());
    CHECK(journal.disk.content(segment_path(id)) == corrupt);
    CHECK(repair_journal(journal.disk, directory, true)->done.size() == 1);
    CHECK(journal.disk.content(segment_path(id) + ".bad") == corrupt);
    journal.check_recovers_all();
  }
  SUBCASE("a zeroed segment header makes a cluster member assume that the segment was full of acknowledged batches") {
    CrashedJournal journal;
    journal.zero_header(sealed(journal));
    const auto recovered = must(recover(journal.disk, {.directory = directory, .cluster = true}));
    CHECK(recovered.hard_state.value().recovery_state == RecoveryState::recovering);
    CHECK(recovered.hard_state.value().recovery_target_index >=
          40 + small_journal.segment_bytes / disk_block_bytes - 2);
  }
  SUBCASE("invalid block data prevents recovery until repair runs with --accept-tail") {
    CrashedJournal journal;
    const std::uint64_t id = sealed(journal);
    journal.disk.overwrite(segment_path(id), 4096, std::vector<std::byte>(4096, std::byte{0xa7}));
    const auto corrupt = journal.disk.content(segment_path(id));
    CHECK(journal.rejection() == ErrorCode::ambiguous);
    REQUIRE(journal.findings.size() == 1);
    CHECK(journal.findings[0].file == segment_path(id));
    const auto info = inspect_journal(journal.disk, directory, InspectDepth::records);
    REQUIRE(info->findings.size() == 1);
    CHECK(info->findings[0].file == segment_path(id));
    CHECK(repair_journal(journal.disk, directory, false)->done.empty());
    CHECK(repair_journal(journal.disk, directory, true)->done.size() == 1);
    CHECK(journal.disk.content(segment_path(id) + ".bad") == corrupt);
    journal.check_recovers_all();
  }
  SUBCASE("a corrupt segment is tolerated if the segment before it is intact and unused") {
    CrashedJournal journal;
    const std::uint64_t id = sealed(journal) + 1;
    journal.disk.overwrite(segment_path(id), 4096, std::vector<std::byte>(512, std::byte{0xa7}));
    REQUIRE_FALSE(journal.rejection());
    REQUIRE(journal.findings.size() == 1);
    CHECK(journal.findings[0].file == segment_path(id));
    CHECK(journal.findings[0].tail == TailClass::torn);
    journal.check_recovers_all();
  }
  SUBCASE("a missing file counts as corruption") {
    CrashedJournal journal;
    const std::uint64_t id = sealed(journal);
    REQUIRE(journal.disk.remove(segment_path(id)));
    CHECK(journal.rejection() == ErrorCode::corrupt);
    REQUIRE(journal.findings.size() == 1);
    CHECK(journal.findings[0].file == segment_path(id));
    const auto report = must(repair_journal(journal.disk, directory, true));
    REQUIRE(report.left.size() == 1);
    CHECK(report.left[0].segment_id == id);
  }
}

TEST_CASE("recovery, inspection and repair reject a used or preallocated segment from another cluster") {
  CrashedJournal other;
  for (const std::uint64_t id : {std::uint64_t{1}, other.last_used, other.last_used + 1}) {
    CrashedJournal journal;
    SegmentHeader header;
    const auto bytes = journal.disk.content(segment_path(id));
    std::memcpy(&header, bytes.data(), sizeof header);
    header.cluster_id.low ^= 5;
    finish_segment_header(header);
    journal.disk.overwrite(segment_path(id), 0, object_bytes(header));
    const auto check = [&](const Error& error) {
      CHECK(error.code == ErrorCode::incompatible);
      CHECK(error.message.find(segment_path(id)) != std::string::npos);
      CHECK(error.message.find("restore the correct file") != std::string::npos);
    };
    const auto started = must_fail(recover(journal.disk, {.directory = directory}));
    check(started);
    const auto info = must_fail(inspect_journal(journal.disk, directory, InspectDepth::records));
    check(info);
    for (const bool accept_tail : {false, true}) {
      const auto report = must_fail(repair_journal(journal.disk, directory, accept_tail));
      check(report);
    }
  }
}

TEST_CASE("repair reports missing batches if the last segment has lost all its blocks") {
  CrashedJournal journal;
  {
    auto hard_state = HardStateFile::open(journal.disk, directory);
    HardState next = hard_state->value();
    next.durable_index = 40;
    next.durable_chain = journal.history.back().chain;
    REQUIRE(hard_state->store(next));
  }
  const std::string file = segment_path(journal.last_used);
  const auto whole = journal.disk.content(file);
  journal.disk.put(file, {whole.begin(), whole.begin() + 4096});
  REQUIRE(journal.rejection() == ErrorCode::corrupt);
  for (const bool accept_tail : {false, true}) {
    const auto report = must(repair_journal(journal.disk, directory, accept_tail));
    CHECK(report.done.empty());
    REQUIRE(report.left.size() == 1);
    CHECK(report.left[0].segment_id == journal.last_used);
    CHECK(report.left[0].last_index == 40);
  }
}

TEST_CASE("a flipped bit in a used segment's header is reported and repair restores the original file") {
  for (const std::uint64_t from_end : {0U, 1U, 2U}) {
    for (std::uint64_t bit = 5; bit < disk_block_bytes * 8; bit += 997) {
      CrashedJournal journal;
      const std::string file = segment_path(journal.last_used - from_end);
      const auto before = journal.disk.content(file);
      journal.disk.flip_bit(file, bit);
      const auto corrupt = journal.disk.content(file);
      REQUIRE(journal.rejection() == ErrorCode::corrupt);
      CHECK(journal.findings[0].file == file);
      const auto info = must(inspect_journal(journal.disk, directory, InspectDepth::records));
      REQUIRE(info.findings.size() == 1);
      CHECK(info.findings[0].file == file);
      CHECK(info.last.index == 40);
      const auto report = must(repair_journal(journal.disk, directory, false));
      CHECK(report.done.size() == 1);
      CHECK(report.left.empty());
      CHECK(journal.disk.content(file) == before);
      CHECK(journal.disk.content(file + ".bad") == corrupt);
      CHECK(repair_journal(journal.disk, directory, false)->done.empty());
      journal.check_recovers_all();
    }
  }
}

TEST_CASE("repeated repairs keep one backup of each distinct corrupt version of a segment") {
  CrashedJournal journal;
  const std::string file = segment_path(journal.last_used);
  std::vector<std::vector<std::byte>> corrupt;
  for (const std::uint64_t bit : {100U, 200U, 100U}) {
    journal.disk.flip_bit(file, bit);
    corrupt.push_back(journal.disk.content(file));
    REQUIRE(repair_journal(journal.disk, directory, false)->done.size() == 1);
  }
  CHECK(journal.disk.content(file + ".bad") == corrupt[0]);
  CHECK(journal.disk.content(file + ".2.bad") == corrupt[1]);
  const auto names = must(journal.disk.list(directory));
  CHECK(std::ranges::count_if(names, [](const std::string& name) { return name.ends_with(".bad"); }) == 2);
  CHECK(std::ranges::none_of(names, [](const std::string& name) { return name.ends_with(".tmp"); }));
  journal.check_recovers_all();
}

TEST_CASE("repair rebuilds lost headers from the blocks, even in two adjacent segments") {
  for (const std::vector<std::uint64_t>& lost :
       std::vector<std::vector<std::uint64_t>>{{1}, {2}, {0}, {1, 2}, {0, 1}}) {
    CrashedJournal journal;
    for (const std::uint64_t back : lost) {
      std::vector<std::byte> sector(disk_block_bytes, std::byte{back == 0 ? std::uint8_t{0} : std::uint8_t{0x6b}});
      journal.disk.overwrite(segment_path(journal.last_used - back), 0, sector);
    }
    CHECK(journal.rejection() == ErrorCode::corrupt);
    const auto info = must(inspect_journal(journal.disk, directory, InspectDepth::records));
    CHECK(info.findings.size() == lost.size());
    CHECK(info.last.index == 40);
    const auto report = must(repair_journal(journal.disk, directory, false));
    CHECK(report.done.size() == lost.size());
    CHECK(report.left.empty());
    journal.check_recovers_all();
  }
}

TEST_CASE("repairing a lost header does not discard possibly acknowledged data without --accept-tail") {
  CrashedJournal journal;
  const std::string file = segment_path(journal.last_used);
  const auto bytes = journal.disk.content(file);
  std::uint64_t end = bytes.size();
  while (end > 0 && bytes[end - 1] == std::byte{0}) --end;
  journal.disk.overwrite(file, round_up_to_block(end), std::vector<std::byte>(disk_block_bytes, std::byte{0x31}));
  journal.zero_header(journal.last_used);
  const auto corrupt = journal.disk.content(file);
  CHECK(must(repair_journal(journal.disk, directory, false)).done.empty());
  CHECK(journal.disk.content(file) == corrupt);
  CHECK(must(repair_journal(journal.disk, directory, true)).left.empty());
  journal.check_recovers_all();
}

TEST_CASE("a reader reports a corrupt segment header at most once and still returns every requested batch") {
  for (const std::uint64_t from : {1U, 15U, 39U}) {
    for (const bool gone : {false, true}) {
      CrashedJournal journal;
      if (gone)
        journal.zero_header(2);
      else
        journal.disk.flip_bit(segment_path(2), 66 * 8 + 1);
      auto reader = must(JournalReader::open(journal.disk, directory, from));
      int errors = 0;
      for (std::uint64_t expected = from; expected <= 40;) {
        const auto batch = reader.next();
        if (batch) {
          REQUIRE(*batch);
          CHECK((*batch)->header->index == expected++);
          continue;
        }
        CHECK(batch.error().message.find(segment_name(2)) != std::string::npos);
        REQUIRE(++errors == 1);
        CHECK(reader.skip_corruption().value());
      }
      CHECK_FALSE(reader.next().value());
      CHECK((errors == 1 || from > 1));
    }
  }
}

TEST_CASE("recovery with a corrupt preallocated segment survives a power cut at any step") {
  for (std::uint64_t step = 1; step < 30; ++step) {
    for (std::uint64_t seed = 1; seed <= 4; ++seed) {
      CrashedJournal journal;
      journal.zero_header(journal.last_used + 1);
      journal.disk.fail_at(step, DiskFault::power_cut, EIO);
      static_cast<void>(journal.rejection());
      journal.disk = journal.disk.after_power_cut(seed);
      CAPTURE(step);
      journal.check_recovers_all();
    }
  }
}

TEST_CASE("header repair is atomic under a power cut at any step") {
  for (std::uint64_t step = 1; step < 30; ++step) {
    for (std::uint64_t seed = 1; seed <= 4; ++seed) {
      CrashedJournal journal;
      journal.disk.flip_bit(segment_path(2), 900);
      journal.disk.fail_at(step, DiskFault::power_cut, EIO);
      const bool done = repair_journal(journal.disk, directory, false).has_value();
      journal.disk = journal.disk.after_power_cut(seed);
      const auto again = must(repair_journal(journal.disk, directory, false));
      CHECK((!done || again.done.empty()));
      CHECK(again.left.empty());
      journal.check_recovers_all();
    }
  }
}

}  // namespace lockstep::corrupt_header_test
