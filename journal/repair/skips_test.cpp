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
#include "journal/write/append_record.hpp"

namespace lockstep::skips_test {

InvocationId first_in(std::uint64_t batch) {
  return {batch, 0, 1};
}

std::vector<InvocationId> invocations(const std::vector<Skip>& skips) {
  std::vector<InvocationId> ids;
  for (const Skip& skip : skips) ids.push_back(skip.invocation);
  return ids;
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

/// Appends a skip record of lockstep 0.2, which holds only the ID. Returns its sequence number.
std::uint64_t append_skip(MemoryDisk& disk, const InvocationId& id, std::int64_t now_ns = 0) {
  auto reader = must(JournalReader::open(disk, "/j", 1));
  const auto schema = reader.schema(must(reader.next())->header->schema_id);
  Recovered recovered = must(recover(disk, {.directory = "/j"}));
  HardState flagged = recovered.hard_state.value();
  flagged.flags |= hard_state_has_skips;
  REQUIRE(recovered.hard_state.store(flagged));
  return must(append_record(disk, std::move(recovered), {.kind = RecordKind::skip}, object_bytes(id), now_ns, schema,
                            small_journal))
      .first_seq;
}

TEST_CASE("skipped messages are recorded in the journal and read back") {
  MemoryDisk disk;
  const auto history = write_ten_batches(disk);
  CHECK(read_skips(disk, "/j").value().all.empty());
  CHECK(append_skip(disk, first_in(9), history.back().last_time_ns + 5) == 21);
  CHECK(append_skip(disk, first_in(2)) == 22);  // The time of 0 is raised to the journal's last timestamp.
  REQUIRE(recover(disk, {.directory = "/j"}));
  CHECK(invocations(read_skips(disk, "/j").value().all) == std::vector{first_in(2), first_in(9)});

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
  REQUIRE(store_skip(disk, "/j", {first_in(9)}));
  MemoryDisk after = disk.after_power_cut(1);
  CHECK(invocations(read_skips(after, "/j")->all) == std::vector{first_in(9)});
  CHECK(invocations(read_skips(after, "/j")->unrecorded) == std::vector{first_in(9)});
  append_skip(disk, first_in(9));
  CHECK(invocations(read_skips(disk, "/j")->all) == std::vector{first_in(9)});
  CHECK(read_skips(disk, "/j")->unrecorded.empty());
}

TEST_CASE("skipping a message in a cluster member's journal needs a confirmation") {
  MemoryDisk disk;
  write_ten_batches(disk);
  {
    auto recovered = must(recover(disk, {.directory = "/j"}));
    HardState state = recovered.hard_state.value();
    state.flags |= hard_state_is_member;
    REQUIRE(recovered.hard_state.store(state));
  }
  const MemoryDisk before = disk.copy();
  check_error(skip_offline(disk, "/j", first_in(1), {first_in(1), 1}), ErrorCode::usage, "member 1 of a cluster");
  CHECK(disk.has_files_of(before));
  CHECK(skip_offline(disk, "/j", first_in(1), {}, true));
  CHECK(read_skips(disk, "/j")->all.empty());  // The cluster has yet to commit it.
}

TEST_CASE("skipping a message whose batch may have been seen needs a confirmation") {
  MemoryDisk disk;
  write_ten_batches(disk);
  check_error(skip_offline(disk, "/j", first_in(5), {first_in(5), 6}), ErrorCode::usage, "--confirm");
  CHECK(skip_offline(disk, "/j", first_in(5), {first_in(5), 6}, true));
}

TEST_CASE("a skip file of lockstep 0.2 is read, and a corrupt one is an error") {
  MemoryDisk disk;
  write_ten_batches(disk);
  disk.put("/j/skip-9.0.1", {});
  CHECK(read_skips(disk, "/j")->all == std::vector{Skip{first_in(9)}});
  REQUIRE(store_skip(disk, "/j", {first_in(3)}));
  const auto names = must(disk.list("/j"));
  disk.flip_bit("/j/" + *std::ranges::find_if(names, [](const auto& name) { return name.starts_with("skip-3"); }), 300);
  check_error(read_skips(disk, "/j"), ErrorCode::corrupt);
}

TEST_CASE("the skips of batches that the journal does not have are removed") {
  MemoryDisk disk;
  const auto history = write_ten_batches(disk);
  const Skip own{first_in(4), history[3].chain};
  for (const Skip& skip : {own, Skip{first_in(5), history[3].chain}, Skip{first_in(11), {1, 2}}})
    REQUIRE(store_skip(disk, "/j", skip));
  REQUIRE(remove_foreign_skips(disk, "/j"));
  CHECK(read_skips(disk, "/j")->all == std::vector{own});
}

TEST_CASE("a slice that begins inside the range of a skip keeps the skip") {
  MemoryDisk disk;
  const auto history = write_ten_batches(disk);
  const Skip skip{.invocation = first_in(2), .chain = history[1].chain, .last_batch = 6};
  REQUIRE(store_skip(disk, "/j", skip));
  CHECK(skip.overlaps(6, 9));
  CHECK_FALSE(skip.overlaps(7, 9));
  REQUIRE(cut_slice(disk, {.from = "/j", .to = "/slice", .first_seq = 9}));
  CHECK(read_skips(disk, "/slice")->all == std::vector{skip});
}

TEST_CASE("inspection reports and recovery corrects a hard state that does not record that a message was skipped") {
  MemoryDisk disk;
  const auto history = write_ten_batches(disk);
  const std::vector<std::byte> older = disk.content("/j/hardstate");
  append_skip(disk, first_in(9));
  CHECK(inspect_journal(disk, "/j", InspectDepth::blocks)->findings.empty());
  disk.put("/j/hardstate", older);
  CHECK(read_skips(disk, "/j").value().all.empty());
  CHECK(invocations(read_skips(disk, "/j", true).value().all) == std::vector{first_in(9)});
  REQUIRE(cut_slice(disk, {.from = "/j", .to = "/slice", .first_seq = 1}));
  CHECK(invocations(read_skips(disk, "/slice").value().all) == std::vector{first_in(9)});
  const auto info = must(inspect_journal(disk, "/j", InspectDepth::blocks));
  REQUIRE(info.findings.size() == 1);
  CHECK(info.findings[0].file == "/j/hardstate");
  CHECK(info.valid());
  REQUIRE(recover(disk, {.directory = "/j"}));
  CHECK(invocations(read_skips(disk, "/j").value().all) == std::vector{first_in(9)});
  CHECK(inspect_journal(disk, "/j", InspectDepth::blocks)->findings.empty());
}

TEST_CASE("a missing or already skipped message cannot be skipped") {
  MemoryDisk disk;
  write_ten_batches(disk);
  const MemoryDisk before = disk.copy();
  for (const std::uint64_t batch : {0U, 11U, 1000U}) {
    CHECK(must_fail(skip_offline(disk, "/j", first_in(batch), {first_in(batch), 1}))
              .message.contains("does not contain batch"));
  }
  CHECK(disk.has_files_of(before));
  REQUIRE(skip_offline(disk, "/j", first_in(5), {first_in(5), 1}));
  CHECK(skip_offline(disk, "/j", first_in(5), {first_in(5), 1}).error().message.find("already skipped") !=
        std::string::npos);
  CHECK_FALSE(skip_offline(disk, "/nowhere", first_in(5), {first_in(5), 1}));
}

TEST_CASE("a message that did not crash the node cannot be skipped") {
  MemoryDisk disk;
  write_ten_batches(disk);
  check_error(skip_offline(disk, "/j", first_in(5), {}), ErrorCode::usage);
  const auto another = must_fail(skip_offline(disk, "/j", first_in(6), {first_in(5), 1}));
  CHECK(another.message.find("the node has halted at 5.0.1") != std::string::npos);
  CHECK(read_skips(disk, "/j")->all.empty());
}

TEST_CASE("only a break skips an executed message") {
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
  CHECK(skip_offline(disk, "/j", first_in(6), {first_in(6), 1}).error().message.find("was executed") !=
        std::string::npos);
  CHECK_FALSE(must(skip_offline(disk, "/j", first_in(7), {first_in(7), 1}, true)).history_break.exists());

  const HistoryBreak expected{5, history[5].first_seq - 1, 10};
  CHECK(must(skip_offline(disk, "/j", first_in(6), {}, true)).history_break == expected);
  CHECK(must(read_skip_breaks(disk, "/j")) == std::vector{expected});
}

TEST_CASE("skipping a message is rejected if the state hash log is missing") {
  MemoryDisk disk;
  write_ten_batches(disk);
  REQUIRE(disk.remove("/j/hashlog"));
  check_error(skip_offline(disk, "/j", first_in(5), {first_in(5), 1}), ErrorCode::incomplete, "start the node once");
}

TEST_CASE("skipping a message is rejected until the torn tail of the state hash log is truncated") {
  MemoryDisk disk;
  write_ten_batches(disk);
  const std::vector<std::byte> corruption(sizeof(HashEntry), std::byte{0x33});
  const auto valid = disk.bytes("/j/hashlog");
  std::vector<std::byte> log(valid.begin(), valid.end());
  log.append_range(corruption);
  disk.put("/j/hashlog", log);
  check_error(skip_offline(disk, "/j", first_in(5), {first_in(5), 1}), ErrorCode::incomplete);
  const auto identity = load_hard_state(disk, "/j").value();
  CHECK(HashLog::open(disk, "/j", identity.cluster_id, identity.replica_id, 10)->torn_bytes() == sizeof(HashEntry));
  CHECK(skip_offline(disk, "/j", first_in(5), {first_in(5), 1}));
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
  CHECK(must_fail(skip_offline(disk, "/j", first_in(5), {first_in(5), 1})).message.contains("was executed"));
  CHECK(skip_offline(disk, "/j", first_in(6), {first_in(6), 1}));
}

TEST_CASE("after a power cut, a skip that the command has reported is in effect") {
  for (std::uint64_t step = 1;; ++step) {
    MemoryDisk disk(step);
    const auto history = write_ten_batches(disk);
    const std::uint64_t before = disk.operations();
    disk.fail_at(step, MemoryDisk::Fault::power_cut, 0);
    const bool done = skip_offline(disk, "/j", first_in(4), {first_in(4), 1}).has_value();
    MemoryDisk after = disk.after_power_cut(step);
    const auto skips = must(read_skips(after, "/j")).all;
    CHECK(skips.size() <= 1);
    if (done) CHECK(invocations(skips) == std::vector{first_in(4)});
    if (step > disk.operations() - before) break;
  }
}

}  // namespace lockstep::skips_test
