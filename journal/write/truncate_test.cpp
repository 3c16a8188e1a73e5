// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <algorithm>
#include <cerrno>
#include <cstring>

#include "base/testing/results.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/gaps.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/repair/repair.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::truncate_test {

const std::string directory = "data";

/// A cluster member's journal and the batch headers it is expected to contain.
struct Member {
  explicit Member(int batches, std::uint64_t seed = 1) : maker(seed) {
    start(seed);
    append(batches);
  }
  void start(std::uint64_t seed) {
    writer.reset();
    auto recovered = must(recover(disk, {.directory = directory, .cluster = true, .seed = seed}));
    REQUIRE(recovered.position.index == history.size());
    writer = must(JournalWriter::open(disk, std::move(recovered), small_journal, {}));
  }
  void poll(int iterations = 1) {
    for (int i = 0; i < iterations; ++i) writer->poll(now_ns += 1000);
  }
  bool wait(auto until) {
    for (int iteration = 0; iteration < 500; ++iteration) {
      if (until()) return true;
      if (writer->failure()) return false;
      poll();
    }
    return false;
  }
  bool append_one(std::uint32_t record_bytes = 1500, std::uint64_t term = 0) {
    if (!wait([&] { return writer->can_append(); })) return false;
    alive.push_back(maker.make({record_bytes}));
    history.push_back(alive.back().header);
    writer->append(alive.back().view(), term);
    return true;
  }
  bool settle() {
    return wait([&] { return writer->durable_index() == history.size() && !writer->truncating(); });
  }
  void append(int batches) {
    for (int i = 0; i < batches; ++i) REQUIRE(append_one());
    REQUIRE(settle());
  }
  /// Truncates after batch `index`, as a new leader would. Later appends produce different batches.
  Result<void> rewind_to(std::uint64_t index) {
    const JournalPosition target = index == 0 ? JournalPosition{} : position_after(history[index - 1]);
    if (auto asked = writer->truncate_to(target); !asked) return asked;
    history.resize(index);
    maker = BatchMaker(1000 + ++elections, target);
    return {};
  }
  void check_history(MemoryDisk& where) {
    CHECK(read_and_compare(where, directory, history).value() == history.size());
    const auto info = must(inspect_journal(where, directory, InspectDepth::records));
    CHECK(info.valid());
    CHECK(info.last.index == history.size());
    CHECK(find_gaps(where, directory)->empty());
  }

  MemoryDisk disk;
  BatchMaker maker;
  std::vector<BatchHeader> history;
  std::deque<OwnedBatch> alive;
  std::unique_ptr<JournalWriter> writer;
  std::int64_t now_ns = 0;
  std::uint64_t elections = 0;
};

std::vector<std::vector<std::byte>> payloads_of(MemoryDisk& disk) {
  auto reader = must(JournalReader::open(disk, directory));
  std::vector<std::vector<std::byte>> payloads;
  while (const auto batch = reader.next().value()) payloads.emplace_back(batch->payload.begin(), batch->payload.end());
  return payloads;
}

/// Corrupts the first matching block in segment 1.
void corrupt_block(MemoryDisk& disk, auto matches) {
  const std::string path = directory + "/" + segment_name(1);
  std::uint64_t at = sizeof(SegmentHeader);
  for (BlockHeader header;; at += header.total_bytes) {
    REQUIRE(at + sizeof header <= disk.bytes(path).size());
    std::memcpy(&header, disk.bytes(path).data() + at, sizeof header);
    REQUIRE(header.magic == block_magic);
    if (matches(header)) break;
  }
  disk.overwrite(path, at, std::vector<std::byte>(64, std::byte{0x33}));
}

TEST_CASE("appends continue after an uncommitted suffix is truncated") {
  Member member(10);
  REQUIRE(member.rewind_to(7));
  member.append(4);
  member.check_history(member.disk);
  CHECK(member.history.size() == 11);
  REQUIRE(member.rewind_to(5));
  REQUIRE(member.settle());
  member.check_history(member.disk);
  member.append(20);
  for (std::uint64_t run_number = 2; run_number < 5; ++run_number) {
    member.start(run_number);
    member.append(3);
    member.check_history(member.disk);
  }
}

