// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <fstream>
#include <sstream>

#include "base/testing/results.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "journal/testing/example_snapshot.hpp"
#include "journal/testing/golden.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::snapshot_test {

const std::string directory = "data";
const ClusterId cluster{0x1111111111111111, 0x2222222222222222};
const JournalPosition somewhere{42, 1000, 77, {5, 6}};
const std::vector<std::vector<std::uint64_t>> small_state{{600, 4096, 9000}, {528}, {512, 16}};

std::string path_of(std::uint64_t index) {
  return directory + "/" + snapshot_name(index);
}

MemoryDisk empty_directory() {
  MemoryDisk disk;
  REQUIRE(disk.make_directory(directory));
  return disk;
}

std::vector<std::byte> small_snapshot() {
  MemoryDisk disk = empty_directory();
  REQUIRE(ExampleSnapshot(somewhere, cluster, small_state).write(disk, directory));
  return disk.content(path_of(42));
}

ErrorCode rejection_of(const std::vector<std::byte>& content) {
  MemoryDisk disk = empty_directory();
  disk.put("x", content);
  const auto verified = verify_snapshot(disk, "x");
  REQUIRE(!verified);
  return verified.error().code;
}

/// Writes a modified header with valid checksums, as a buggy writer or an attacker could.
void fix_checksums(std::vector<std::byte>& content, const SnapshotHeader& changed) {
  SnapshotHeader header = changed;
  header.checksum = page_checksum(header);
  std::memcpy(content.data(), &header, sizeof header);
  SnapshotFooter footer;
  std::byte* const end = content.data() + content.size() - sizeof footer;
  std::memcpy(&footer, end, sizeof footer);
  footer.header_checksum = header.checksum;
  footer.checksum = page_checksum(footer);
  std::memcpy(end, &footer, sizeof footer);
}

SnapshotHeader header_of(const std::vector<std::byte>& content) {
  SnapshotHeader header;
  std::memcpy(&header, content.data(), sizeof header);
  return header;
}

TEST_CASE("a snapshot matches its golden file and can be read back") {
  const ExampleSnapshot expected(somewhere, cluster, {{528, 20}, {512}});
  MemoryDisk written = empty_directory();
  REQUIRE(expected.write(written, directory));
  const std::vector<std::byte> content = written.content(path_of(42));
  CHECK(dump(content) == golden("journal/golden/snapshot.snp.hex", content));

  MemoryDisk disk = empty_directory();
  disk.put(path_of(42), undump(golden("journal/golden/snapshot.snp.hex", content)));
  REQUIRE(verify_snapshot(disk, path_of(42)));
  auto reader = must(SnapshotReader::open(disk, path_of(42)));
  CHECK(position_of(reader.header()) == somewhere);
  CHECK(reader.header().root == expected.header.root);
  CHECK(reader.genesis().size() == 5);
  CHECK(reader.shards()[1].tables_digest == 2);
  std::size_t arena = 0;
  for (const auto& shard : expected.shards) {
    for (const auto& [key, bytes, pages] : shard) {
      CHECK(reader.arenas()[arena].actor_key == key);
      std::vector<std::byte> image(reader.arenas()[arena].image_bytes);
      REQUIRE(reader.read_image(reader.arenas()[arena++], image));
      CHECK(std::equal(image.begin(), image.end(), pages.begin()));
    }
  }
  CHECK(arena == reader.arenas().size());
  std::vector<std::byte> earlier(20);
  REQUIRE(reader.read_image(reader.arenas()[1], earlier));
  CHECK(earlier == expected.shards[0][1].pages);
}

TEST_CASE("snapshots of formats 4 and 5 can be read") {
  int version = 0;
  SUBCASE("4") {
    version = 4;
  }
  SUBCASE("5") {
    version = 5;
  }
  const ExampleSnapshot expected(somewhere, cluster, {{528, 20}, {512}});
  std::ostringstream text;
  text << std::ifstream("journal/golden/snapshot_" + std::to_string(version) + ".snp.hex").rdbuf();
  MemoryDisk disk = empty_directory();
  disk.put("x", undump(text.str()));
  REQUIRE(verify_snapshot(disk, "x"));
  const auto reader = must(SnapshotReader::open(disk, "x"));
  CHECK(reader.header().version == version);
  CHECK(reader.header().root == expected.header.root);
}

