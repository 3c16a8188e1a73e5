// SPDX-License-Identifier: Apache-2.0
#include "backup/backup.hpp"

#include <doctest/doctest.h>

#include <filesystem>

#include "base/temporary_directory.hpp"
#include "base/testing/results.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/read/reader.hpp"
#include "journal/testing/batches.hpp"
#include "journal/testing/golden.hpp"

namespace lockstep::backup_test {

std::span<const std::byte> bytes_in(const std::string& text) {
  return std::as_bytes(std::span(text));
}

std::string sample_chunk() {
  const std::string manifest = "a manifest";
  BatchMaker maker(1, {}, xxh3_64(bytes_in(manifest)));
  ChunkWriter chunk(7, {1, 2}, {});
  chunk.add(maker.make({5, 0}).view(), bytes_in(manifest));
  chunk.add_hashes({.batch = 1, .root = {3, 4}, .effects = {5, 6}, .chain = {}});
  chunk.add(maker.make({17}).view(), bytes_in(manifest));
  chunk.add_skip({{2, 0, 1}});
  return std::move(chunk).finish();
}

TEST_CASE("a backup chunk has the golden layout") {
  const std::string bytes = sample_chunk();
  CHECK(dump(bytes_in(bytes)) == golden("backup/golden/chunk.hex", bytes_in(bytes)));
  const Chunk chunk = must(Chunk::decode(bytes_in(bytes)));
  REQUIRE(chunk.batches.size() == 2);
  CHECK(chunk.batches[1].header.first_seq == 3);
  CHECK(chunk.checkpoints.at(0).root == Digest{3, 4});
  CHECK(chunk.skips == std::vector{Skip{{2, 0, 1}}});
}

TEST_CASE("a changed backup chunk never yields other batches") {
  const std::string intact = sample_chunk();
  const JournalPosition end = must(Chunk::decode(bytes_in(intact))).header.after;
  for (std::size_t at = 0; at != intact.size(); ++at) {
    CHECK_FALSE(Chunk::decode(bytes_in(intact).first(at)));
    std::string changed = intact;
    changed[at] ^= 0x41;
    if (const auto chunk = Chunk::decode(bytes_in(changed))) CHECK(position_after(chunk->batches.back().header) == end);
  }
  std::string newer = intact;
  newer[offsetof(ChunkHeader, version)] += 1;
  check_error(Chunk::decode(bytes_in(newer)), ErrorCode::incompatible, "version");
}

TEST_CASE("a backup chunk has a manifest even if its batches have no schema ID") {
  const std::string manifest = "a manifest";
  ChunkWriter writer(7, {1, 2}, {});
  writer.add(BatchMaker(1, {}, 0).make({8}).view(), bytes_in(manifest));
  const std::string bytes = std::move(writer).finish();
  CHECK(must(Chunk::decode(bytes_in(bytes))).batches.at(0).manifest.size() == manifest.size());
}

/// A backup of 20 batches that have one record each.
struct TwentyBatches {
  TwentyBatches() {
    BatchMaker maker(1, {}, xxh3_64(bytes_in(manifest)));
    for (int i = 0; i != 20; ++i) batches.push_back(maker.make({8}));
  }
  ~TwentyBatches() { std::filesystem::remove_all(directory); }

  std::string add(BackupObject::Kind kind, std::uint64_t first, std::uint64_t last) {
    auto writer = must(ObjectWriter::create({.kind = kind, .first_batch = first, .history = 7}));
    REQUIRE(writer.append(chunk_of(first, last), Position::after(position_after(batches[last - 1].header))));
    REQUIRE(writer.store_in(store));
    return store.path_of(writer.object().name());
  }
  /// Stores `bytes` under the name of a log from batch `first` to batch `last`.
  void add_log(const std::string& bytes, std::uint64_t first, std::uint64_t last, std::uint64_t history = 7) {
    auto writer =
        must(ObjectWriter::create({.kind = BackupObject::Kind::log, .first_batch = first, .history = history}));
    REQUIRE(writer.append(bytes, Position::after(position_after(batches[last - 1].header))));
    REQUIRE(writer.store_in(store));
  }
  std::string chunk_of(std::uint64_t first, std::uint64_t last) const {
    ChunkWriter chunk(7, {1, 2}, first == 1 ? JournalPosition{} : position_after(batches[first - 2].header));
    for (std::uint64_t i = first; i <= last; ++i) chunk.add(batches[i - 1].view(), bytes_in(manifest));
    return std::move(chunk).finish();
  }
  Result<std::uint64_t> extract_all(Backup backup) {
    const std::string data = directory + "/data";
    std::filesystem::remove_all(data);
    LOCKSTEP_TRY(backup.extract({.from = {.seq = 0}}, data));
    PosixDisk disk;
    auto reader = must(JournalReader::open(disk, data, 0));
    while (must(reader.next())) continue;
    return reader.position().index;
  }