TEST_CASE("a reader skips truncated batches from any starting index") {
  Member member(30);
  REQUIRE(member.rewind_to(12));
  member.append(25);
  REQUIRE(member.rewind_to(20));
  member.append(9);
  for (std::uint64_t from = 1; from <= member.history.size(); ++from) {
    auto reader = must(JournalReader::open(member.disk, directory, from));
    for (std::uint64_t index = from; index <= member.history.size(); ++index) {
      const auto batch = must(reader.next());
      REQUIRE(batch);
      REQUIRE(std::memcmp(batch->header, &member.history[index - 1], sizeof(BatchHeader)) == 0);
    }
    CHECK_FALSE(reader.next().value());
  }
}

TEST_CASE("a reader opens at the correct position when a truncation reaches into an earlier segment") {
  Member member(10);
  member.start(2);
  SUBCASE("the block that records the truncation is the first in its segment") {}
  SUBCASE("the block that records the truncation follows other blocks") {
    member.append(3);
  }
  REQUIRE(member.rewind_to(6));
  member.append(9);
  for (std::uint64_t from = 2; from <= member.history.size() + 1; ++from) {
    const auto reader = must(JournalReader::open(member.disk, directory, from));
    CHECK(reader.position() == position_after(member.history[from - 2]));
  }
}

TEST_CASE("a reader follows the writer into new segments after a truncation") {
  Member member(6);
  REQUIRE(member.rewind_to(4));
  member.append(2);
  auto reader = must(JournalReader::open(member.disk, directory));
  std::size_t read = 0;
  for (int round = 0; round < 20; ++round) {
    member.append(7);
    while (const auto batch = reader.next().value()) {
      REQUIRE(read < member.history.size());
      CHECK(batch->header->chain == member.history[read++].chain);
    }
    CHECK(read == member.history.size());
  }
  CHECK(load_hard_state(member.disk, directory)->newest_segment_id > 3);
}

TEST_CASE("truncate_to rejects a target below the commit index or beyond the last batch") {
  Member member(10);
  member.writer->set_commit_index(8);
  CHECK(member.writer->truncate_to(position_after(member.history[6])).error().code == ErrorCode::usage);
  JournalPosition ahead = position_after(member.history[9]);
  ++ahead.index;
  CHECK(member.writer->truncate_to(ahead).error().code == ErrorCode::usage);
  REQUIRE(member.rewind_to(8));
  member.append(3);
  member.check_history(member.disk);
}

TEST_CASE("recovery reports a truncation below the recorded commit index as corruption") {
  Member member(10);
  member.writer->set_commit_index(9);
  member.append(1);
  // Simulate a bug: reopen the writer without restoring its commit index.
  member.writer.reset();
  auto recovered = must(recover(member.disk, {.directory = directory, .cluster = true, .seed = 5}));
  auto writer = must(JournalWriter::open(member.disk, std::move(recovered), small_journal, {}));
  REQUIRE(writer->truncate_to(position_after(member.history[3])));
  for (std::int64_t i = 0; i < 50; ++i) writer->poll(i * 1000);
  CHECK_FALSE(writer->truncating());
  writer.reset();
  CHECK(must_fail(recover(member.disk, {.directory = directory})).message.contains("discards committed batches"));
}

TEST_CASE("a member must refetch its uncommitted batches if their chain hash differs from the one in the hash log") {
  for (const std::uint64_t root_index : {11U, 5U}) {
    CAPTURE(root_index);
    Member member(10);
    member.writer->set_commit_index(8);
    member.append(2);
    member.writer.reset();
    {
      const HardState state = load_hard_state(member.disk, directory).value();
      auto roots = must(HashLog::open(member.disk, directory, state.cluster_id, state.replica_id, 12));
      HashEntry root;
      root.index = root_index;
      root.flags = hash_entry_durable;
      root.chain = {17, 4};
      REQUIRE(roots.append(root));
      REQUIRE(roots.sync());
    }
    CHECK_FALSE(recover(member.disk, {.directory = directory}));
    const auto recovered = recover(member.disk, {.directory = directory, .cluster = true});
    // Committed batches are never replaced, so a conflict among them is fatal.
    REQUIRE(recovered.has_value() == (root_index > 8));
    if (!recovered) continue;
    REQUIRE(recovered->gaps.size() == 1);
    CHECK(recovered->gaps[0].before == position_after(member.history[7]));
    CHECK_FALSE(recovered->gaps[0].chain);
    CHECK(recovered->hard_state.value().recovery_state == RecoveryState::recovering);
  }
}

