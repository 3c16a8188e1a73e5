// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <map>
#include <memory>
#include <optional>

#include "journal/snapshot/snapshots.hpp"
#include "journal/testing/memory_disk.hpp"
#include "runtime/executor/execution.hpp"
#include "runtime/storage/snapshot_agent.hpp"
#include "runtime/testing/workload.hpp"

namespace lockstep::snapshot_test {

using namespace testing;

const std::string directory = "data";

/// Executors and a SnapshotAgent, polled by the test. The fixture stands in for the sequencer and the journal.
class Fixture {
 public:
  struct Layout {
    std::uint32_t executors = 1;
    std::size_t pages_per_poll = 64;
    std::uint64_t quota_bytes = 8U << 20U;
    std::uint64_t from = 0;  ///< Index of the snapshot to restore, or 0.
  };

  explicit Fixture(const Layout& layout, MemoryDisk& disk)
      : disk_(disk),
        layout_(layout),
        execution_(workload(), workload_genesis(),
                   {.executors = layout.executors,
                    .slabs = 8,
                    .max_batch_bytes = 64U << 10U,
                    .capture = {.quota_bytes = layout.quota_bytes,
                                .ring_bytes = 512U << 10U,
                                .pages_per_poll = layout.pages_per_poll},
                    .last_index = layout.from}),
        log_(std::move(*HashLog::open(disk, directory, {}, 0, UINT64_MAX))),
        checkpoints_(execution_.collector(), log_, &execution_.pool().written()),
        agent_(disk, execution_, checkpoints_,
               {.directory = directory,
                .genesis = encode(workload_genesis()),
                .shards = workload_genesis().shards,
                .newest_index = layout.from,
                .retry_ns = 1000}) {
    if (layout.from == 0) return;
    auto reader = SnapshotReader::open(disk, directory + "/" + snapshot_name(layout.from));
    REQUIRE(reader);
    const auto restored = execution_.restore(*reader);
    REQUIRE_MESSAGE(restored, restored.error().message);
  }

  SnapshotAgent& agent() { return agent_; }
  SnapshotControl& control() { return *execution_.snapshots(); }

  void run(const BatchView& batch) {
    while (!pool().can_open(batch.header->index)) poll();
    last_ = *batch.header;
    std::memcpy(pool().payload(last_.index), batch.payload.data(), batch.payload.size());
    pool().header(last_.index) = last_;
    pool().snapshot_wanted(last_.index) =
        is_checkpoint(last_.first_seq, last_.record_count, workload_genesis().checkpoint_interval) &&
        control().wanted.exchange(false);
    pool().publish_sealed(last_.index);
    pool().written().publish(last_.index);
    pool().committed().publish(last_.index);
    poll();
  }

  /// Polls every agent once. Returns true if any did work.
  bool poll() {
    now_.steady_ns += 1000;
    int done = checkpoints_.do_work(now_);
    for (std::uint32_t i = 0; i < layout_.executors; ++i) done += execution_.agent(i).do_work(now_);
    done += agent_.do_work(now_);
    if (const auto published = control().published.read(); published != control().stored.read()) {
      const auto bytes = disk_.bytes(directory + "/" + snapshot_name(published));
      files_[published] = {bytes.begin(), bytes.end()};
      control().stored.publish(published);
    }
    return done > 0;
  }
  void settle() {
    while (poll()) {
    }
  }
  /// Finishes any running snapshot, then requests another.
  void request_snapshot() {
    settle();
    agent_.request_snapshot();
    poll();
    REQUIRE(control().wanted.load());
  }

  /// Returns the checkpoint after the last batch.
  [[nodiscard]] Checkpoint end() { return execution_.end(last_); }
  [[nodiscard]] std::vector<Checkpoint> checkpoints() const { return checkpoints_.recent(); }
  [[nodiscard]] std::int64_t next_due_ns() const {
    std::int64_t earliest = NextDue::nothing_due;
    for (std::uint32_t i = 0; i < layout_.executors; ++i)
      earliest = std::min(earliest, execution_.due(i).time_ns.load());
    return earliest;
  }
  /// Returns the contents of all snapshots taken, by batch index.
  [[nodiscard]] const std::map<std::uint64_t, std::vector<std::byte>>& files() const { return files_; }

 private:
  BatchPool& pool() { return execution_.pool(); }

