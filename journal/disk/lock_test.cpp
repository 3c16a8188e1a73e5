// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>
#include <fcntl.h>
#include <sys/file.h>
#include <unistd.h>

#include <chrono>
#include <thread>

#include "base/testing/results.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/scratch_directory.hpp"

namespace lockstep::lock_test {

/// A one-batch journal on a real file system, with no writer running.
struct StoppedJournal {
  StoppedJournal() {
    auto run = must(JournalRun::start(disk, data, history));
    REQUIRE(run->append_durable(1));
  }
  ScratchDirectory scratch;
  std::string data = scratch.file("data");
  PosixDisk disk;
  std::vector<BatchHeader> history;
};

/// Simulates the file lock that a killed process keeps while one of its writes is in flight.
class HeldLock {
 public:
  explicit HeldLock(const std::string& path) : file_(::open(path.c_str(), O_RDONLY | O_CLOEXEC)) {
    REQUIRE(file_ >= 0);
    REQUIRE(::flock(file_, LOCK_EX | LOCK_NB) == 0);
  }
  HeldLock(const HeldLock&) = delete;
  HeldLock& operator=(const HeldLock&) = delete;
  ~HeldLock() { release(); }
  void release() {
    if (file_ >= 0) ::close(file_);
    file_ = -1;
  }

 private:
  int file_;
};

TEST_CASE("the journal writer locks the active segment and all preallocated segments") {
  StoppedJournal stopped;
  auto run = must(JournalRun::start(stopped.disk, stopped.data, stopped.history, 2));
  REQUIRE(run->append_durable(1));
  for (int i = 0; i < 10; ++i) run->poll();
  const auto files = must(list_journal(stopped.disk, stopped.data));
  REQUIRE(files.segments.size() == 4);  // One old, one active and two preallocated segments.
  for (const std::uint64_t id : files.segments) {
    auto file = must(stopped.disk.open(stopped.data + "/" + segment_name(id), OpenMode::read));
    CHECK(stopped.disk.lock(file).has_value() == (id == 1));
    stopped.disk.close(file);
  }
}

TEST_CASE("T64: recovery waits for the in-flight writes of a killed process") {
  StoppedJournal stopped;
  HeldLock in_flight(stopped.data + "/" + segment_name(1));
  std::thread releaser([&] {
    std::this_thread::sleep_for(std::chrono::milliseconds(70));
    in_flight.release();
  });
  const auto recovered = recover(stopped.disk, {.directory = stopped.data});
  releaser.join();
  REQUIRE_MESSAGE(recovered, recovered.error().message);
  CHECK(recovered->position.index == 1);
}

TEST_CASE("recovery fails and changes nothing if a killed process's write never completes") {
  StoppedJournal stopped;
  const HeldLock in_flight(stopped.data + "/" + segment_name(1));
  const auto before = load_hard_state(stopped.disk, stopped.data);
  check_error(recover(stopped.disk, {.directory = stopped.data}), ErrorCode::busy, segment_name(1));
  CHECK(load_hard_state(stopped.disk, stopped.data)->incarnation == before->incarnation);
}

}  // namespace lockstep::lock_test
