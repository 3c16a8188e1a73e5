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

namespace lockstep {
namespace {

constexpr std::size_t sector_bytes = disk_block_bytes;
constexpr std::size_t pieces_per_sector = sector_bytes / device_piece_bytes;

/// A durable file "d/file" of four zeroed sectors, open past the page cache, and sectors to write.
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
    disk.submit_write(file, offset, std::span(&piece, 1), token);
  }
  [[nodiscard]] int value_at(std::uint64_t offset) { return std::to_integer<int>(disk.bytes("d/file")[offset]); }

  MemoryDisk disk;
  FileId file = FileId::none;
  AlignedBuffer ones, twos;
};

TEST_CASE("each subset of a write's pieces is an outcome of a power cut, and each is different") {
  Fixture at;
  at.submit(0, at.ones, 1);
  REQUIRE(at.disk.questions() == pieces_per_sector);
  std::set<std::vector<std::byte>> outcomes;
  for (std::uint64_t subset = 0; subset < 256; ++subset) {
    const MemoryDisk after = at.disk.after_power_cut([&](std::size_t n) { return (subset >> n & 1) != 0; });
    const auto bytes = after.bytes("d/file");
    for (std::size_t n = 0; n < pieces_per_sector; ++n)
      CHECK(std::to_integer<int>(bytes[n * device_piece_bytes]) == static_cast<int>(subset >> n & 1));
    outcomes.emplace(bytes.begin(), bytes.end());
  }
  CHECK(outcomes.size() == 256);
  at.submit(sector_bytes, at.twos, 2);
  CHECK(at.disk.questions() == 2 * pieces_per_sector);
  CHECK(at.disk.questions(sector_bytes) == 2);
  REQUIRE(at.disk.poll().size() == 2);
  CHECK(at.disk.questions() == 2 * pieces_per_sector);
  REQUIRE(at.disk.sync(at.file));
  CHECK(at.disk.questions() == 0);
}

TEST_CASE("a new name is a question until its directory is synced") {
  Fixture at;
  REQUIRE(at.disk.rename("d/file", "d/renamed"));
  REQUIRE(at.disk.questions() == 1);
  CHECK(at.disk.after_power_cut([](std::size_t) { return false; }).list("d").value() ==
        std::vector<std::string>{"file"});
  CHECK(at.disk.after_power_cut([](std::size_t) { return true; }).list("d").value() ==
        std::vector<std::string>{"renamed"});
  REQUIRE(at.disk.sync_directory("d"));
  CHECK(at.disk.questions() == 0);
}

TEST_CASE("after a failed sync the next one succeeds, and what the first covered is gone, whatever reads say") {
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

TEST_CASE("a lost write succeeds and is nowhere; a misdirected one succeeds and is elsewhere") {
  Fixture at;
  at.disk.fail_at(1, DiskFault::lost_write, 0);
  at.submit(0, at.ones, 1);
  CHECK(at.disk.poll()[0].result == static_cast<std::int64_t>(sector_bytes));
  REQUIRE(at.disk.sync(at.file));
  CHECK(at.value_at(0) == 0);

  at.disk.fail_at(1, DiskFault::misdirected_write, 0);
  REQUIRE(at.disk.sync(at.file));  // no write: the fault waits for one
  at.submit(0, at.twos, 2);
  CHECK(at.disk.poll()[0].result == static_cast<std::int64_t>(sector_bytes));
  CHECK(at.value_at(0) == 0);
  CHECK(std::ranges::count(at.disk.bytes("d/file"), std::byte{2}) == static_cast<std::ptrdiff_t>(sector_bytes));
  CHECK(at.disk.faults().met() == std::vector{DiskFault::lost_write, DiskFault::misdirected_write});
}

TEST_CASE("a short write says how much it wrote, and a failed one leaves some pieces") {
  Fixture at;
  at.disk.fail_at(1, DiskFault::short_write, 0);
  at.submit(0, at.ones, 1);
  CHECK(at.disk.poll()[0].result == static_cast<std::int64_t>(sector_bytes / 2));
  CHECK(at.value_at(sector_bytes / 2 - 1) == 1);
  CHECK(at.value_at(sector_bytes / 2) == 0);
  at.disk.fail_at(1, DiskFault::error, ENOSPC);
  at.submit(sector_bytes, at.twos, 2);
  CHECK(at.disk.poll()[0].result == -ENOSPC);
  const auto written = std::ranges::count(at.disk.bytes("d/file"), std::byte{2});
  CHECK(written % static_cast<std::ptrdiff_t>(device_piece_bytes) == 0);
  CHECK(written < static_cast<std::ptrdiff_t>(sector_bytes));
}

TEST_CASE("a full disk fills what it can, fails, and has the space again when a file goes") {
  Fixture at;
  at.disk.set_free_bytes(3 * sector_bytes);
  const FileId large = at.disk.open("d/large", OpenMode::create_direct).value();
  const auto rejected = at.disk.zero_fill(large, 8 * sector_bytes);
  REQUIRE_FALSE(rejected);
  CHECK(rejected.error().code == ErrorCode::full);
  CHECK(at.disk.bytes("d/large").size() == 3 * sector_bytes);
  CHECK_FALSE(at.disk.write(large, 3 * sector_bytes, at.ones.span()));
  at.disk.close(large);
  REQUIRE(at.disk.remove("d/large"));
  const FileId small = at.disk.open("d/small", OpenMode::create_direct).value();
  CHECK(at.disk.zero_fill(small, 3 * sector_bytes));
}

TEST_CASE("a read fails once, or wherever it touches a bad byte until that is mended") {
  Fixture at;
  AlignedBuffer into(sector_bytes);
  at.disk.faults().at_read(2);
  CHECK(at.disk.read(at.file, 0, into.span()));
  CHECK_FALSE(at.disk.read(at.file, 0, into.span()));
  CHECK(at.disk.read(at.file, 0, into.span()));
  at.disk.make_unreadable("d/file", sector_bytes + 7);
  CHECK(at.disk.read(at.file, 0, into.span()));
  CHECK_FALSE(at.disk.read(at.file, sector_bytes, into.span()));
  at.disk.faults().mend();
  CHECK(at.disk.read(at.file, sector_bytes, into.span()));
}

TEST_CASE("a disk completes no more than it is let, and goes on when it may") {
  Fixture at;
  at.submit(0, at.ones, 1);
  at.submit(sector_bytes, at.twos, 2);
  at.disk.complete_only(1);
  CHECK(at.disk.poll().size() == 1);
  CHECK(at.disk.poll().empty());
  at.disk.complete_only(UINT64_MAX);
  CHECK(at.disk.poll().size() == 1);
}

TEST_CASE("T62: a buffer changed between submit and completion stops the run") {
  const pid_t child = ::fork();
  REQUIRE(child >= 0);
  if (child == 0) {
    ::close(STDERR_FILENO);
    (void)std::signal(SIGABRT, SIG_DFL);  // not the test runner's
    Fixture at;
    at.submit(0, at.ones, 1);
    at.ones.data()[100] ^= std::byte{1};
    (void)at.disk.poll();
    ::_exit(0);
  }
  int status = 0;
  REQUIRE(::waitpid(child, &status, 0) == child);
  CHECK(WIFSIGNALED(status));
  CHECK(WTERMSIG(status) == SIGABRT);
}

}  // namespace
}  // namespace lockstep
