// SPDX-License-Identifier: Apache-2.0
#include "journal/format/hash_log.hpp"

#include <doctest/doctest.h>

#include <cstring>

#include "base/testing/results.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::hash_log_test {

const ClusterId cluster{1, 2};
const std::string path = "data/hashlog";

MemoryDisk new_disk() {
  MemoryDisk disk;
  REQUIRE(disk.make_directory("data"));
  return disk;
}

HashEntry entry_at(std::uint64_t index) {
  HashEntry entry;
  entry.index = index;
  entry.last_seq = index * 10;
  entry.time_ns = static_cast<std::int64_t>(index) * 1000;
  entry.state_root = {index, 1};
  entry.effects = {index, 2};
  entry.chain = {index, 3};
  return entry;
}

Result<HashLog> open_log(Disk& disk, std::uint64_t last_index = 1'000'000) {
  return HashLog::open(disk, "data", cluster, 0, last_index);
}

TEST_CASE("the hash log drops the entries of pruned batches once they fill half of it") {
  constexpr std::uint64_t last = HashLog::prune_interval + 5;
  for (const auto& [needed, first] : {std::pair{100U, 1U}, {8000U, 8000U}}) {
    MemoryDisk disk = new_disk();
    auto log = must(open_log(disk));
    REQUIRE(log.enable_pruning(disk, [index = needed] { return index; }));
    for (std::uint64_t index = 1; index <= last; ++index) REQUIRE(log.append(entry_at(index)));
    const auto content = must(read_hash_log(disk, "data"));
    CHECK(content.entries.front().index == first);
    CHECK(content.entries.size() == last - first + 1);
    CHECK(log.find(last).value());
  }
}

TEST_CASE("hash log entries can be looked up by batch index after reopening") {
  MemoryDisk disk = new_disk();
  for (std::uint64_t run = 0; run < 3; ++run) {
    auto log = must(open_log(disk));
    CHECK(log.last_index() == run * 40);
    for (std::uint64_t n = 1; n <= 20; ++n) REQUIRE(log.append(entry_at(run * 40 + 2 * n)));
    REQUIRE(log.find(run * 40 + 6).value());
    CHECK(log.find(run * 40 + 6).value()->last_seq == (run * 40 + 6) * 10);
    CHECK_FALSE(log.find(run * 40 + 7).value());
    REQUIRE(log.sync());
  }
  const auto content = must(read_hash_log(disk, "data"));
  CHECK(content.entries.size() == 60);
  CHECK(content.torn_bytes == 0);
  CHECK(content.header.cluster_id == cluster);
  REQUIRE(content.find(120) != nullptr);
  CHECK(content.find(120)->effects == Digest{120, 2});
  CHECK(content.find(121) == nullptr);
}

TEST_CASE("appending hashes for an already recorded batch compares them with the stored entry") {
  MemoryDisk disk = new_disk();
  auto log = open_log(disk);
  for (std::uint64_t n = 1; n <= 5; ++n) REQUIRE(log->append(entry_at(n)));
  CHECK(log->append(entry_at(3)));
  const std::pair<Digest HashEntry::*, const char*> members[] = {
      {&HashEntry::state_root, "state"}, {&HashEntry::effects, "effects"}, {&HashEntry::chain, "chain"}};
  for (const auto& [member, name] : members) {
    HashEntry other = entry_at(3);
    (other.*member).low ^= 1;
    check_error(log->append(other), ErrorCode::diverged, std::string("the ") + name + " hash differs");
  }
  CHECK(read_hash_log(disk, "data")->entries.size() == 5);
}

TEST_CASE("opening the hash log drops a torn tail and entries for batches past the end of the journal") {
  for (std::uint64_t seed = 1; seed < 100; ++seed) {
    MemoryDisk disk = new_disk();
    {
      auto log = open_log(disk);
      for (std::uint64_t n = 1; n <= 10; ++n) REQUIRE(log->append(entry_at(n)));
      REQUIRE(log->sync());
      for (std::uint64_t n = 11; n <= 40; ++n) REQUIRE(log->append(entry_at(n)));
    }
    MemoryDisk after = disk.after_power_cut(seed);
    auto log = must(open_log(after, 30));
    CHECK(log.last_index() >= 10);
    CHECK(log.last_index() <= 30);
    for (std::uint64_t n = 1; n <= 50; ++n) REQUIRE(log.append(entry_at(n)));
    CHECK(read_hash_log(after, "data")->entries.size() == 50);
  }
}

