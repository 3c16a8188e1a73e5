// SPDX-License-Identifier: Apache-2.0
#include "journal/testing/memory_disk.hpp"

#include <doctest/doctest.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csignal>
#include <cstring>
#include <set>

#include "base/aligned_buffer.hpp"
#include "base/testing/results.hpp"

namespace lockstep::memory_disk_test {

constexpr std::size_t sector_bytes = disk_block_bytes;
constexpr std::size_t pieces_per_sector = sector_bytes / device_piece_bytes;

/// A durable file of four zeroed sectors, opened for direct I/O, and two buffers to write.
struct Fixture {
  Fixture() : ones(sector_bytes), twos(sector_bytes) {
    REQUIRE(disk.make_directory("d"));
    disk.put("d/file", std::vector<std::byte>(4 * sector_bytes));
    file = disk.open("d/file", OpenMode::write_direct).value();
    std::memset(ones.data(), 1, ones.size());
    std::memset(twos.data(), 2, twos.size());
  }
  void submit(std::uint64_t offset, AlignedBuffer& sector, std::uint64_t token) {
    const iovec piece{sector.data(), sector.size()};
    disk.submit_write(file, offset, std::span(&piece, 1), token, WriteMode::plain);
  }
  [[nodiscard]] int value_at(std::uint64_t offset) { return std::to_integer<int>(disk.bytes("d/file")[offset]); }

  MemoryDisk disk;
  FileId file = FileId::none;
  AlignedBuffer ones, twos;
};

TEST_CASE("a power cut can keep any subset of the 512-byte parts of an unsynced write") {
  Fixture fixture;
  fixture.submit(0, fixture.ones, 1);
  REQUIRE(fixture.disk.unsynced_pieces() == pieces_per_sector);
  std::set<std::vector<std::byte>> outcomes;
  for (std::uint64_t subset = 0; subset < 256; ++subset) {
    const MemoryDisk after = fixture.disk.after_power_cut([&](std::size_t n) { return (subset >> n & 1) != 0; });
    const auto bytes = after.bytes("d/file");
    for (std::size_t n = 0; n < pieces_per_sector; ++n)
      CHECK(std::to_integer<int>(bytes[n * device_piece_bytes]) == static_cast<int>(subset >> n & 1));
    outcomes.emplace(bytes.begin(), bytes.end());
  }
  CHECK(outcomes.size() == 256);
  fixture.submit(sector_bytes, fixture.twos, 2);
  CHECK(fixture.disk.unsynced_pieces() == 2 * pieces_per_sector);
  CHECK(fixture.disk.unsynced_pieces(sector_bytes) == 2);
  REQUIRE(fixture.disk.poll().size() == 2);
  CHECK(fixture.disk.unsynced_pieces() == 2 * pieces_per_sector);
  REQUIRE(fixture.disk.sync(fixture.file));
  CHECK(fixture.disk.unsynced_pieces() == 0);
}

TEST_CASE("a rename can be lost until its directory is synced") {
  Fixture fixture;
  REQUIRE(fixture.disk.rename("d/file", "d/renamed"));
  REQUIRE(fixture.disk.unsynced_pieces() == 1);
  CHECK(fixture.disk.after_power_cut([](std::size_t) { return false; }).list("d").value() ==
        std::vector<std::string>{"file"});
  CHECK(fixture.disk.after_power_cut([](std::size_t) { return true; }).list("d").value() ==
        std::vector<std::string>{"renamed"});
  REQUIRE(fixture.disk.sync_directory("d"));
  CHECK(fixture.disk.unsynced_pieces() == 0);
}

TEST_CASE("a later successful sync does not restore data lost by a failed sync") {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    Fixture direct;
    direct.disk = MemoryDisk(seed);
    REQUIRE(direct.disk.make_directory("d"));
    direct.disk.put("d/file", std::vector<std::byte>(4 * sector_bytes));
    direct.file = direct.disk.open("d/file", OpenMode::write_direct).value();
    REQUIRE(direct.disk.write(direct.file, 0, direct.ones.span()));
    direct.disk.fail_at(1, DiskFault::error, EIO);
    CHECK_FALSE(direct.disk.sync(direct.file));
    REQUIRE(direct.disk.sync(direct.file));
    const auto read = direct.disk.bytes("d/file");
    const auto left = direct.disk.after_power_cut(seed);
    CHECK(std::ranges::equal(read, left.bytes("d/file")));

    MemoryDisk disk(seed);
    REQUIRE(disk.make_directory("d"));
    const FileId buffered = disk.open("d/log", OpenMode::append).value();
    REQUIRE(disk.sync_directory("d"));
    REQUIRE(disk.write(buffered, 0, direct.ones.span()));
    disk.fail_at(1, DiskFault::error, EIO);
    CHECK_FALSE(disk.sync(buffered));
    REQUIRE(disk.sync(buffered));
    CHECK(std::ranges::count(disk.bytes("d/log"), std::byte{1}) == static_cast<std::ptrdiff_t>(sector_bytes));
    CHECK(std::ranges::count(disk.after_power_cut(seed).bytes("d/log"), std::byte{1}) <
          static_cast<std::ptrdiff_t>(sector_bytes));
  }
}

