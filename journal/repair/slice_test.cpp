// SPDX-License-Identifier: Apache-2.0
#include "journal/repair/slice.hpp"

#include <doctest/doctest.h>

#include <cstring>

#include "base/testing/results.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/repair/skips.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::slice_test {

/// A journal of 40 batches with a state hash recorded for every tenth batch.
struct Source {
  Source() {
    const std::string schema(700, 's');
    auto run = must(JournalRun::start(disk, "in", history, 1, small_journal, std::as_bytes(std::span(schema))));
    for (int i = 0; i < 40; ++i) REQUIRE(run->append(run->maker().make({100, 200, 3000})));
    REQUIRE(run->settle());
    const HardState& state = run->writer().hard_state();
    auto log = must(HashLog::open(disk, "in", state.cluster_id, state.replica_id, 40));
    for (std::uint64_t index = 10; index <= 40; index += 10) {
      HashEntry entry;
      entry.index = index;
      entry.chain = history[index - 1].chain;
      REQUIRE(log.append(entry));
    }
  }
  MemoryDisk disk;
  std::vector<BatchHeader> history;
};

TEST_CASE("a copy of a journal prefix is a valid, appendable journal with the same chain hashes") {
  Source source;
  const auto slice = must(cut_slice(source.disk, {.from = "in", .to = "out", .first_seq = 1, .last_seq = 50}));
  CHECK(slice.last.index == 17);  // Batch 17 contains seq 50.
  CHECK(slice.last.chain == source.history[16].chain);
  const auto info = must(inspect_journal(source.disk, "out", InspectDepth::records));
  CHECK(info.valid());
  CHECK(info.schema_ids.size() == 1);
  CHECK(read_and_compare(source.disk, "out", source.history).value() == 17);
  CHECK(must(read_hash_log(source.disk, "out")).entries.size() == 1);

  const std::string schema(700, 's');
  auto run =
      must(JournalRun::start(source.disk, "out", source.history, 5, small_journal, std::as_bytes(std::span(schema))));
  REQUIRE(run->write_batch({77}));
  CHECK(read_and_compare(source.disk, "out", source.history).value() == 18);
}

TEST_CASE("a range copied from a cluster member's journal opens only as a standalone node") {
  MemoryDisk disk;
  BatchMaker maker(1);
  const OwnedBatch batch = maker.make({100});
  auto recovered = must(recover(disk, {.directory = "in", .replica_id = 2, .cluster = true, .seed = 1}));
  auto writer = must(JournalWriter::open(disk, std::move(recovered), small_journal, {}));
  std::int64_t now_ns = 0;
  while (!writer->can_append()) writer->poll(now_ns += 1000);
  writer->append(batch.view(), 7);
  REQUIRE(writer->close());
  REQUIRE(HashLog::open(disk, "in", writer->hard_state().cluster_id, 2, 1));
  writer.reset();
  const auto slice = cut_slice(disk, {.from = "in", .to = "out"});
  REQUIRE_MESSAGE(slice, slice.error().message);
  CHECK_FALSE(recover(disk, {.directory = "out", .replica_id = 2, .create = false, .cluster = true, .seed = 1}));
  CHECK(recover(disk, {.directory = "out", .replica_id = 0, .create = false, .seed = 1}));
}

TEST_CASE("a copied range keeps the skips of its own batches") {
  Source source;
  const InvocationId inside{17, 0, 1};
  REQUIRE(store_skip(source.disk, "in", {inside}));
  REQUIRE(store_skip(source.disk, "in", {{18, 0, 1}}));
  REQUIRE(cut_slice(source.disk, {.from = "in", .to = "out", .last_seq = 50}));
  CHECK(must(read_skips(source.disk, "out")).all == std::vector{Skip{inside}});
}

TEST_CASE("copying a journal range starts at the first batch if no snapshot exists") {
  Source source;
  const auto slice = must(cut_slice(source.disk, {.from = "in", .to = "out", .first_seq = 10, .last_seq = 50}));
  CHECK(slice.before.index == 0);
  CHECK_FALSE(slice.snapshot);
}