TEST_CASE("truncated entries do not reappear after a power cut") {
  for (std::uint64_t seed = 1; seed < 100; ++seed) {
    MemoryDisk disk = new_disk();
    {
      auto log = open_log(disk);
      for (std::uint64_t n = 1; n <= 40; ++n) REQUIRE(log->append(entry_at(n)));
      REQUIRE(log->sync());
    }
    const auto other_journal = [](std::uint64_t n) {
      HashEntry entry = entry_at(n);
      entry.chain = {n, 77};
      return entry;
    };
    {
      auto log = must(open_log(disk, 20));
      for (std::uint64_t n = 21; n <= 30; ++n) REQUIRE(log.append(other_journal(n)));
    }
    MemoryDisk after = disk.after_power_cut(seed);
    auto log = must(open_log(after, 30));
    for (std::uint64_t n = 21; n <= 30; ++n) {
      const auto appended = log.append(other_journal(n));
      REQUIRE_MESSAGE(appended, "seed " << seed << ": " << appended.error().message);
    }
  }
}

TEST_CASE("a hash log whose creation was interrupted is recreated") {
  for (std::size_t bytes : {std::size_t{0}, std::size_t{50}, sizeof(HashLogHeader)}) {
    MemoryDisk disk = new_disk();
    disk.put(path, std::vector<std::byte>(bytes));
    auto log = must(open_log(disk));
    CHECK(log.append(entry_at(1)));
  }
}

TEST_CASE("open rejects a hash log with another cluster id, a newer version or a corrupt header") {
  MemoryDisk disk = new_disk();
  REQUIRE(open_log(disk));
  check_error(HashLog::open(disk, "data", ClusterId{9, 9}, 0, 10), ErrorCode::incompatible);

  HashLogHeader header;
  std::memcpy(&header, disk.bytes(path).data(), sizeof header);
  header.version = journal_version + 1;
  header.checksum = xxh3_128(std::as_bytes(std::span(&header, 1)).subspan(sizeof(Digest)));
  disk.overwrite(path, 0, std::as_bytes(std::span(&header, 1)));
  CHECK(open_log(disk).error().code == ErrorCode::incompatible);
  CHECK(read_hash_log(disk, "data").error().code == ErrorCode::incompatible);

  disk.overwrite(path, 32, std::vector(16, std::byte{0xfe}));
  CHECK(open_log(disk).error().code == ErrorCode::corrupt);
}

TEST_CASE("a single flipped bit in the hash log header is corrected") {
  MemoryDisk whole = new_disk();
  {
    auto log = open_log(whole);
    for (std::uint64_t n = 1; n <= 5; ++n) REQUIRE(log->append(entry_at(n)));
  }
  // Correcting a flipped bit is slow, so test only every 11th bit. This still covers every bit position within a word.
  for (std::uint64_t bit = 0; bit < sizeof(HashLogHeader) * 8; bit += 11) {
    MemoryDisk disk = whole.copy();
    disk.flip_bit(path, bit);
    const auto content = read_hash_log(disk, "data");
    REQUIRE_MESSAGE(content, "bit " << bit);
    CHECK(content->entries.size() == 5);
    CHECK(std::memcmp(&content->header, whole.bytes(path).data(), sizeof content->header) == 0);
    auto log = must(open_log(disk));
    CHECK(log.last_index() == 5);
  }
}

TEST_CASE("an empty hash log is recreated, but one with entries after a zeroed header is rejected as corrupt") {
  for (const std::size_t bytes : {std::size_t{0}, std::size_t{100}, sizeof(HashLogHeader), std::size_t{4096}}) {
    MemoryDisk disk = new_disk();
    disk.put(path, std::vector<std::byte>(bytes));
    CHECK(read_hash_log(disk, "data").error().code == ErrorCode::incomplete);
    auto log = must(open_log(disk));
    CHECK(log.recreated());
    CHECK(read_hash_log(disk, "data")->torn_bytes == 0);
  }
  MemoryDisk disk = new_disk();
  {
    auto log = open_log(disk);
    CHECK_FALSE(log->recreated());
    REQUIRE(log->append(entry_at(7)));
  }
  disk.overwrite(path, 0, std::vector<std::byte>(sizeof(HashLogHeader)));
  CHECK(read_hash_log(disk, "data").error().code == ErrorCode::corrupt);
  check_error(open_log(disk), ErrorCode::corrupt, "batch 7");
}