  MemoryDisk& disk_;
  Layout layout_;
  Execution execution_;
  HashLog log_;
  CheckpointAgent checkpoints_;
  SnapshotAgent agent_;
  Now now_;
  BatchHeader last_;
  std::map<std::uint64_t, std::vector<std::byte>> files_;
};

MemoryDisk data_directory() {
  MemoryDisk disk;
  REQUIRE(disk.make_directory(directory));
  REQUIRE(HardStateFile::create(disk, directory, {}));
  return disk;
}

constexpr std::size_t batches = 160;

/// Replays the journal from batch `from`, requesting a snapshot every `every` batches (0 for never).
void run(Fixture& fixture, MemoryJournal& history, std::size_t from, std::size_t every) {
  for (std::size_t i = from; i < history.size(); ++i) {
    if (every != 0 && i % every == every - 1) fixture.request_snapshot();
    fixture.run(history.batch(i));
  }
  fixture.settle();
}

TEST_CASE("snapshots under load are identical for any executor count and restore correctly") {
  for (std::uint64_t seed = 1; seed <= 3; ++seed) {
    CAPTURE(seed);
    Workload load(seed);
    for (std::size_t i = 0; i < batches; ++i) load.random_batch();
    MemoryJournal& history = load.history();
    MemoryDisk plain_disk = data_directory();
    Fixture plain({}, plain_disk);
    run(plain, history, 0, 0);

    std::map<std::uint64_t, std::vector<std::byte>> files;
    for (const auto& [executors, pages] : {std::pair{1U, 64U}, {1U, 1U}, {2U, 1U}, {4U, 3U}, {3U, 16U}}) {
      CAPTURE(executors);
      MemoryDisk disk = data_directory();
      Fixture fixture({.executors = executors, .pages_per_poll = pages}, disk);
      run(fixture, history, 0, 12);
      CHECK(fixture.end() == plain.end());
      CHECK(fixture.checkpoints() == plain.checkpoints());
      CHECK(fixture.agent().metrics().abandoned_total.value() == 0);
      CHECK(fixture.files().size() >= 8);
      if (files.empty()) files = fixture.files();
      CHECK(fixture.files() == files);
      CHECK(list_snapshots(disk, directory)->size() == 2);
    }
    for (const auto& [index, bytes] : files) {
      CAPTURE(index);
      for (const std::uint32_t executors : {1U, 2U, 4U}) {
        MemoryDisk disk = data_directory();
        disk.put(directory + "/" + snapshot_name(index), bytes);
        Fixture restored({.executors = executors, .from = index}, disk);
        run(restored, history, index, executors == 2 ? 12 : 0);
        if (index < history.size()) CHECK(restored.end() == plain.end());
        CHECK(restored.next_due_ns() == plain.next_due_ns());
        for (const auto& [later, expected] : restored.files()) {
          const auto same = files.find(later);
          if (same != files.end()) CHECK(same->second == expected);
        }
      }
    }
  }
}

TEST_CASE("a snapshot request made after a snapshot has started causes a second snapshot") {
  Workload load(7);
  for (std::size_t i = 0; i < batches; ++i) load.random_batch();
  MemoryDisk disk = data_directory();
  Fixture fixture({}, disk);
  fixture.request_snapshot();
  const std::uint64_t early = fixture.agent().request_snapshot();
  fixture.poll();
  std::size_t next = 0;
  while (fixture.control().wanted.load()) fixture.run(load.history().batch(next++));
  const std::uint64_t late = fixture.agent().request_snapshot();
  while (fixture.agent().reply().done < early) REQUIRE(fixture.poll());
  CHECK(fixture.agent().reply().done == early);
  CHECK(fixture.files().size() == 1);
  while (next < load.history().size()) fixture.run(load.history().batch(next++));
  fixture.settle();
  CHECK(fixture.agent().reply().done == late);
  CHECK(fixture.files().size() == 2);
}

TEST_CASE("a node takes exactly one snapshot when a peer needs one and none exists") {
  Workload load(7);
  for (std::size_t i = 0; i < batches; ++i) load.random_batch();
  MemoryDisk disk = data_directory();
  Fixture fixture({}, disk);
  fixture.control().needed.store(true);
  run(fixture, load.history(), 0, 0);
  CHECK(fixture.files().size() == 1);
  CHECK(fixture.agent().reply().done == 0);
}

TEST_CASE("a snapshot that exceeds its copy-on-write memory quota is abandoned and a later one succeeds") {
  for (const std::uint32_t executors : {1U, 3U}) {
    CAPTURE(executors);
    Workload load(7);
    for (std::size_t i = 0; i < batches; ++i) load.random_batch();
    MemoryDisk plain_disk = data_directory();
    Fixture plain({}, plain_disk);
    run(plain, load.history(), 0, 0);
    MemoryDisk disk = data_directory();
    Fixture fixture({.executors = executors, .pages_per_poll = 1, .quota_bytes = 512}, disk);
    run(fixture, load.history(), 0, 12);
    CHECK(fixture.agent().metrics().abandoned_total.value() > 3);
    CHECK(fixture.agent().reply().failure.find("quota_bytes") != std::string::npos);
    CHECK(fixture.end() == plain.end());
    // Without load, a snapshot fits the copy-on-write quota. Run only enough batches to reach the next checkpoint.
    fixture.request_snapshot();
    for (int i = 0; i < 20 && fixture.control().wanted.load(); ++i) fixture.run(load.random_batch());
    fixture.settle();
    CHECK(fixture.agent().reply().failure.empty());
    CHECK(fixture.files().size() >= 1);
    CHECK(list_snapshots(disk, directory)->size() == std::min<std::size_t>(fixture.files().size(), 2));
  }
}

TEST_CASE("a disk error abandons the snapshot without affecting execution") {
  Workload load(8);
  for (std::size_t i = 0; i < batches; ++i) load.random_batch();
  MemoryDisk plain_disk = data_directory();
  Fixture plain({}, plain_disk);
  run(plain, load.history(), 0, 0);
  for (std::uint64_t at = 1; at <= 7; ++at) {
    CAPTURE(at);
    MemoryDisk disk = data_directory();
    Fixture fixture({.executors = 2}, disk);
    for (std::size_t i = 0; i < 40; ++i) fixture.run(load.history().batch(i));
    fixture.request_snapshot();
    disk.fail_at(at, MemoryDisk::Fault::error, ENOSPC);
    run(fixture, load.history(), 40, 0);
    const auto reply = fixture.agent().reply();
    CHECK(reply.done == 1);
    CHECK(fixture.agent().metrics().taken_total.value() + fixture.agent().metrics().abandoned_total.value() == 1);
    CHECK(fixture.end() == plain.end());
  }
}

}  // namespace lockstep::snapshot_test