TEST_CASE("an actor whose only timer never fires has a wakeup") {
  std::vector<std::byte> image(512);
  const auto store = [&](std::size_t at, const auto& value) { std::memcpy(&image[at], &value, sizeof value); };
  store(ImageIndexer::timer_slots_at, std::uint32_t{256 / 16});
  store(ImageIndexer::timer_capacity_at, std::uint32_t{1});
  store(256, ImageIndexer::Timer{1, INT64_MAX, 0, {}});
  SnapshotArena arena;
  arena.actor_type = 1;
  arena.image_bytes = image.size();
  ImageIndexer indexer;
  indexer.add_page(arena, 0, image);
  CHECK(indexer.wakeups() == std::vector<SnapshotWakeup>{{0, INT64_MAX, 0}});
}

TEST_CASE("the table of contents lists keys and timers, also those that span pages") {
  ExampleSnapshot snapshot(somewhere, cluster, {{16, 200, 9000, 200}}, 1, [](std::uint64_t) { return true; });
  const auto store = [&](std::size_t at, const auto& value) {
    std::memcpy(&snapshot.shards[0][2].pages[at], &value, sizeof value);
  };
  const ImageIndexer::Timer timers[] = {{1, 900, 0, {}}, {0, 5, 0, {}}, {2, 700, 50, {}}, {3, 10, -33, {}}};
  store(ImageIndexer::key_offset_at, std::uint32_t{4080 - ImageIndexer::actor_header_at});
  store(4080, "a key on two pages");
  store(ImageIndexer::timer_slots_at, std::uint32_t{8096 / 16});
  store(ImageIndexer::timer_capacity_at, std::uint32_t{4});
  store(8096, timers);
  snapshot.update_hashes();
  MemoryDisk disk = empty_directory();
  REQUIRE(snapshot.write(disk, directory));
  const std::vector<std::byte> valid = disk.content(path_of(42));
  CHECK(dump(valid) == golden("journal/golden/snapshot_wakeups.snp.hex", valid));
  const auto reader = must(SnapshotReader::open(disk, path_of(42)));
  CHECK(reader.keys() == std::string{0, 0, 18} + "a key on two pages");
  CHECK(reader.wakeups() == std::vector<SnapshotWakeup>{{2, 10, 33}, {2, 700, 0}});

  const auto verify_forged = [&](const SnapshotWakeup& wakeup, char key_length) {
    std::vector<std::byte> content = valid;
    std::string keys = reader.keys();
    keys[2] = key_length;
    std::byte* const stored_keys =
        &content[4096 + reader.header().image_bytes + reader.header().table_bytes - keys.size()];
    std::memcpy(stored_keys - sizeof wakeup, &wakeup, sizeof wakeup);
    std::ranges::copy(std::as_bytes(std::span(keys)), stored_keys);
    Digest digest = chain_table_entry({}, reader.shards()[0]);
    for (const SnapshotArena& arena : reader.arenas()) digest = chain_table_entry(digest, arena);
    for (const SnapshotWakeup& each : {reader.wakeups()[0], wakeup}) digest = chain_table_entry(digest, each);
    digest = chain_table_entry(digest, xxh3_128(std::as_bytes(std::span(keys))));
    std::memcpy(&content[content.size() - 4096 + offsetof(SnapshotFooter, table_digest)], &digest, sizeof digest);
    fix_checksums(content, reader.header());
    disk.put("x", content);
    return verify_snapshot(disk, "x");
  };
  CHECK(verify_forged({2, 700}, 18));
  check_error(verify_forged({2, 900}, 18), ErrorCode::corrupt, "does not list the keys and timers");
  check_error(verify_forged({0, 700}, 18), ErrorCode::corrupt, "invalid wakeup");
  check_error(verify_forged({4, 700}, 18), ErrorCode::corrupt, "invalid wakeup");
  check_error(verify_forged({2, 700}, 19), ErrorCode::corrupt, "invalid key");
}

