// SPDX-License-Identifier: Apache-2.0
#include "journal/repair/skips.hpp"

#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/reader.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/repair/slice.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::skips_test {

/// Writes ten batches of two records each (seqs 1 to 20).
std::vector<BatchHeader> write_ten_batches(MemoryDisk& disk) {
  std::vector<BatchHeader> history;
  auto run = must(JournalRun::start(disk, "/j", history, 3));
  for (int i = 0; i < 10; ++i) REQUIRE(run->append(run->maker().make({10, 2000})));
  REQUIRE(run->settle());
  REQUIRE(run->writer().close());
  run.reset();
  const HardState identity = load_hard_state(disk, "/j").value();
  REQUIRE(HashLog::open(disk, "/j", identity.cluster_id, identity.replica_id, history.size()));
  return history;
}

TEST_CASE("skipped messages are recorded in the journal and read back") {
  MemoryDisk disk;
  const auto history = write_ten_batches(disk);
  CHECK(read_skips(disk, "/j").value().empty());
  CHECK(must(append_skip(disk, "/j", 17, 17, history.back().last_time_ns + 5, small_journal)) == 21);
  CHECK(append_skip(disk, "/j", 4, 4, 0, small_journal).value() == 22);  // Time 0 is raised to the last timestamp.
  CHECK(read_skips(disk, "/j").value() == std::vector<std::uint64_t>{4, 17});

  auto reader = must(JournalReader::open(disk, "/j", 12));
  const auto last = must(reader.next());
  REQUIRE(last);
  CHECK_FALSE(batch_defect(*last));
  CHECK(last->header->last_time_ns == history.back().last_time_ns + 5);
}

TEST_CASE("skipping a message is rejected on a cluster member's journal") {
  MemoryDisk disk;
  REQUIRE(recover(disk, {.directory = "/m", .replica_id = 2, .cluster = true, .seed = 1}));
  const MemoryDisk before = disk.copy();
  check_error(append_skip(disk, "/m", 1, 1, 0, small_journal), ErrorCode::usage, "member 2 of a cluster");
  CHECK(disk.has_files_of(before));
}

TEST_CASE("inspection reports and recovery corrects a hard state that does not record that a message was skipped") {
  MemoryDisk disk;
  const auto history = write_ten_batches(disk);
  const auto bytes = disk.bytes("/j/hardstate");
  const std::vector<std::byte> older(bytes.begin(), bytes.end());
  REQUIRE(append_skip(disk, "/j", 17, 17, 0, small_journal));
  CHECK(inspect_journal(disk, "/j", InspectDepth::blocks)->findings.empty());
  disk.put("/j/hardstate", older);
  CHECK(read_skips(disk, "/j").value().empty());
  CHECK(read_skips(disk, "/j", true).value() == std::vector<std::uint64_t>{17});
  REQUIRE(cut_slice(disk, {.from = "/j", .to = "/slice", .first_seq = 1}));
  CHECK(read_skips(disk, "/slice").value() == std::vector<std::uint64_t>{17});
  const auto info = must(inspect_journal(disk, "/j", InspectDepth::blocks));
  REQUIRE(info.findings.size() == 1);
  CHECK(info.findings[0].file == "/j/hardstate");
  CHECK(info.valid());
  REQUIRE(recover(disk, {.directory = "/j"}));
  CHECK(read_skips(disk, "/j").value() == std::vector<std::uint64_t>{17});
  CHECK(inspect_journal(disk, "/j", InspectDepth::blocks)->findings.empty());
}

TEST_CASE("a missing or already skipped message cannot be skipped") {
  MemoryDisk disk;
  write_ten_batches(disk);
  const MemoryDisk before = disk.copy();
  for (const std::uint64_t seq : {0U, 21U, 1000U}) {
    CHECK(must_fail(append_skip(disk, "/j", seq, seq, 0, small_journal)).message.contains("does not contain seq"));
  }
  CHECK(disk.has_files_of(before));
  REQUIRE(append_skip(disk, "/j", 9, 9, 0, small_journal));
  CHECK(append_skip(disk, "/j", 9, 9, 0, small_journal).error().message.find("already skipped") != std::string::npos);
  CHECK_FALSE(append_skip(disk, "/nowhere", 9, 9, 0, small_journal));
}