TEST_CASE("copying a journal range rejects a non-empty destination or an empty range and leaves no files") {
  Source source;
  CHECK_FALSE(cut_slice(source.disk, {.from = "in", .to = "in"}));
  CHECK(read_and_compare(source.disk, "in", source.history).value() == 40);
  const auto rejected =
      must_fail(cut_slice(source.disk, {.from = "in", .to = "out", .first_seq = 500, .last_seq = 600}));
  CHECK(rejected.message.find("has no batch at or after seq 500") != std::string::npos);
  CHECK_FALSE(source.disk.list("out"));
}

TEST_CASE("copying a journal range fails on a corrupt hash log header but accepts a missing hash log") {
  Source source;
  source.disk.overwrite("in/" + std::string(hash_log_name), 0, std::vector(sizeof(HashLogHeader), std::byte{0x5a}));
  const SliceRequest request{.from = "in", .to = "out", .first_seq = 1, .last_seq = 50};
  CHECK(must_fail(cut_slice(source.disk, request)).message.contains("the header is corrupt"));
  CHECK_FALSE(source.disk.list("out"));
  REQUIRE(source.disk.remove("in/" + std::string(hash_log_name)));
  CHECK(cut_slice(source.disk, request));
}

TEST_CASE("copying a journal range rejects a hash log from another cluster") {
  Source source;
  MemoryDisk other;
  REQUIRE(other.make_directory("in"));
  REQUIRE(HashLog::open(other, "in", ClusterId{7, 7}, 0, 40));
  const auto foreign = other.bytes("in/" + std::string(hash_log_name));
  source.disk.put("in/" + std::string(hash_log_name), {foreign.begin(), foreign.end()});
  check_error(cut_slice(source.disk, {.from = "in", .to = "out", .first_seq = 1, .last_seq = 50}),
              ErrorCode::incompatible);
  CHECK_FALSE(source.disk.list("out"));
}

TEST_CASE("if the hash log is corrupt, a journal can be copied only up to the last valid state hash") {
  Source source;
  const std::string path = "in/" + std::string(hash_log_name);
  source.disk.overwrite(path, sizeof(HashLogHeader) + 2 * sizeof(HashEntry) + 50, std::vector(1, std::byte{0xff}));
  const auto seq_of = [&](std::size_t batch) { return position_after(source.history[batch - 1]).seq; };
  const auto before = cut_slice(source.disk, {.from = "in", .to = "before", .first_seq = 1, .last_seq = seq_of(20)});
  REQUIRE_MESSAGE(before, before.error().message);
  CHECK(read_hash_log(source.disk, "before")->entries.size() == 2);
  check_error(cut_slice(source.disk, {.from = "in", .to = "beyond", .first_seq = 1, .last_seq = seq_of(21)}),
              ErrorCode::incomplete, "after batch 20");
  CHECK_FALSE(source.disk.list("beyond"));
}

TEST_CASE("a reader can skip corruption and read the later batches") {
  Source source;
  const std::string path = "in/" + segment_name(2);
  BlockHeader first;
  std::memcpy(&first, source.disk.bytes(path).data() + sizeof(SegmentHeader), sizeof first);
  REQUIRE(first.type == BlockType::schema);
  const std::uint64_t at = sizeof(SegmentHeader) + first.total_bytes + 300;
  source.disk.overwrite(path, at, std::vector(1, std::byte{0xee}));
  auto reader = must(JournalReader::open(source.disk, "in"));
  std::uint64_t read = 0;
  int corruptions = 0;
  for (;;) {
    const auto batch = reader.next();
    if (batch && !*batch) break;
    if (batch) {
      ++read;
      continue;
    }
    ++corruptions;
    REQUIRE(corruptions < 5);
    const auto passed = must(reader.skip_corruption());
    if (!passed) break;
  }
  CHECK(read == 39);
  CHECK(corruptions == 1);
  CHECK(reader.position().index == 40);
}

}  // namespace lockstep::slice_test