TEST_CASE("the holes of a snapshot match their golden file") {
  MemoryDisk disk = empty_directory();
  const auto is_zero = [](std::uint64_t page) { return page != 300; };
  REQUIRE(ExampleSnapshot(somewhere, cluster, {{16, 300 * 4096 + 16}}, 1, is_zero).write(disk, directory));
  const std::vector<std::byte> content = disk.content(path_of(42));
  CHECK(dump(content) == golden("journal/golden/snapshot_holes.snp.hex", content));
}

TEST_CASE("a snapshot does not store pages of zeros") {
  const auto is_zero = [](std::uint64_t page) { return page != 2 && page != 4 && page != 700; };
  const ExampleSnapshot expected(somewhere, cluster, {{48, 1000 * 4096 + 32, 600 * 4096}, {8192, 16}}, 1, is_zero);
  MemoryDisk disk = empty_directory();
  REQUIRE(expected.write(disk, directory));
  CHECK(disk.bytes(path_of(42)).size() < 20 * 4096);
  REQUIRE(verify_snapshot(disk, path_of(42)));
  auto reader = must(SnapshotReader::open(disk, path_of(42)));
  auto entry = reader.arenas().begin();
  for (const auto& shard : expected.shards) {
    for (const ExampleSnapshot::Arena& arena : shard) {
      std::vector<std::byte> image;
      REQUIRE(reader.read_verified_image(*entry, image));
      CHECK(std::ranges::equal(image, arena.pages));
      std::vector part(arena.image_bytes - 9, std::byte{1});
      REQUIRE(reader.read_part(*entry, 9, part));
      CHECK(std::ranges::equal(part, std::span(arena.pages).subspan(9)));
      check_error(reader.read_part(*entry, 10, part), ErrorCode::corrupt, "truncated");
      ++entry;
    }
  }
}

TEST_CASE("an invalid table of contents is rejected even with valid checksums") {
  MemoryDisk disk = empty_directory();
  const auto is_zero = [](std::uint64_t page) { return page != 0; };
  REQUIRE(ExampleSnapshot(somewhere, cluster, {{16, 260 * 4096}}, 1, is_zero).write(disk, directory));
  const std::vector<std::byte> valid = disk.content(path_of(42));
  const auto original = SnapshotReader::open(disk, path_of(42));
  REQUIRE(original);
  struct Contents {
    SnapshotShard shard;
    SnapshotArena arenas[2];
    SnapshotHole holes[2];
  };
  const auto open_changed = [&](auto change) {
    std::vector<std::byte> content = valid;
    std::byte* const stored = &content[4096 + header_of(content).image_bytes];
    Contents table;
    std::memcpy(&table, stored, sizeof table);
    change(table);
    std::memcpy(stored, &table, sizeof table);
    Digest digest = chain_table_entry({}, table.shard);
    for (const SnapshotArena& arena : table.arenas) digest = chain_table_entry(digest, arena);
    for (const SnapshotHole& hole : table.holes) digest = chain_table_entry(digest, hole);
    for (const SnapshotWakeup& wakeup : original->wakeups()) digest = chain_table_entry(digest, wakeup);
    std::memcpy(&content[content.size() - 4096 + offsetof(SnapshotFooter, table_digest)], &digest, sizeof digest);
    fix_checksums(content, header_of(content));
    disk.put("x", content);
    return SnapshotReader::open(disk, "x");
  };
  const auto check_rejected = [&](void (*change)(Contents&), const char* reason) {
    check_error(open_changed(change), ErrorCode::corrupt, reason);
  };
  check_rejected([](Contents& table) { table.shard.arenas = 0; }, "invalid shard entry");
  check_rejected([](Contents& table) { table.shard.arenas = 3; }, "invalid shard entry");
  check_rejected([](Contents& table) { table.shard.arenas = 1; }, "the totals");
  check_rejected([](Contents& table) { table.arenas[0].image_bytes = 0; }, "invalid arena entry");
  check_rejected([](Contents& table) { table.arenas[0].offset += 16; }, "invalid arena entry");
  check_rejected([](Contents& table) { table.arenas[1].image_bytes += 8192; }, "invalid arena entry");
  check_rejected([](Contents& table) { table.arenas[1].zero = 1; }, "invalid arena entry");

  const auto open_with = [&](auto change) {
    return open_changed([&](Contents& table) { change(table.holes[0], table.holes[1]); });
  };
  using Change = void (*)(SnapshotHole&, SnapshotHole&);
  CHECK(open_with([](SnapshotHole&, SnapshotHole&) {}));
  for (const Change change :
       std::initializer_list<Change>{[](SnapshotHole& first, SnapshotHole&) { first.position -= 4096; },
                                     [](SnapshotHole& first, SnapshotHole&) { first.position += 16; },
                                     [](SnapshotHole& first, SnapshotHole&) { first.bytes += 4096; },
                                     [](SnapshotHole& first, SnapshotHole&) { first.bytes = 0; },
                                     [](SnapshotHole&, SnapshotHole& last) { last.position -= 4096; },
                                     [](SnapshotHole&, SnapshotHole& last) { last.position += 4096; },
                                     [](SnapshotHole&, SnapshotHole& last) { last.position = UINT64_MAX - 4095; },
                                     [](SnapshotHole& first, SnapshotHole& last) { std::swap(first, last); }})
    check_error(open_with(change), ErrorCode::corrupt, "hole");
}