TEST_CASE("T33: truncation works when the block that records it is the first or the last of a segment") {
  // Each batch takes one sector, so varying the number of batches places the TRUNCATE block at every position in a
  // segment.
  bool was_first = false;
  bool was_last = false;
  for (int batches = 1; batches <= 32; ++batches) {
    Member member(batches);
    REQUIRE(member.rewind_to(static_cast<std::uint64_t>(batches) / 2));
    REQUIRE(member.settle());
    const std::uint64_t newest = member.writer->hard_state().newest_segment_id;
    for (std::uint64_t id = 1; id <= newest; ++id) {
      const auto bytes = member.disk.bytes(directory + "/" + segment_name(id));
      for (std::uint64_t at = sizeof(SegmentHeader); at < bytes.size(); at += disk_block_bytes) {
        BlockHeader header;
        std::memcpy(&header, bytes.data() + at, sizeof header);
        if (header.magic != block_magic || header.type != BlockType::truncate) continue;
        was_first = was_first || header.block_no == 1;
        was_last = was_last || at + 2 * disk_block_bytes == bytes.size();
      }
    }
    member.append(2);
    member.check_history(member.disk);
    member.start(9);
    member.append(2);
    member.check_history(member.disk);
  }
  CHECK(was_first);
  CHECK(was_last);
}

TEST_CASE("blocks written while a truncation is pending do not mark the batches being removed as committed") {
  // The new leader's batches may commit before the TRUNCATE block is written. Meanwhile, the writer may close a full
  // segment (SEAL block) or, if storing the hard state is slow, write a durability marker (MARK block).
  int sealed_first = 0;
  int marked_first = 0;
  for (int batches = 1; batches <= 32; ++batches) {
    for (const bool is_slow : {false, true}) {
      Member member(batches);
      const JournalCounters before = member.writer->counters();
      REQUIRE(member.rewind_to(static_cast<std::uint64_t>(batches) / 2));
      member.writer->set_commit_index(static_cast<std::uint64_t>(batches) + 5);
      if (is_slow) member.now_ns += small_journal.mark_after_ns;
      REQUIRE(member.settle());
      sealed_first += member.writer->counters().segments > before.segments ? 1 : 0;
      marked_first += member.writer->counters().marks > before.marks ? 1 : 0;
      member.append(1);
      member.check_history(member.disk);
      member.start(9);
      member.append(1);
      member.check_history(member.disk);
    }
  }
  CHECK(sealed_first > 0);
  CHECK(marked_first > 0);
}

TEST_CASE("a journal stays valid after pruning removes the batch to which it was once truncated") {
  int reached_back = 0;
  for (int batches = 4; batches <= 32; ++batches) {
    CAPTURE(batches);
    Member member(batches);
    REQUIRE(member.rewind_to(static_cast<std::uint64_t>(batches) - 3));
    member.append(40);
    const std::uint64_t last = member.history.size();
    KeptSnapshots mark;
    mark.index = last;
    mark.chain = member.history.back().chain;
    mark.previous_index = last - 1;
    member.writer->maintenance().request_snapshot_mark(mark);
    member.poll(20);
    member.writer->maintenance().request_prune(static_cast<std::uint64_t>(batches) + 1);
    member.poll(20);
    const std::string oldest = directory + "/" + segment_name(member.writer->hard_state().oldest_segment_id);
    BlockHeader first;
    std::memcpy(&first, member.disk.bytes(oldest).data() + sizeof(SegmentHeader), sizeof first);
    reached_back += member.writer->hard_state().oldest_segment_id > 1 && first.type == BlockType::truncate ? 1 : 0;
    member.start(9);
    member.append(2);
    CHECK(inspect_journal(member.disk, directory, InspectDepth::records)->valid());
    member.start(10);
  }
  CHECK(reached_back > 0);
}

