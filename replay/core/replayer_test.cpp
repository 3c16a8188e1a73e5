// SPDX-License-Identifier: Apache-2.0
#include "replay/core/replayer.hpp"

#include <string>
#include <vector>

#include "base/testing/results.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/repair/slice.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "replay/core/actor_hashes.hpp"
#include "replay/core/journal_range.hpp"
#include "replay/core/record_printer.hpp"
#include "replay/core/replica_pair.hpp"
#include "replay/debugger/invocation_recorder.hpp"
#include "replay/testing/tally_history.hpp"

namespace lockstep::replayer_test {

using testing::Tally;
using testing::TallyHistory;
using Verdict = Verification::Verdict;

std::uint64_t total_of(Replayer& replayer, std::uint64_t key) {
  const auto state = must(replayer.state(ref<Tally>(key).address()));
  return state ? (*state)["total"].as<std::uint64_t>() : 0;
}

TEST_CASE("timestamps may have a fraction and a zone") {
  CHECK(parse_timestamp("1970-01-02T01:00:01.5+01:00") == 86'401'500'000'000);
  CHECK(parse_timestamp("1970-01-01 00:01") == 60'000'000'000);
  CHECK(parse_timestamp("1970-01-02") == 86'400'000'000'000);
  for (const char* invalid : {"17", "2026-02-30T00:00", "2026-01-01T00:00x", "9999-01-01T00:00Z"})
    CHECK_FALSE(parse_timestamp(invalid));
}

TEST_CASE_FIXTURE(TallyHistory, "a replay reaches each sequence number and time from the nearest snapshot") {
  for (int i = 0; i < 60; ++i) {
    add(1, Tally::add, 1);
    add(1, Tally::add, 1);
    batch(1, Tally::add, 1);
  }
  const DataDirectory directory = write({20, 40});
  for (std::uint64_t seq = 2; seq <= journal.last_seq(); seq += 14) {
    CAPTURE(seq);
    const Position position = directory.resolve(std::to_string(seq)).value();
    CHECK(directory.resolve(time_text(position.time_ns + 1)) == position);
    const auto replayer =
        Replayer::open(directory, program, position.completed_batch(), {.executors = seq < 90 ? 1U : 2U}).value();
    CHECK(replayer->start().batch == position.completed_batch() / 20 * 20);
    REQUIRE(replayer->run_to(position));
    CHECK(total_of(*replayer, 1) == seq - 1);
    CHECK(replayer->verify()->verdict == Verdict::equal);
  }
  CHECK(directory.resolve("999").error().message.contains("to seq 181 "));
  REQUIRE(cut_slice(disk, {.from = "data", .to = "slice", .first_seq = 130}));
  CHECK(DataDirectory::open(disk, "slice")
            ->resolve("100")
            .error()
            .message.contains("was pruned; the available positions are from seq 118 "));

  RecordedRoots windowed = RecordedRoots::open(disk, "data", 3).value();
  const auto compare = [&](const Checkpoint& checkpoint) { return windowed.compare(checkpoint); };
  REQUIRE(Replayer::open(directory, program, 0, {.on_checkpoint = compare}).value()->run_through(UINT64_MAX));
  CHECK(windowed.compared() == 45);
}

TEST_CASE_FIXTURE(TallyHistory, "inside a batch, actor messages are delivered after the last request") {
  add(1, Tally::relay, 1);
  batch(1, Tally::relay, 1);
  const DataDirectory directory = write();
  const auto replayer = Replayer::open(directory, program, 0).value();
  for (std::uint64_t delivered = 0; const char* position : {"2", "2.0.3", "3"}) {
    REQUIRE(replayer->run_to(directory.resolve(position).value()));
    CHECK(replayer->pending_work().empty() == (delivered == 2));
    CHECK(total_of(*replayer, 2) == delivered++);
  }
  CHECK(replayer->verify()->verdict == Verdict::equal);
  CHECK_FALSE(Replayer::open(directory, program, 0).value()->run_to(directory.resolve("2.0.5").value()));
  REQUIRE(disk.remove("data/hashlog"));
  const auto unverified = Replayer::open(directory, program, 0).value();
  REQUIRE(unverified->run_through(2));
  CHECK(unverified->verify()->verdict == Verdict::incomplete);
}

TEST_CASE_FIXTURE(TallyHistory, "the digests of two runs differ at the invocation that behaves differently") {
  add(1, Tally::add, 1);
  add(2, Tally::add_bias);
  batch(1, Tally::add, 1);
  const DataDirectory directory = write();
  std::vector<InvocationDigest> digests[2];
  for (auto& run : digests) {
    const auto replayer = Replayer::open(directory, program, 0).value();
    const InvocationRecorder recorder(
        *replayer, [](const InvocationRecord&) { return RecordDetail::digest; },
        [&](InvocationRecord&& record) { run.push_back(record.digest); });
    REQUIRE(replayer->run_through(2));
    CHECK(replayer->verify()->verdict == (&run == digests ? Verdict::equal : Verdict::diverged));
    ++Tally::bias;
  }
  for (std::size_t i = 0; i < 3; ++i) CHECK((digests[0].at(i) == digests[1].at(i)) == (i != 1));
}

TEST_CASE_FIXTURE(TallyHistory, "a period that starts before a pruned journal selects the records that remain") {
  for (int i = 0; i < 20; ++i) batch(1, Tally::add, 1);
  write({8});
  REQUIRE(cut_slice(disk, {.from = "data", .to = "slice", .first_seq = 12}));
  const SeqRange range = must(limit_to_times({}, "1970-01-01T00:00:03Z", "1970-01-01T00:00:15Z", disk, "slice"));
  CHECK(range.first == 9);
  CHECK(range.last == 15);
  check_error(limit_to_times({}, "", "1970-01-01T00:00:03Z", disk, "slice"), ErrorCode::usage,
              "its timestamps run from 1970-01-01T00:00:08");
  check_error(limit_to_times({}, "yesterday", "", disk, "slice"), ErrorCode::usage, "is not a timestamp");
}

TEST_CASE_FIXTURE(TallyHistory, "the actors that differ are found in the next snapshot that both replicas have") {
  batch(1, Tally::add, 1);
  batch(2, Tally::add_bias);
  batch(3, Tally::add_bias);
  batch(4, Tally::add_bias);
  const ScratchDirectory scratch;
  const std::string one = scratch.file("one"), other = scratch.file("other");
  PosixDisk files;
  REQUIRE(testing::write_data_directory(files, one, program, journal, {2, 3, 4}));
  ++Tally::bias;
  REQUIRE(testing::write_data_directory(files, other, program, journal, {2, 4, 5}));
  CHECK(must(differing_actors_in_snapshots(one, other, 2)).empty());
  CHECK(summarize_actors(must(differing_actors_in_snapshots(one, other, 3))) == "tally/2 (state), tally/3 (state)");
  check_error(differing_actors_in_snapshots(one, other, 5), ErrorCode::incomplete, "no snapshot in common");
}

TEST_CASE_FIXTURE(TallyHistory, "the directories of two clusters are not opened as replicas") {
  batch(1, Tally::add, 1);
  write();
  REQUIRE(testing::write_data_directory(disk, "other", program, journal));
  check_error(open_replica_pair({must(DataDirectory::open(disk, "data")), must(DataDirectory::open(disk, "other"))}),
              ErrorCode::incompatible, "different clusters");
}

TEST_CASE_FIXTURE(TallyHistory, "a replay on two threads gives the busiest shard an executor of its own") {
  Genesis sharded = genesis(program);
  sharded.shards = 16;
  journal = MemoryJournal(sharded, program.schema_id(), 0);
  for (std::uint64_t key = 100; key < 130; ++key) {
    add(1, Tally::add, 1);
    add(1, Tally::add, 1);
    batch(key, Tally::add, 1);
  }
  const DataDirectory directory = write({20});
  const auto replayer = must(Replayer::open(directory, program, 20, {.executors = 2, .own_threads = true}));
  const Execution& execution = replayer->execution();
  const Address busiest = ref<Tally>(1).address();
  for (std::uint64_t key = 100; key < 118; ++key) {
    const Address other = ref<Tally>(key).address();
    const bool has_same_shard = shard_of(other, sharded.shards) == shard_of(busiest, sharded.shards);
    CHECK((execution.owner(other) == execution.owner(busiest)) == has_same_shard);
  }
  REQUIRE(replayer->run_through(28));
  CHECK(replayer->verify()->verdict == Verdict::equal);
}

}  // namespace lockstep::replayer_test
