// SPDX-License-Identifier: Apache-2.0
#include "journal/disk/posix_disk.hpp"

#include <doctest/doctest.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <cstring>

#include "base/aligned_buffer.hpp"
#include "base/testing/results.hpp"
#include "base/testing/skip.hpp"
#include "journal/testing/scratch_directory.hpp"

namespace lockstep::posix_disk_test {

TEST_CASE("files created by root inherit the owner of their directory") {
  if (::geteuid() != 0) return report_skip("the test needs root");
  constexpr uid_t nobody = 65534;
  const ScratchDirectory scratch;
  const std::string data = scratch.file("data");
  PosixDisk disk;
  REQUIRE(disk.make_directory(data));
  REQUIRE(::chown(data.c_str(), nobody, nobody) == 0);
  REQUIRE(disk.open(data + "/made", OpenMode::create_direct));
  REQUIRE(disk.make_directory(data + "/below"));
  for (const char* name : {"/made", "/below"}) {
    struct stat made{};
    REQUIRE(::stat((data + name).c_str(), &made) == 0);
    CHECK(made.st_uid == nobody);
    CHECK(made.st_gid == nobody);
  }
}

TEST_CASE("a vectored write is contiguous and completes at the next poll") {
  const ScratchDirectory scratch;
  PosixDisk disk;
  const auto file = must(disk.open(scratch.file("data"), OpenMode::create_direct));
  REQUIRE(disk.allocate(file, 4 * disk_block_bytes));
  AlignedBuffer first(disk_block_bytes), second(disk_block_bytes);
  std::memset(first.data(), 1, first.size());
  std::memset(second.data(), 2, second.size());
  const std::array<iovec, 2> pieces{iovec{first.data(), first.size()}, iovec{second.data(), second.size()}};
  disk.submit_write(file, disk_block_bytes, pieces, 7, WriteMode::plain);
  disk.submit_sync(file, 8);
  const auto done = disk.poll();
  REQUIRE(done.size() == 2);
  CHECK((done[0].token == 7 && done[0].result == 8192));
  CHECK((done[1].token == 8 && done[1].result == 0));
  CHECK(disk.poll().empty());

  AlignedBuffer back(4 * disk_block_bytes);
  CHECK(disk.read(file, 0, back.span()).value() == 4 * disk_block_bytes);
  CHECK(back.span()[4095] == std::byte{0});
  CHECK(back.span()[4096] == std::byte{1});
  CHECK(back.span()[8192] == std::byte{2});
  CHECK(back.span()[12288] == std::byte{0});
  CHECK(disk.size(file).value() == 4 * disk_block_bytes);
  CHECK(disk.read(file, 3 * disk_block_bytes, back.span()).value() == disk_block_bytes);
}

TEST_CASE("an error names the operation, file and errno") {
  const ScratchDirectory scratch;
  PosixDisk disk;
  const auto missing = must_fail(disk.open(scratch.file("missing"), OpenMode::read));
  CHECK(missing.code == ErrorCode::io);
  CHECK(missing.message == "open " + scratch.file("missing") + ": ENOENT (No such file or directory)");
  REQUIRE(disk.open(scratch.file("new"), OpenMode::create_direct));
  CHECK_FALSE(disk.open(scratch.file("new"), OpenMode::create_direct));
}

TEST_CASE("a directory lock is exclusive even within one process") {
  const ScratchDirectory scratch;
  PosixDisk disk;
  const auto holder = disk.open_directory(scratch.path());
  const auto other = disk.open_directory(scratch.path());
  REQUIRE(disk.lock(*holder));
  check_error(disk.lock(*other), ErrorCode::busy);
  disk.close(*holder);
  CHECK(disk.lock(*other));
}

TEST_CASE("background work can use the disk and reports failure as an errno") {
  const ScratchDirectory scratch;
  PosixDisk disk;
  disk.submit_background([&](Disk& within) { return within.make_directory(scratch.file("a/b")); }, 1);
  disk.submit_background([](Disk&) -> Result<void> { return fail(ErrorCode::full, "no space"); }, 2);
  const auto done = disk.poll();
  REQUIRE(done.size() == 2);
  CHECK(done[0].result == 0);
  CHECK(done[1].result == -ENOSPC);
  CHECK(disk.list(scratch.path()).value() == std::vector<std::string>{"a"});
}

}  // namespace lockstep::posix_disk_test