TEST_CASE("the last durable batch is taken only from intact entries that this node's hash log flags as durable") {
  MemoryDisk disk = new_disk();
  CHECK_FALSE(last_durable_root(disk, "data", cluster, 0).value());
  {
    auto log = open_log(disk);
    for (std::uint64_t n = 1; n <= 2000; ++n) {
      HashEntry entry = entry_at(n);
      entry.flags = n % 2 == 0 && n <= 100 ? hash_entry_durable : 0;
      REQUIRE(log->append(entry));
    }
  }
  const auto last = [&] { return last_durable_root(disk, "data", cluster, 0).value(); };
  REQUIRE(last());
  CHECK(last()->index == 100);
  CHECK_FALSE(last_durable_root(disk, "data", ClusterId{9, 9}, 0).value());
  CHECK_FALSE(last_durable_root(disk, "data", cluster, 1).value());
  disk.overwrite(path, sizeof(HashLogHeader) + 99 * sizeof(HashEntry) + 50, std::vector(1, std::byte{0xff}));
  CHECK(last()->index == 98);
  disk.overwrite(path, 0, std::vector(sizeof(HashLogHeader), std::byte{0x5a}));
  CHECK(last()->index == 98);
  CHECK(open_log(disk).error().code == ErrorCode::corrupt);
  CHECK(check_hash_log(disk, "data", cluster, 0).error().code == ErrorCode::corrupt);
}

TEST_CASE("an unreadable hash log sector is skipped when finding the last durable batch, and truncated by open") {
  MemoryDisk disk = new_disk();
  {
    auto log = open_log(disk);
    for (std::uint64_t n = 1; n <= 200; ++n) {
      HashEntry entry = entry_at(n);
      entry.flags = n <= 150 ? hash_entry_durable : 0;
      REQUIRE(log->append(entry));
    }
    REQUIRE(log->sync());
  }
  const auto last_durable = [&] { return last_durable_root(disk, "data", cluster, 0); };
  disk.make_unreadable(path, sizeof(HashLogHeader) + 149 * sizeof(HashEntry));
  REQUIRE_MESSAGE(last_durable(), last_durable().error().message);
  REQUIRE(*last_durable());
  const std::uint64_t before = (*last_durable())->index;
  CHECK(before < 150);
  CHECK(before >= 150 - disk_block_bytes / sizeof(HashEntry));
  REQUIRE(open_log(disk));
  CHECK(read_hash_log(disk, "data")->entries.size() == before);
  disk.make_unreadable(path, 0);
  CHECK(last_durable().value()->index == before);
  CHECK(open_log(disk).error().code == ErrorCode::corrupt);
}

TEST_CASE("check_hash_log predicts whether open succeeds") {
  MemoryDisk disk = new_disk();
  CHECK(check_hash_log(disk, "data", cluster, 0));
  CHECK(open_log(disk));
  CHECK(check_hash_log(disk, "data", cluster, 0));
  CHECK(check_hash_log(disk, "data", cluster, 1).error().code == ErrorCode::incompatible);
  disk.flip_bit(path, 77);
  CHECK(check_hash_log(disk, "data", cluster, 0));  // The bit flip is corrected, as in open().
}

TEST_CASE("open reports when it drops entries for batches that are past the end of the journal") {
  MemoryDisk disk = new_disk();
  {
    auto log = open_log(disk);
    for (std::uint64_t n = 1; n <= 10; ++n) REQUIRE(log->append(entry_at(n)));
  }
  CHECK(open_log(disk, 10)->truncated_index() == 0);
  CHECK(open_log(disk, 6)->truncated_index() == 10);
  CHECK(read_hash_log(disk, "data")->entries.size() == 6);
}

TEST_CASE("looking up a corrupt entry fails") {
  MemoryDisk disk = new_disk();
  auto log = open_log(disk);
  for (std::uint64_t n = 1; n <= 5; ++n) REQUIRE(log->append(entry_at(n)));
  disk.overwrite(path, sizeof(HashLogHeader) + 2 * sizeof(HashEntry) + 50, std::vector(1, std::byte{0xff}));
  CHECK(log->find(3).error().code == ErrorCode::corrupt);
  const auto content = read_hash_log(disk, "data");
  CHECK(content->entries.size() == 2);
  CHECK(content->torn_bytes == 3 * sizeof(HashEntry));
}

}  // namespace lockstep::hash_log_test