TEST_CASE("a message that did not crash the node cannot be skipped") {
  MemoryDisk disk;
  write_ten_batches(disk);
  check_error(append_skip(disk, "/j", 9, std::nullopt, 0, small_journal), ErrorCode::usage);
  const auto another = must_fail(append_skip(disk, "/j", 9, 11, 0, small_journal));
  CHECK(another.message.find("the node crashed twice on seq 11") != std::string::npos);
  CHECK(read_skips(disk, "/j")->empty());
}

TEST_CASE("an executed message cannot be skipped") {
  MemoryDisk disk;
  const auto history = write_ten_batches(disk);
  {
    const auto identity = load_hard_state(disk, "/j").value();
    auto log = must(HashLog::open(disk, "/j", identity.cluster_id, identity.replica_id, 10));
    HashEntry entry;
    entry.index = 6;
    entry.last_seq = 12;
    REQUIRE(log.append(entry));
  }
  CHECK(append_skip(disk, "/j", 12, 12, 0, small_journal).error().message.find("was executed") != std::string::npos);
  CHECK(append_skip(disk, "/j", 13, 13, 0, small_journal));
}

TEST_CASE("skipping a message is rejected if the state hash log is missing") {
  MemoryDisk disk;
  write_ten_batches(disk);
  REQUIRE(disk.remove("/j/hashlog"));
  check_error(append_skip(disk, "/j", 9, 9, 0, small_journal), ErrorCode::incomplete, "start the node once");
}

TEST_CASE("skipping a message is rejected until the torn tail of the state hash log is truncated") {
  MemoryDisk disk;
  write_ten_batches(disk);
  const std::vector<std::byte> corruption(sizeof(HashEntry), std::byte{0x33});
  const auto valid = disk.bytes("/j/hashlog");
  std::vector<std::byte> log(valid.begin(), valid.end());
  log.insert(log.end(), corruption.begin(), corruption.end());
  disk.put("/j/hashlog", log);
  check_error(append_skip(disk, "/j", 9, 9, 0, small_journal), ErrorCode::incomplete);
  const auto identity = load_hard_state(disk, "/j").value();
  CHECK(HashLog::open(disk, "/j", identity.cluster_id, identity.replica_id, 10)->torn_bytes() == sizeof(HashEntry));
  CHECK(append_skip(disk, "/j", 9, 9, 0, small_journal));
}

TEST_CASE("a message covered by a snapshot cannot be skipped, even with an empty hash log") {
  MemoryDisk disk;
  const auto history = write_ten_batches(disk);
  {
    auto recovered = must(recover(disk, {.directory = "/j"}));
    HardState state = recovered.hard_state.value();
    state.snapshot_index = 5;
    state.snapshot_chain = history[4].chain;
    REQUIRE(recovered.hard_state.store(state));
  }
  CHECK(must_fail(append_skip(disk, "/j", 10, 10, 0, small_journal)).message.contains("the snapshot of batch 5"));
  CHECK(append_skip(disk, "/j", 11, 11, 0, small_journal));
}

TEST_CASE("after a power cut, a message counts as skipped exactly if the record that skips it reached the journal") {
  for (std::uint64_t step = 1;; ++step) {
    MemoryDisk disk(step);
    const auto history = write_ten_batches(disk);
    const std::uint64_t before = disk.operations();
    disk.fail_at(step, MemoryDisk::Fault::power_cut, 0);
    const bool done = append_skip(disk, "/j", 8, 8, 0, small_journal).has_value();
    MemoryDisk after = disk.after_power_cut(step);
    const auto skips = must(read_skips(after, "/j"));
    CHECK(skips.size() <= 1);
    if (done) CHECK(skips == std::vector<std::uint64_t>{8});
    std::uint64_t found = 0;
    auto reader = JournalReader::open(after, "/j", 11);
    if (reader)
      while (const auto batch = reader->next().value()) found += batch->header->record_count;
    CHECK(found == skips.size());
    if (step > disk.operations() - before) break;
  }
}

}  // namespace lockstep::skips_test