TEST_CASE("lost and misdirected writes report success but leave the target unchanged") {
  Fixture fixture;
  fixture.disk.fail_at(1, DiskFault::lost_write, 0);
  fixture.submit(0, fixture.ones, 1);
  CHECK(fixture.disk.poll()[0].result == static_cast<std::int64_t>(sector_bytes));
  REQUIRE(fixture.disk.sync(fixture.file));
  CHECK(fixture.value_at(0) == 0);

  fixture.disk.fail_at(1, DiskFault::misdirected_write, 0);
  REQUIRE(fixture.disk.sync(fixture.file));  // A sync does not trigger a write fault.
  fixture.submit(0, fixture.twos, 2);
  CHECK(fixture.disk.poll()[0].result == static_cast<std::int64_t>(sector_bytes));
  CHECK(fixture.value_at(0) == 0);
  CHECK(std::ranges::count(fixture.disk.bytes("d/file"), std::byte{2}) == static_cast<std::ptrdiff_t>(sector_bytes));
  CHECK(fixture.disk.faults().injected() == std::vector{DiskFault::lost_write, DiskFault::misdirected_write});
}

TEST_CASE("a short write reports its length, and a failed write is partly applied") {
  Fixture fixture;
  fixture.disk.fail_at(1, DiskFault::short_write, 0);
  fixture.submit(0, fixture.ones, 1);
  CHECK(fixture.disk.poll()[0].result == static_cast<std::int64_t>(sector_bytes / 2));
  CHECK(fixture.value_at(sector_bytes / 2 - 1) == 1);
  CHECK(fixture.value_at(sector_bytes / 2) == 0);
  fixture.disk.fail_at(1, DiskFault::error, ENOSPC);
  fixture.submit(sector_bytes, fixture.twos, 2);
  CHECK(fixture.disk.poll()[0].result == -ENOSPC);
  const auto written = std::ranges::count(fixture.disk.bytes("d/file"), std::byte{2});
  CHECK(written % static_cast<std::ptrdiff_t>(device_piece_bytes) == 0);
  CHECK(written < static_cast<std::ptrdiff_t>(sector_bytes));
}

TEST_CASE("zero-filling a file beyond the free space fails and leaves the disk full until the file is removed") {
  Fixture fixture;
  fixture.disk.set_free_bytes(3 * sector_bytes);
  const FileId large = fixture.disk.open("d/large", OpenMode::create_direct).value();
  check_error(fixture.disk.allocate(large, 8 * sector_bytes), ErrorCode::full);
  CHECK(fixture.disk.bytes("d/large").size() == 3 * sector_bytes);
  CHECK_FALSE(fixture.disk.write(large, 3 * sector_bytes, fixture.ones.span()));
  fixture.disk.close(large);
  REQUIRE(fixture.disk.remove("d/large"));
  const FileId small = fixture.disk.open("d/small", OpenMode::create_direct).value();
  CHECK(fixture.disk.allocate(small, 3 * sector_bytes));
}

TEST_CASE("an injected read error occurs once, but reads of a byte marked unreadable fail until the mark is cleared") {
  Fixture fixture;
  AlignedBuffer into(sector_bytes);
  fixture.disk.faults().at_read(2);
  CHECK(fixture.disk.read(fixture.file, 0, into.span()));
  CHECK_FALSE(fixture.disk.read(fixture.file, 0, into.span()));
  CHECK(fixture.disk.read(fixture.file, 0, into.span()));
  fixture.disk.make_unreadable("d/file", sector_bytes + 7);
  CHECK(fixture.disk.read(fixture.file, 0, into.span()));
  CHECK_FALSE(fixture.disk.read(fixture.file, sector_bytes, into.span()));
  fixture.disk.faults().clear_unreadable();
  CHECK(fixture.disk.read(fixture.file, sector_bytes, into.span()));
}

TEST_CASE("the simulated disk stalls after the number of operations given to complete_only") {
  Fixture fixture;
  fixture.submit(0, fixture.ones, 1);
  fixture.submit(sector_bytes, fixture.twos, 2);
  fixture.disk.complete_only(1);
  CHECK(fixture.disk.poll().size() == 1);
  CHECK(fixture.disk.poll().empty());
  fixture.disk.complete_only(UINT64_MAX);
  CHECK(fixture.disk.poll().size() == 1);
}

TEST_CASE("T62: modifying a buffer while its write is in flight aborts") {
  const pid_t child = ::fork();
  REQUIRE(child >= 0);
  if (child == 0) {
    ::close(STDERR_FILENO);
    (void)std::signal(SIGABRT, SIG_DFL);  // Bypass the test runner's handler.
    Fixture fixture;
    fixture.submit(0, fixture.ones, 1);
    fixture.ones.data()[100] ^= std::byte{1};
    (void)fixture.disk.poll();
    ::_exit(0);
  }
  int status = 0;
  REQUIRE(::waitpid(child, &status, 0) == child);
  CHECK(WIFSIGNALED(status));
  CHECK(WTERMSIG(status) == SIGABRT);
}

TEST_CASE("a mapped file survives a process crash, but not a power cut") {
  MemoryDisk disk;
  const auto mapped = disk.map_shared("markers", 8).value();
  mapped[7] = std::byte{1};
  MemoryDisk crashed = disk.copy();
  mapped[7] = std::byte{2};
  CHECK(crashed.map_shared("markers", 8).value()[7] == std::byte{1});
  CHECK(disk.after_power_cut(1).map_shared("markers", 8).value()[7] == std::byte{0});
}

}  // namespace lockstep::memory_disk_test