TEST_CASE("a snapshot with an actor larger than the write buffer and with many small actors passes verification") {
  std::vector<std::vector<std::uint64_t>> lengths{{512, (3U << 20U) + 100}, {}};
  for (std::uint64_t i = 0; i < 70; ++i) lengths[1].push_back(512 + i * 16);
  MemoryDisk disk = empty_directory();
  REQUIRE(ExampleSnapshot(somewhere, cluster, lengths).write(disk, directory));
  CHECK(verify_snapshot(disk, path_of(42)));
}

TEST_CASE("T47: a bit flip in any byte of a snapshot is detected") {
  const std::vector<std::byte> content = small_snapshot();
  MemoryDisk disk = empty_directory();
  disk.put("x", content);
  REQUIRE(verify_snapshot(disk, "x"));
  for (std::size_t at = 0; at < content.size(); ++at) {
    const std::byte flipped = content[at] ^ static_cast<std::byte>(1U << (at % 8));
    disk.overwrite("x", at, {&flipped, 1});
    REQUIRE_MESSAGE(!verify_snapshot(disk, "x"), "at ", at);
    disk.overwrite("x", at, {&content[at], 1});
  }
  CHECK(verify_snapshot(disk, "x"));
}

TEST_CASE("T46: an empty, truncated, extended or footerless snapshot is rejected") {
  const std::vector<std::byte> content = small_snapshot();
  for (std::size_t length = 0; length < content.size(); length += 512)
    CHECK(rejection_of({content.begin(), content.begin() + static_cast<std::ptrdiff_t>(length)}) == ErrorCode::corrupt);
  std::vector<std::byte> longer = content;
  longer.resize(content.size() + 4096);
  CHECK(rejection_of(longer) == ErrorCode::corrupt);
  std::vector<std::byte> without_footer = content;
  std::fill(without_footer.end() - 4096, without_footer.end(), std::byte{0});
  CHECK(rejection_of(without_footer) == ErrorCode::corrupt);
}

TEST_CASE("a snapshot with the header of another snapshot is rejected") {
  MemoryDisk disk = empty_directory();
  REQUIRE(ExampleSnapshot({43, 1001, 78, {7, 8}}, cluster, small_state).write(disk, directory));
  disk.put("x", small_snapshot());
  const std::vector<std::byte> other = disk.content(path_of(43));
  disk.overwrite("x", 0, std::span(other).first(4096));
  check_error(SnapshotReader::open(disk, "x"), ErrorCode::corrupt, "belong to different snapshots");
}

