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

InvocationId first_in(std::uint64_t batch) {
  return {batch, 0, 1};
}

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
  CHECK(read_skips(disk, "/j").value().all.empty());
  CHECK(must(append_skip(disk, "/j", first_in(9), {first_in(9)}, history.back().last_time_ns + 5, small_journal)) ==
        21);
  CHECK(append_skip(disk, "/j", first_in(2), {first_in(2)}, 0, small_journal).value() ==
        22);  // The time argument of 0 is raised to the journal's last timestamp.
  CHECK(read_skips(disk, "/j").value().all == std::vector{first_in(2), first_in(9)});

  auto reader = must(JournalReader::open(disk, "/j", 12));
  const auto last = must(reader.next());
  REQUIRE(last);
  CHECK_FALSE(batch_defect(*last));
  CHECK(last->header->last_time_ns == history.back().last_time_ns + 5);
}

TEST_CASE("an invocation ID has exactly one text form") {
  CHECK(InvocationId::parse("812.0.3") == InvocationId{812, 0, 3});
  CHECK(InvocationId{812, 0, 3}.text() == "812.0.3");
  for (const char* text :
       {"", "812", "812.3", "1..1", "1.2.3.4", "0.1.1", "1.1.0", "01.1.1", "1.-1.1", "1.4294967296.1"})
    CHECK_FALSE(InvocationId::parse(text));
}

TEST_CASE("a skip stored as a file takes effect at once and is listed as unrecorded until it is also in the journal") {
  MemoryDisk disk;
  write_ten_batches(disk);
  REQUIRE(store_skip(disk, "/j", first_in(9)));
  MemoryDisk after = disk.after_power_cut(1);
  CHECK(read_skips(after, "/j")->all == std::vector{first_in(9)});
  CHECK(read_skips(after, "/j")->unrecorded == std::vector{first_in(9)});
  REQUIRE(append_skip(disk, "/j", first_in(9), {first_in(9)}, 0, small_journal));
  CHECK(read_skips(disk, "/j")->all == std::vector{first_in(9)});
  CHECK(read_skips(disk, "/j")->unrecorded.empty());
}

TEST_CASE("skipping a message is rejected on a cluster member's journal") {
  MemoryDisk disk;
  REQUIRE(recover(disk, {.directory = "/m", .replica_id = 2, .cluster = true, .seed = 1}));
  const MemoryDisk before = disk.copy();
  check_error(append_skip(disk, "/m", first_in(1), {first_in(1)}, 0, small_journal), ErrorCode::usage,
              "member 2 of a cluster");
  CHECK(disk.has_files_of(before));
}

TEST_CASE("inspection reports and recovery corrects a hard state that does not record that a message was skipped") {
  MemoryDisk disk;
  const auto history = write_ten_batches(disk);
  const auto bytes = disk.bytes("/j/hardstate");
  const std::vector<std::byte> older(bytes.begin(), bytes.end());
  REQUIRE(append_skip(disk, "/j", first_in(9), {first_in(9)}, 0, small_journal));
  CHECK(inspect_journal(disk, "/j", InspectDepth::blocks)->findings.empty());
  disk.put("/j/hardstate", older);
  CHECK(read_skips(disk, "/j").value().all.empty());
  CHECK(read_skips(disk, "/j", true).value().all == std::vector{first_in(9)});
  REQUIRE(cut_slice(disk, {.from = "/j", .to = "/slice", .first_seq = 1}));
  CHECK(read_skips(disk, "/slice").value().all == std::vector{first_in(9)});
  const auto info = must(inspect_journal(disk, "/j", InspectDepth::blocks));
  REQUIRE(info.findings.size() == 1);
  CHECK(info.findings[0].file == "/j/hardstate");
  CHECK(info.valid());
  REQUIRE(recover(disk, {.directory = "/j"}));
  CHECK(read_skips(disk, "/j").value().all == std::vector{first_in(9)});
  CHECK(inspect_journal(disk, "/j", InspectDepth::blocks)->findings.empty());
}

