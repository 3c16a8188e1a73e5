// SPDX-License-Identifier: Apache-2.0
#include "journal/disk/disk.hpp"

#include <array>
#include <cerrno>
#include <chrono>
#include <csignal>
#include <cstring>
#include <filesystem>
#include <set>
#include <thread>

#include "base/testing/results.hpp"
#include "runtime/io/epoll/disk_threads.hpp"
#include "runtime/io/testing/test_support.hpp"

namespace lockstep::disk_test {

using namespace lockstep::io;
using namespace lockstep::io::test;

/// Temporary directory in the build tree, which is on a real file system.
struct Directory {
  Directory() {
    std::string name = "disk_test.XXXXXX";
    REQUIRE(::mkdtemp(name.data()) != nullptr);
    path = std::filesystem::absolute(name).string();
  }
  ~Directory() { std::filesystem::remove_all(path); }
  std::string path;
};

/// Polls until `count` operations complete. Returns their results by token.
std::map<std::uint64_t, std::int64_t> results_of(Reactor& reactor, std::size_t count) {
  std::map<std::uint64_t, std::int64_t> results;
  const auto give_up = std::chrono::steady_clock::now() + std::chrono::minutes(1);
  while (results.size() < count && std::chrono::steady_clock::now() < give_up) {
    reactor.run_once();
    for (const DiskCompletion& completion : reactor.disk().poll()) {
      CHECK(!results.contains(completion.token));
      results[completion.token] = completion.result;
    }
    if (results.size() < count) reactor.wait(10'000'000);
  }
  REQUIRE(results.size() == count);
  return results;
}

std::int64_t result_of(Reactor& reactor, std::uint64_t token) {
  return results_of(reactor, 1).at(token);
}

struct alignas(4096) Page {
  std::byte bytes[4096];
};

std::vector<std::byte> content_of(Disk& disk, const std::string& path) {
  const auto file = must(disk.open(path, OpenMode::read));
  std::vector<std::byte> bytes(disk.size(file).value() + 100);
  const auto got = must(disk.read(file, 0, bytes));
  bytes.resize(got);
  disk.close(file);
  return bytes;
}

TEST_CASE("a vectored O_DIRECT write can be read back after a sync") {
  on_each_backend([](Backend backend) {
    const Directory directory;
    const auto reactor = reactor_of(backend);
    Disk& disk = reactor->disk();
    const std::string path = directory.path + "/segment";
    const auto file = must(disk.open(path, OpenMode::create_direct));
    REQUIRE(disk.allocate(file, 1 << 20));
    CHECK(disk.size(file).value() == 1 << 20);

    const auto pages = std::make_unique<Page[]>(3);
    const auto bytes = pattern(3 * sizeof(Page), 7);
    std::memcpy(pages.get(), bytes.data(), bytes.size());
    {
      // The iovec list goes out of scope before the write completes. Only the data it points to must stay valid.
      const iovec pieces[] = {{&pages[0], sizeof(Page)}, {&pages[1], 2 * sizeof(Page)}};
      disk.submit_write(file, 8192, pieces, 1, WriteMode::plain);
    }
    CHECK(result_of(*reactor, 1) == 3 * sizeof(Page));
    disk.submit_sync(file, 2);
    CHECK(result_of(*reactor, 2) == 0);
    disk.close(file);

    const auto back = content_of(disk, path);
    REQUIRE(back.size() == 1 << 20);
    CHECK(std::equal(bytes.begin(), bytes.end(), back.begin() + 8192));
    CHECK(back[8191] == std::byte{0});
    CHECK(back[8192 + bytes.size()] == std::byte{0});
  });
}

TEST_CASE("concurrent writes each complete once with their own token") {
  on_each_backend([](Backend backend) {
    const Directory directory;
    // Make the submission queue too small to hold all the writes at once.
    const auto reactor = reactor_of(backend, {.submission_entries = 8});
    Disk& disk = reactor->disk();
    const auto file = must(disk.open(directory.path + "/segment", OpenMode::create_direct));
    constexpr std::size_t count = 200;
    REQUIRE(disk.allocate(file, count * sizeof(Page)));
    const auto pages = std::make_unique<Page[]>(count);
    for (std::size_t i = 0; i < count; ++i) {
      std::memset(&pages[i], static_cast<int>(i), sizeof(Page));
      const iovec piece{&pages[i], sizeof(Page)};
      disk.submit_write(file, i * sizeof(Page), {&piece, 1}, 1000 + i,
                        std::array{WriteMode::plain, WriteMode::synced, WriteMode::background}[i % 3]);
    }
    for (const auto& [token, result] : results_of(*reactor, count)) CHECK(result == sizeof(Page));
    disk.close(file);
    const auto back = content_of(disk, directory.path + "/segment");
    for (std::size_t i = 0; i < count; ++i) CHECK(back[i * sizeof(Page) + 17] == static_cast<std::byte>(i));
  });
}

TEST_CASE("a write across the file size limit is short and a write past it fails with EFBIG") {
  std::signal(SIGXFSZ, SIG_IGN);
  on_each_backend([](Backend backend) {
    const Directory directory;
    const auto reactor = reactor_of(backend);
    Disk& disk = reactor->disk();
    const auto file = must(disk.open(directory.path + "/segment", OpenMode::create_direct));
    const auto pages = std::make_unique<Page[]>(3);
    const iovec piece{pages.get(), 3 * sizeof(Page)};
    {
      const LowerLimit limit(RLIMIT_FSIZE, 2 * sizeof(Page));
      disk.submit_write(file, 0, {&piece, 1}, 1, WriteMode::plain);
      disk.submit_write(file, 4 * sizeof(Page), {&piece, 1}, 2, WriteMode::plain);
      const auto results = results_of(*reactor, 2);
      CHECK(results.at(1) == 2 * sizeof(Page));
      CHECK(results.at(2) == -EFBIG);
      check_error(disk.write(file, 0, std::as_bytes(std::span(pages.get(), 3))), ErrorCode::full, "/segment");
    }
    disk.close(file);
  });
  std::signal(SIGXFSZ, SIG_DFL);
}

TEST_CASE("close() is deferred until the file's operations complete") {
  on_each_backend([](Backend backend) {
    const Directory directory;
    const std::size_t descriptors = open_descriptors();
    {
      const auto reactor = reactor_of(backend);
      Disk& disk = reactor->disk();
      const auto file = must(disk.open(directory.path + "/first", OpenMode::create_direct));
      const auto page = std::make_unique<Page>();
      std::memset(page.get(), 0x5A, sizeof(Page));
      const iovec piece{page.get(), sizeof(Page)};
      disk.submit_write(file, 0, {&piece, 1}, 1, WriteMode::plain);
      disk.submit_sync(file, 2);
      disk.close(file);
      const auto other = must(disk.open(directory.path + "/second", OpenMode::create_direct));
      CHECK(other != file);
      const auto results = results_of(*reactor, 2);
      CHECK(results.at(1) == sizeof(Page));
      CHECK(results.at(2) == 0);
      CHECK(disk.size(other).value() == 0);
      CHECK(!disk.size(file));
      disk.close(other);
      CHECK(content_of(disk, directory.path + "/first").size() == sizeof(Page));
    }
    CHECK(open_descriptors() == descriptors);
  });
}

TEST_CASE("an operation on a file that is not open completes with EBADF") {
  on_each_backend([](Backend backend) {
    const auto reactor = reactor_of(backend);
    const auto page = std::make_unique<Page>();
    const iovec piece{page.get(), sizeof(Page)};
    reactor->disk().submit_write(FileId{1'000'000}, 0, {&piece, 1}, 1, WriteMode::plain);
    reactor->disk().submit_sync(FileId::none, 2);
    const auto results = results_of(*reactor, 2);
    CHECK(results.at(1) == -EBADF);
    CHECK(results.at(2) == -EBADF);
  });
}

TEST_CASE("background work runs on another thread and wakes the reactor") {
  on_each_backend([](Backend backend) {
    const Directory directory;
    const auto reactor = reactor_of(backend);
    const auto owner = std::this_thread::get_id();
    const std::string path = directory.path + "/spare";
    std::thread::id worker;
    const auto preallocate_segment = [&](Disk& disk) -> Result<void> {
      worker = std::this_thread::get_id();
      auto file = LOCKSTEP_TRY(disk.open(path, OpenMode::create_direct));
      auto filled = disk.allocate(file, 64 << 10);
      disk.close(file);
      return filled;
    };
    reactor->disk().submit_background(preallocate_segment, 7);
    std::int64_t result = -1;
    for (bool done = false; !done;) {
      reactor->run_once();
      for (const DiskCompletion& completion : reactor->disk().poll()) {
        CHECK(completion.token == 7);
        result = completion.result;
        done = true;
      }
      if (!done) reactor->wait(-1);
    }
    CHECK(result == 0);
    CHECK(worker != owner);
    CHECK(std::filesystem::file_size(path) == 64 << 10);

    // The second attempt fails because the file exists.
    reactor->disk().submit_background(preallocate_segment, 8);
    CHECK(result_of(*reactor, 8) == -EIO);
  });
}

TEST_CASE("a reactor destroyed with writes in flight waits for them") {
  on_each_backend([](Backend backend) {
    const Directory directory;
    const std::size_t descriptors = open_descriptors();
    auto reactor = reactor_of(backend);
    const auto file = must(reactor->disk().open(directory.path + "/segment", OpenMode::create_direct));
    auto pages = std::make_unique<Page[]>(256);
    std::memset(pages.get(), 0x5A, 256 * sizeof(Page));
    const iovec piece{pages.get(), 256 * sizeof(Page)};
    reactor->disk().submit_write(file, 0, {&piece, 1}, 1, WriteMode::plain);
    reactor->run_once();
    reactor.reset();
    pages.reset();
    ::close(static_cast<int>(file));
    CHECK(open_descriptors() == descriptors);
  });
}

TEST_CASE("blocking file operations work and their errors name the file") {
  on_each_backend([](Backend backend) {
    const Directory directory;
    const auto reactor = reactor_of(backend);
    Disk& disk = reactor->disk();
    const std::string folder = directory.path + "/folder";
    REQUIRE(disk.make_directory(folder));
    CHECK(disk.make_directory(folder).has_value());
    CHECK(disk.make_directory(directory.path + "/with/parents"));

    CHECK(must_fail(disk.open(folder + "/missing", OpenMode::read)).message.contains(folder + "/missing: ENOENT"));

    for (const char* name : {"/b", "/a"}) {
      const auto file = must(disk.open(folder + name, OpenMode::append));
      const auto half = pattern(100, 1);
      // Append mode ignores the offset.
      REQUIRE(disk.write(file, 0, half));
      REQUIRE(disk.write(file, 0, half));
      REQUIRE(disk.sync(file));
      CHECK(disk.size(file).value() == 200);
      REQUIRE(disk.truncate(file, 150));
      disk.close(file);
    }
    CHECK(content_of(disk, folder + "/a").size() == 150);
    CHECK(disk.list(folder).value() == std::vector<std::string>{"a", "b"});
    REQUIRE(disk.rename(folder + "/a", folder + "/c"));
    REQUIRE(disk.remove(folder + "/b"));
    REQUIRE(disk.sync_directory(folder));
    CHECK(disk.list(folder).value() == std::vector<std::string>{"c"});
    CHECK(!disk.list(folder + "/c"));
    CHECK(!disk.remove(folder + "/b"));
    CHECK(!disk.open(folder + "/c", OpenMode::create_direct));
  });
}

TEST_CASE("locking a locked directory fails with ErrorCode::busy") {
  on_each_backend([](Backend backend) {
    const Directory directory;
    const auto reactor = reactor_of(backend);
    Disk& disk = reactor->disk();
    const auto first = disk.open_directory(directory.path);
    const auto second = disk.open_directory(directory.path);
    REQUIRE((first && second));
    REQUIRE(disk.lock(*first));
    check_error(disk.lock(*second), ErrorCode::busy, directory.path);
    disk.close(*first);
    CHECK(disk.lock(*second).has_value());
    disk.close(*second);
  });
}

TEST_CASE("a deleted file is truncated only if it has no other link or reader") {
  const Directory directory;
  const std::string path = directory.path + "/segment";
  Pacer pacer;
  BackgroundDisk disk;
  disk.pace_with(pacer);
  const auto file = OwnedFile::open(disk, path, OpenMode::create_direct).value();
  REQUIRE(disk.allocate(file.id(), 200 << 10));
  const auto bytes_left = [&] {
    disk.free_gradually(file.id());
    return disk.size(file.id()).value();
  };
  CHECK(bytes_left() == 200 << 10);
  auto reader = OwnedFile::open(disk, path, OpenMode::read).value();
  REQUIRE(disk.remove(path));
  CHECK(bytes_left() == 200 << 10);
  reader.close();
  CHECK(bytes_left() == 0);
  pacer.set_mode(Pacer::Mode::cancelled);
  CHECK(!disk.write_zeros(file.id(), 0, 4096));
}

}  // namespace lockstep::disk_test