TEST_CASE("T31: a power cut during truncation leaves the old suffix or the new one, never a mix") {
  int old_suffix = 0;
  int new_suffix = 0;
  int neither = 0;
  for (std::uint64_t step = 1;; ++step) {
    Member member(13);
    const std::vector<BatchHeader> before = member.history;
    member.disk.fail_at(step, MemoryDisk::Fault::power_cut, EIO);
    REQUIRE(member.rewind_to(6));
    bool done = true;
    for (int i = 0; i < 5 && done; ++i) done = member.append_one();
    done = done && member.settle();
    for (std::uint64_t seed = 1; seed <= 6; ++seed) {
      MemoryDisk after = member.disk.after_power_cut(seed);
      const auto recovered = must(recover(after, {.directory = directory}));
      const std::uint64_t last = recovered.position.index;
      const auto agrees = [&](const std::vector<BatchHeader>& history) {
        return last <= history.size() && (last == 0 || recovered.position.chain == history[last - 1].chain);
      };
      const bool is_old = last == before.size() && agrees(before);
      const bool is_new = last >= 6 && agrees(member.history);
      CHECK((is_old || is_new));
      if (is_old) ++old_suffix;
      if (is_new && last > 6) ++new_suffix;
      if (is_new && last == 6) ++neither;
      const std::vector<BatchHeader>& expected = is_old ? before : member.history;
      CHECK(read_and_compare(after, directory, expected).value() == last);
    }
    if (done) break;
  }
  CHECK(old_suffix > 0);
  CHECK(new_suffix > 0);
  CHECK(neither > 0);
}

TEST_CASE("blocks record the Raft term and the commit index") {
  Member member(0);
  for (const std::uint64_t term : {3U, 3U, 5U}) {
    REQUIRE(member.append_one(100, term));
    REQUIRE(member.settle());
    member.writer->set_commit_index(member.history.size() - 1);
  }
  member.poll(1100);  // Idle until the writer appends a durability marker (MARK block).
  auto reader = must(JournalReader::open(member.disk, directory));
  std::vector<std::uint64_t> terms;
  while (const auto batch = reader.next().value()) terms.push_back(reader.term());
  CHECK(terms == std::vector<std::uint64_t>{3, 3, 5});
  CHECK(reader.commit_index() == 2);  // Read from the marker block that follows the last batch.
}

TEST_CASE("repairing a batch written after a truncation does not bring back the truncated batches") {
  for (const std::uint64_t lost : {9U, 10U}) {
    CAPTURE(lost);
    Member member(11);
    REQUIRE(member.rewind_to(8));
    member.append(5);
    member.start(2);
    member.append(3);
    member.writer.reset();
    const auto payloads = payloads_of(member.disk);
    corrupt_block(member.disk, [&](const BlockHeader& header) {
      return header.type == BlockType::batch && header.index == lost && header.chain == member.history[lost - 1].chain;
    });
    const auto gaps = must(find_gaps(member.disk, directory));
    REQUIRE(gaps.size() == 1);
    CHECK(gaps.front().before.index == lost - 1);
    CHECK(gaps.front().last_index == lost);
    const StoredBatch missing{{&member.history[lost - 1], payloads[lost - 1]}, 7};
    const auto filled = fill_gap(member.disk, directory, gaps.front(), {&missing, 1});
    REQUIRE_MESSAGE(filled, filled.error().message);
    member.check_history(member.disk);
    auto again = must(JournalReader::open(member.disk, directory, lost));
    REQUIRE(again.next().value());
    CHECK(again.term() == 7);
  }
}

TEST_CASE("a corrupt truncated batch or TRUNCATE block is repaired by refetching all batches after the commit index") {
  for (const BlockType lost : {BlockType::batch, BlockType::truncate}) {
    CAPTURE(lost);
    Member member(5);
    member.writer->set_commit_index(4);
    member.append(2);
    REQUIRE(member.rewind_to(5));
    member.append(5);
    member.writer->set_commit_index(10);
    member.append(1);
    member.writer.reset();
    const auto payloads = payloads_of(member.disk);
    corrupt_block(member.disk, [&](const BlockHeader& header) {
      return header.type == lost && (lost == BlockType::truncate || header.index == 7);
    });
    const auto gaps = must(find_gaps(member.disk, directory));
    REQUIRE_FALSE(gaps.empty());
    Gap gap = gaps.front();
    CHECK(gap.before.index == (lost == BlockType::batch ? 6 : 7));
    REQUIRE(gap.committed == position_after(member.history[3]));
    // Widen the gap so that it starts right after the last committed batch.
    gap.before = gap.committed;
    gap.segment_id = gap.committed_segment_id;
    auto state = must(HardStateFile::open(member.disk, directory));
    HardState recovering = state.value();
    recovering.recovery_state = RecoveryState::recovering;
    REQUIRE(state.store(recovering));
    REQUIRE(end_before_gap(member.disk, directory, state, gap));
    gap.chain.reset();
    std::vector<StoredBatch> batches;
    for (std::size_t i = 4; i < payloads.size(); ++i) batches.push_back({{&member.history[i], payloads[i]}, 7});
    const auto filled = must(fill_gap(member.disk, directory, gap, batches));
    CHECK(filled == batches.size());
    member.check_history(member.disk);
  }
}