  const std::string manifest = "a manifest";
  const std::string directory = must(make_temporary_directory("lockstep-test"));
  const std::unique_ptr<BackupStore> owned_store = BackupStore::at(directory + "/backup");
  BackupStore& store = *owned_store;
  std::vector<OwnedBatch> batches;
};

TEST_CASE_FIXTURE(TwentyBatches, "a reader of a backup uses an overlapping log in place of a damaged or merged one") {
  using enum BackupObject::Kind;
  const std::string early = add(log, 1, 8), middle = add(log, 9, 14);
  add(log, 12, 20);
  Backup listed_before_merge = must(Backup::open(store));
  const std::string merged = add(log, 1, 14);
  std::filesystem::remove(middle);
  CHECK(extract_all(listed_before_merge) == 20U);
  std::filesystem::resize_file(merged, 10);
  check_error(extract_all(must(Backup::open(store))), ErrorCode::corrupt, "the start of the journal to seq 8");
  add(log, 5, 11);
  CHECK(extract_all(must(Backup::open(store))) == 20U);
}

TEST_CASE_FIXTURE(TwentyBatches, "the listing of a backup tells a recorded gap from a missing log") {
  using enum BackupObject::Kind;
  add(log, 1, 4);
  add(gap, 5, 9);
  add(snapshot, 9, 9);
  add(log, 10, 12);
  add(log, 16, 20);
  const Backup backup = must(Backup::open(store));
  const auto range_text = [](const Backup::Range& each) {
    return fmt::format("{}-{}", each.first.batch, each.last.batch);
  };
  const auto hole_text = [](const Backup::Hole& each) {
    return fmt::format("{}-{} {}", each.after.batch + 1, each.last_batch, !each.is_missing());
  };
  CHECK(join(backup.ranges(), ", ", range_text) == "0-4, 9-12");
  CHECK(join(backup.holes(), ", ", hole_text) == "5-9 true, 13-15 false");
}

TEST_CASE_FIXTURE(TwentyBatches, "the listing of a backup names its oldest object if that is missing") {
  using enum BackupObject::Kind;
  const auto holes = [&] { return join(must(Backup::open(store)).holes(), ", ", std::mem_fn(&Backup::Hole::text)); };
  add(log, 5, 20);
  add(snapshot, 12, 12);
  CHECK(holes() == "log-000000000001-*: no intact log has batches 1 to 4, after seq 0");
  add(gap, 1, 4);
  CHECK(holes() == "snapshot-000000000004-*: no snapshot precedes batches 5 to 12, after seq 4");
  add(snapshot, 4, 4);
  CHECK(holes() == "");
}

TEST_CASE_FIXTURE(TwentyBatches, "a location that holds the backups of two clusters is rejected") {
  add_log(chunk_of(1, 8), 1, 8);
  REQUIRE(Backup::open(store));
  add_log(chunk_of(9, 20), 9, 20, 8);
  check_error(Backup::open(store), ErrorCode::incompatible, "mixes the backups of two clusters");
}

TEST_CASE_FIXTURE(TwentyBatches, "a log that does not hold the batches in its name is not restored") {
  std::string bytes;
  SUBCASE("it starts later") {
    bytes = chunk_of(2, 20);
  }
  SUBCASE("it ends earlier") {
    bytes = chunk_of(1, 19);
  }
  SUBCASE("it omits a batch") {
    bytes = chunk_of(1, 8) + chunk_of(10, 20);
  }
  add_log(bytes, 1, 20);
  check_error(extract_all(must(Backup::open(store))), ErrorCode::corrupt, "does not hold the batches in its name");
}

TEST_CASE_FIXTURE(TwentyBatches, "a log that continues from other batches is not restored") {
  add_log(chunk_of(1, 8), 1, 8);
  BatchMaker other(1, {}, xxh3_64(bytes_in(manifest)));
  for (OwnedBatch& batch : batches) batch = other.make({16});
  add_log(chunk_of(9, 20), 9, 20);
  check_error(extract_all(must(Backup::open(store))), ErrorCode::corrupt, "does not continue from batch 8");
}

}  // namespace lockstep::backup_test