TEST_CASE("a missing or already skipped message cannot be skipped") {
  MemoryDisk disk;
  write_ten_batches(disk);
  const MemoryDisk before = disk.copy();
  for (const std::uint64_t batch : {0U, 11U, 1000U}) {
    CHECK(must_fail(append_skip(disk, "/j", first_in(batch), {first_in(batch)}, 0, small_journal))
              .message.contains("does not contain batch"));
  }
  CHECK(disk.has_files_of(before));
  REQUIRE(append_skip(disk, "/j", first_in(5), {first_in(5)}, 0, small_journal));
  CHECK(append_skip(disk, "/j", first_in(5), {first_in(5)}, 0, small_journal).error().message.find("already skipped") !=
        std::string::npos);
  CHECK_FALSE(append_skip(disk, "/nowhere", first_in(5), {first_in(5)}, 0, small_journal));
}

TEST_CASE("a message that did not crash the node cannot be skipped") {
  MemoryDisk disk;
  write_ten_batches(disk);
  check_error(append_skip(disk, "/j", first_in(5), {}, 0, small_journal), ErrorCode::usage);
  const auto another = must_fail(append_skip(disk, "/j", first_in(6), {first_in(5)}, 0, small_journal));
  CHECK(another.message.find("the node crashed twice on 5.0.1") != std::string::npos);
  CHECK(read_skips(disk, "/j")->all.empty());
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
  CHECK(append_skip(disk, "/j", first_in(6), {first_in(6)}, 0, small_journal).error().message.find("was executed") !=
        std::string::npos);
  CHECK(append_skip(disk, "/j", first_in(7), {first_in(7)}, 0, small_journal));
}

TEST_CASE("skipping a message is rejected if the state hash log is missing") {
  MemoryDisk disk;
  write_ten_batches(disk);
  REQUIRE(disk.remove("/j/hashlog"));
  check_error(append_skip(disk, "/j", first_in(5), {first_in(5)}, 0, small_journal), ErrorCode::incomplete,
              "start the node once");
}

TEST_CASE("skipping a message is rejected until the torn tail of the state hash log is truncated") {
  MemoryDisk disk;
  write_ten_batches(disk);
  const std::vector<std::byte> corruption(sizeof(HashEntry), std::byte{0x33});
  const auto valid = disk.bytes("/j/hashlog");
  std::vector<std::byte> log(valid.begin(), valid.end());
  log.insert(log.end(), corruption.begin(), corruption.end());
  disk.put("/j/hashlog", log);
  check_error(append_skip(disk, "/j", first_in(5), {first_in(5)}, 0, small_journal), ErrorCode::incomplete);
  const auto identity = load_hard_state(disk, "/j").value();
  CHECK(HashLog::open(disk, "/j", identity.cluster_id, identity.replica_id, 10)->torn_bytes() == sizeof(HashEntry));
  CHECK(append_skip(disk, "/j", first_in(5), {first_in(5)}, 0, small_journal));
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
  CHECK(must_fail(append_skip(disk, "/j", first_in(5), {first_in(5)}, 0, small_journal))
            .message.contains("was executed"));
  CHECK(append_skip(disk, "/j", first_in(6), {first_in(6)}, 0, small_journal));
}

TEST_CASE("after a power cut, a message counts as skipped exactly if the record that skips it reached the journal") {
  for (std::uint64_t step = 1;; ++step) {
    MemoryDisk disk(step);
    const auto history = write_ten_batches(disk);
    const std::uint64_t before = disk.operations();
    disk.fail_at(step, MemoryDisk::Fault::power_cut, 0);
    const bool done = append_skip(disk, "/j", first_in(4), {first_in(4)}, 0, small_journal).has_value();
    MemoryDisk after = disk.after_power_cut(step);
    const auto skips = must(read_skips(after, "/j")).all;
    CHECK(skips.size() <= 1);
    if (done) CHECK(skips == std::vector{first_in(4)});
    std::uint64_t found = 0;
    auto reader = JournalReader::open(after, "/j", 11);
    if (reader)
      while (const auto batch = reader->next().value()) found += batch->header->record_count;
    CHECK(found == skips.size());
    if (step > disk.operations() - before) break;
  }
}

}  // namespace lockstep::skips_test
