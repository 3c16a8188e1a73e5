// SPDX-License-Identifier: Apache-2.0
#include "journal/read/read_cache.hpp"

#include <doctest/doctest.h>

#include <sys/mman.h>
#include <cstring>
#include <fstream>
#include <random>
#include <sstream>

#include "base/aligned_buffer.hpp"
#include "base/testing/results.hpp"
#include "journal/format/directory.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::read_cache_test {

constexpr std::size_t file_bytes = 64 * disk_block_bytes;
const std::string path = "data/" + segment_name(1);

/// Returns random bytes, in which every fourth sector is zero.
std::vector<std::byte> random_bytes(std::size_t count, std::mt19937_64& random) {
  std::vector<std::byte> bytes(count);
  for (std::size_t i = 0; i < count; ++i)
    if (i / disk_block_bytes % 4 != 3) bytes[i] = static_cast<std::byte>(random());
  return bytes;
}

std::vector<std::byte> read_range(Disk& disk, std::uint64_t offset, std::size_t count) {
  const auto file = must(OwnedFile::open(disk, path, OpenMode::read));
  std::vector<std::byte> bytes(count);
  bytes.resize(must(disk.read(file.id(), offset, bytes)));
  return bytes;
}

TEST_CASE("the read cache reads again only what exceeds its limit") {
  std::mt19937_64 random(1);
  MemoryDisk disk;
  REQUIRE(disk.make_directory("data"));
  disk.put(path, random_bytes(file_bytes, random));
  ReadCache cache(disk);
  const auto reread_bytes = [&] {
    const std::vector<std::byte> first = read_range(cache, 0, file_bytes);
    const std::uint64_t before = disk.faults().bytes_read();
    CHECK(read_range(cache, 0, file_bytes) == first);
    return disk.faults().bytes_read() - before;
  };
  cache.start(file_bytes * 7 / 8);
  CHECK(reread_bytes() == 0);
  cache.start(file_bytes * 3 / 8);
  CHECK(reread_bytes() >= file_bytes / 2);
  CHECK(reread_bytes() < file_bytes * 5 / 8);
  cache.stop();
  CHECK(reread_bytes() == file_bytes);
}

TEST_CASE("padding takes no room in the read cache") {
  MemoryDisk disk;
  REQUIRE(disk.make_directory("data"));
  std::vector<std::byte> bytes(file_bytes, std::byte{0xA5});
  for (std::size_t at = 0; at < file_bytes; at += disk_block_bytes) bytes[at + at % 251] = std::byte{1};
  disk.put(path, bytes);
  ReadCache cache(disk);
  cache.start(file_bytes / 8);
  for (int pass = 0; pass < 3; ++pass) CHECK(read_range(cache, 0, file_bytes) == bytes);
  CHECK(disk.faults().bytes_read() == file_bytes);
}

/// Discards the read-only anonymous mappings whose first bytes are `start`, as a kernel without memory would.
void reclaim(std::span<const std::byte> start) {
  std::ifstream maps("/proc/self/maps");
  for (std::string line; std::getline(maps, line);) {
    void* begin = nullptr;
    std::istringstream(line) >> begin;
    const bool is_candidate = line.contains(" r--p 00000000 00:00 0") && !line.contains('[');
    if (is_candidate && std::memcmp(begin, start.data(), start.size()) == 0)
      REQUIRE(::madvise(begin, file_bytes, MADV_DONTNEED) == 0);
  }
}

TEST_CASE("the read cache reads again what the kernel has taken back") {
  std::mt19937_64 random(1);
  MemoryDisk disk;
  REQUIRE(disk.make_directory("data"));
  const std::vector<std::byte> bytes = random_bytes(6U << 20U, random);
  disk.put(path, bytes);
  ReadCache cache(disk);
  cache.start(UINT64_MAX, file_bytes);
  CHECK(read_range(cache, 0, bytes.size()) == bytes);
  reclaim(std::span(bytes).first(64));
  CHECK(read_range(cache, 0, bytes.size()) == bytes);
  CHECK(disk.faults().bytes_read() >= bytes.size() + file_bytes);
  CHECK(disk.faults().bytes_read() <= bytes.size() + (4U << 20U));
}

TEST_CASE("the read cache returns what the disk holds after any change") {
  for (std::uint64_t seed = 1; seed <= 10; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    MemoryDisk disk;
    REQUIRE(disk.make_directory("data"));
    disk.put(path, random_bytes(file_bytes, random));
    ReadCache cache(disk);
    cache.start(seed * file_bytes / 2);
    for (int step = 0; step < 100; ++step) {
      const std::uint64_t offset = random() % file_bytes;
      const std::size_t count = 1 + random() % (file_bytes / 2);
      REQUIRE(read_range(cache, offset, count) == read_range(disk, offset, count));
      const std::uint64_t change = random() % 30;
      if (change == 0) {
        disk.put("data/new", random_bytes(file_bytes, random));
        REQUIRE(cache.rename("data/new", path));
      } else if (change == 1) {
        REQUIRE(cache.remove(path));
        disk.put(path, random_bytes(file_bytes, random));
      } else if (change <= 3) {
        const auto file = must(OwnedFile::open(cache, path, OpenMode::write_direct));
        const AlignedBuffer zeros(disk_block_bytes);
        REQUIRE((change == 2 ? cache.truncate(file.id(), offset)
                             : cache.write(file.id(), round_up_to_block(offset), zeros.span())));
      }
    }
  }
}

}  // namespace lockstep::read_cache_test