TEST_CASE("invalid header fields are rejected even with valid checksums") {
  const std::vector<std::byte> valid = small_snapshot();
  const auto rejected = [&](auto change) {
    std::vector<std::byte> content = valid;
    SnapshotHeader header = header_of(content);
    change(header);
    fix_checksums(content, header);
    return rejection_of(content);
  };
  constexpr std::uint64_t huge = UINT64_MAX - 4095;
  CHECK(rejected([](SnapshotHeader& h) { h.arena_count = huge; }) == ErrorCode::corrupt);
  CHECK(rejected([](SnapshotHeader& h) { h.wakeup_count = std::uint64_t{1} << 61U; }) == ErrorCode::corrupt);
  CHECK(rejected([](SnapshotHeader& h) { h.key_bytes = huge; }) == ErrorCode::corrupt);
  CHECK(rejected([](SnapshotHeader& h) { h.arena_count += 1; }) == ErrorCode::corrupt);
  CHECK(rejected([](SnapshotHeader& h) { h.shard_count = UINT32_MAX; }) == ErrorCode::corrupt);
  CHECK(rejected([](SnapshotHeader& h) { h.shard_count = 0; }) == ErrorCode::corrupt);
  CHECK(rejected([](SnapshotHeader& h) { h.table_bytes = huge; }) == ErrorCode::corrupt);
  CHECK(rejected([](SnapshotHeader& h) { h.image_bytes = huge; }) == ErrorCode::corrupt);
  CHECK(rejected([](SnapshotHeader& h) { h.image_bytes += 4096; }) == ErrorCode::corrupt);
  CHECK(rejected([](SnapshotHeader& h) { h.total_bytes = huge; }) == ErrorCode::corrupt);
  CHECK(rejected([](SnapshotHeader& h) { h.genesis_bytes = UINT32_MAX; }) == ErrorCode::corrupt);
  CHECK(rejected([](SnapshotHeader& h) { h.genesis_bytes = 0; }) == ErrorCode::corrupt);
  CHECK(rejected([](SnapshotHeader& h) { h.root.low += 1; }) == ErrorCode::corrupt);
  CHECK(rejected([](SnapshotHeader& h) { h.effects.low += 1; }) == ErrorCode::corrupt);
  CHECK(rejected([](SnapshotHeader& h) { h.version = 1; }) == ErrorCode::incompatible);
  CHECK(rejected([](SnapshotHeader& h) { --h.version; }) == ErrorCode::incompatible);
  CHECK(rejected([](SnapshotHeader& h) { ++h.version; }) == ErrorCode::incompatible);
  CHECK(rejected([](SnapshotHeader& h) { h.flags = 1; }) == ErrorCode::incompatible);
  CHECK(rejected([](SnapshotHeader& h) { h.zero[7] = 1; }) == ErrorCode::incompatible);
}

TEST_CASE("writing a snapshot fails and leaves no file if its contents do not match the expected state hash") {
  MemoryDisk disk = empty_directory();
  ExampleSnapshot snapshot(somewhere, cluster, small_state);
  snapshot.header.root.high ^= 1;
  const auto written = snapshot.write(disk, directory);
  REQUIRE(!written);
  CHECK(written.error().code == ErrorCode::diverged);
  CHECK(disk.list(directory)->empty());
}

TEST_CASE("T46: writing a snapshot is atomic under a crash or error at any step") {
  const ExampleSnapshot snapshot(somewhere, cluster, small_state);
  MemoryDisk whole = empty_directory();
  REQUIRE(snapshot.write(whole, directory));
  const auto expected = whole.content(path_of(42));
  std::uint64_t states = 0;
  std::uint64_t kept = 0;
  for (std::uint64_t at = 1; at <= whole.operations(); ++at) {
    for (std::uint64_t seed = 1; seed <= 16; ++seed, ++states) {
      MemoryDisk disk(seed);
      REQUIRE(disk.make_directory(directory));
      disk.fail_at(at, MemoryDisk::Fault::power_cut, EIO);
      const bool acknowledged = snapshot.write(disk, directory).has_value();
      MemoryDisk after = disk.after_power_cut(seed);
      REQUIRE(remove_temporary_snapshots(after, directory));
      const auto found = must(list_snapshots(after, directory));
      REQUIRE(found.size() == after.list(directory)->size());
      if (acknowledged) REQUIRE(found.size() == 1);
      if (found.empty()) continue;
      ++kept;
      REQUIRE(verify_snapshot(after, path_of(42)));
      REQUIRE(after.content(path_of(42)) == expected);
    }
    MemoryDisk disk = empty_directory();
    disk.fail_at(at, MemoryDisk::Fault::error, ENOSPC);
    REQUIRE_MESSAGE((!snapshot.write(disk, directory) || at == 1), "operation ", at);
  }
  CHECK(states >= 128);
  CHECK(kept > 0);
}