TEST_CASE("fill_gap rejects a batch with a higher term than the batch after the gap") {
  Member member(0);
  for (const std::uint64_t term : {2U, 2U, 4U}) {
    REQUIRE(member.append_one(100, term));
    REQUIRE(member.settle());
  }
  member.writer.reset();
  const auto payloads = payloads_of(member.disk);
  corrupt_block(member.disk,
                [](const BlockHeader& header) { return header.type == BlockType::batch && header.index == 2; });
  const auto gaps = must(find_gaps(member.disk, directory));
  REQUIRE(gaps.size() == 1);
  const auto fill = [&](std::uint64_t term) {
    const StoredBatch missing{{&member.history[1], payloads[1]}, term};
    return fill_gap(member.disk, directory, gaps.front(), {&missing, 1});
  };
  check_error(fill(5), ErrorCode::diverged);
  CHECK(fill(4));
}

TEST_CASE("a repaired batch is marked committed only if the source peer reports it as committed") {
  for (const bool is_committed : {true, false}) {
    CAPTURE(is_committed);
    Member member(5);
    member.writer.reset();
    const auto payloads = payloads_of(member.disk);
    corrupt_block(member.disk,
                  [](const BlockHeader& header) { return header.type == BlockType::batch && header.index == 3; });
    const auto gaps = must(find_gaps(member.disk, directory));
    REQUIRE(gaps.size() == 1);
    const StoredBatch missing{{&member.history[2], payloads[2]}, 7, is_committed};
    REQUIRE(fill_gap(member.disk, directory, gaps.front(), {&missing, 1}));
    auto reader = must(JournalReader::open(member.disk, directory));
    while (reader.next().value()) {
    }
    CHECK(reader.commit_index() == (is_committed ? 3 : 0));
  }
}

TEST_CASE("a reader returns truncated batches only if the TRUNCATE block is corrupt, and warns of the corruption") {
  for (const BlockType lost : {BlockType::batch, BlockType::truncate}) {
    CAPTURE(lost);
    Member member(11);
    REQUIRE(member.rewind_to(9));
    member.append(8);
    member.writer.reset();
    corrupt_block(member.disk, [&](const BlockHeader& header) {
      return header.type == lost && (lost == BlockType::truncate || header.index == 11);
    });
    auto reader = must(JournalReader::open(member.disk, directory));
    std::size_t others = 0;
    for (std::uint64_t last = 0; last < member.history.size();) {
      const auto batch = reader.next();
      if (!batch) {
        REQUIRE(reader.skip_corruption().value());
        continue;
      }
      REQUIRE(*batch);
      last = (*batch)->header->index;
      if ((*batch)->header->chain == member.history[last - 1].chain) continue;
      ++others;
      CHECK(reader.corruption_ahead());
    }
    CHECK(others == (lost == BlockType::truncate ? 2 : 0));
  }
}

TEST_CASE("the latest vote is durable once hard_state() shows it") {
  Member member(1);
  member.writer->maintenance().request_vote(7, 2);
  member.poll();
  member.writer->maintenance().request_vote(8, 3);
  REQUIRE(member.wait([&] { return member.writer->hard_state().term == 8; }));
  const auto stored = must(load_hard_state(member.disk, directory));
  CHECK(stored.term == 8);
  CHECK(stored.voted_for == 3);
  member.start(2);
  CHECK(member.writer->hard_state().voted_for == 3);
}

}  // namespace lockstep::truncate_test