/// A data directory with a journal and helpers to add and corrupt snapshots.
struct Directory {
  explicit Directory(int batches, std::uint64_t replica = 0) {
    if (replica != 0) REQUIRE(recover(disk, {.directory = directory, .replica_id = replica}));
    auto run = must(JournalRun::start(disk, directory, history, 7));
    for (int i = 0; i < batches; ++i) REQUIRE(run->append_random());
    REQUIRE(run->writer().close());
    cluster_id = run->writer().hard_state().cluster_id;
  }
  void snapshot(std::uint64_t index, std::uint64_t fork = 0) {
    JournalPosition at = position_after(history[index - 1]);
    at.chain.low ^= fork;
    REQUIRE(ExampleSnapshot(at, cluster_id, small_state).write(disk, directory));
  }
  void corrupt_snapshot(std::uint64_t index) {
    const std::byte other{0xFF};
    disk.overwrite(path_of(index), 5000, {&other, 1});
  }
  [[nodiscard]] Result<SnapshotChoice> choose() { return choose_snapshot(disk, directory); }

  MemoryDisk disk;
  ClusterId cluster_id;
  std::vector<BatchHeader> history;
};

TEST_CASE("startup chooses the newest snapshot") {
  Directory data(20);
  CHECK(!data.choose()->snapshot);
  data.snapshot(5);
  CHECK(data.choose()->snapshot->header().index == 5);
  data.snapshot(20);
  const auto chosen = must(data.choose());
  CHECK(chosen.snapshot->header().index == 20);
  CHECK(chosen.skip_reasons.empty());
}

TEST_CASE("a cluster member ignores a snapshot whose state hash no quorum has confirmed") {
  Directory data(20, 1);
  data.snapshot(5);
  data.snapshot(12);
  {
    auto file = must(HardStateFile::open(data.disk, directory));
    HardState member = file.value();
    member.snapshot_index = 5;
    REQUIRE(file.store(member));
  }
  const auto chosen = must(data.choose());
  REQUIRE(chosen.snapshot);
  CHECK(chosen.snapshot->header().index == 5);
  data.corrupt_snapshot(5);
  CHECK(!data.choose()->snapshot);
}

TEST_CASE("T48: startup falls back from corrupt snapshots to older ones, then to a full replay") {
  Directory data(20);
  data.snapshot(5);
  data.snapshot(12);
  data.disk.put(path_of(19), {});
  data.corrupt_snapshot(12);
  const auto chosen = must(data.choose());
  CHECK(chosen.snapshot->header().index == 5);
  CHECK(chosen.skip_reasons.size() == 2);
  data.corrupt_snapshot(5);
  const auto none = must(data.choose());
  CHECK(!none.snapshot);
  CHECK(none.skip_reasons.size() == 3);
}

TEST_CASE("startup skips a snapshot whose name states another batch") {
  Directory data(20);
  data.snapshot(5);
  data.disk.put(path_of(12), data.disk.content(path_of(5)));
  const auto chosen = must(data.choose());
  CHECK(chosen.snapshot->path() == path_of(5));
  CHECK(chosen.skip_reasons.at(0).contains("is misnamed: it holds the state at batch 5"));
}

TEST_CASE("T49: a snapshot is rejected if it is from another cluster, conflicts with the journal or is ahead of it") {
  Directory foreign(20);
  foreign.cluster_id.low ^= 1;
  foreign.snapshot(5);
  CHECK(foreign.choose().error().code == ErrorCode::incompatible);

  Directory forked(20);
  forked.snapshot(5);
  forked.snapshot(12, 1);
  CHECK(forked.choose().error().code == ErrorCode::incompatible);
  Directory forked_at_end(20);
  forked_at_end.snapshot(20, 1);
  CHECK(forked_at_end.choose().error().code == ErrorCode::incompatible);

  Directory ahead(20);
  ahead.history.push_back(ahead.history.back());
  ahead.history.back().index = 21;
  ahead.snapshot(21);
  CHECK(ahead.choose().error().code == ErrorCode::corrupt);
}

}  // namespace lockstep::snapshot_test
