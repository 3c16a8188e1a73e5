// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <map>

#include "journal/snapshot/snapshots.hpp"
#include "journal/testing/memory_disk.hpp"
#include "runtime/apply/execution.hpp"
#include "runtime/executor/diagnostics/actor_metrics.hpp"
#include "runtime/storage/snapshot_agent.hpp"
#include "runtime/testing/snapshot_fixture.hpp"
#include "runtime/testing/workload.hpp"

namespace lockstep::snapshot_test {

using namespace testing;

using Fixture = SnapshotFixture;
const std::string& directory = SnapshotFixture::directory;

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
  fixture.control().needed.store(1);
  run(fixture, load.history(), 0, 0);
  CHECK(fixture.files().size() == 1);
  CHECK(fixture.agent().reply().done == 0);
}

TEST_CASE("the agent pauses between snapshots while a full disk keeps the journal from the needed batch") {
  Workload load(7);
  for (std::size_t i = 0; i < 10; ++i) load.random_batch();
  MemoryDisk disk = data_directory();
  constexpr std::int64_t retry_ns = 10'000'000'000;
  Fixture fixture({.retry_ns = retry_ns}, disk);
  run(fixture, load.history(), 0, 0);
  fixture.control().needed.store(load.history().size() + 1);
  const auto taken = [&] { return fixture.agent().metrics().taken_total.value(); };
  const auto force_snapshot = [&] {
    const std::uint64_t before = taken();
    while (taken() == before) {
      if (fixture.control().wanted.exchange(false)) fixture.control().forced.fetch_add(1);
      fixture.advance(1'000'000);
      fixture.poll();
    }
  };
  const auto begins_another = [&] {
    fixture.advance(retry_ns / 2);
    fixture.poll();
    return fixture.control().wanted.load();
  };

  force_snapshot();
  force_snapshot();
  CHECK_FALSE(begins_another());
  fixture.advance(retry_ns);
  CHECK(begins_another());
}

TEST_CASE("batches wait for a snapshot that exceeds its memory quota, and the snapshot finishes") {
  for (const std::uint32_t executors : {1U, 3U}) {
    CAPTURE(executors);
    Workload load(7);
    for (std::size_t i = 0; i < batches; ++i) load.random_batch();
    MemoryDisk plain_disk = data_directory();
    Fixture plain({}, plain_disk);
    run(plain, load.history(), 0, 12);
    MemoryDisk disk = data_directory();
    Fixture fixture({.executors = executors, .pages_per_poll = 1, .quota_bytes = 512}, disk);
    run(fixture, load.history(), 0, 12);
    CHECK(plain.execution().agent(0).delayed_batches() == 0);
    CHECK(fixture.execution().agent(0).delayed_batches() > 3);
    CHECK(fixture.agent().metrics().abandoned_total.value() == 0);
    CHECK(fixture.files().size() >= 8);
    CHECK(fixture.files() == plain.files());
    CHECK(fixture.end() == plain.end());
  }
}

TEST_CASE("a large snapshot rests only while batches are committed, and only if its copies are small") {
  // Returns the snapshot's duration in milliseconds of the fixture's clock.
  const auto duration_ms = [](std::uint64_t later_writes, std::uint64_t quota_bytes) {
    Workload load(7);
    MemoryDisk disk = data_directory();
    Fixture fixture({.quota_bytes = quota_bytes}, disk);
    fixture.run(load.history().batch(0));
    const auto write = [&](std::uint64_t end, std::uint64_t count) {
      for (std::uint64_t key = end - count; key < end; ++key) load.add(Op::remember, key, 0, 0, std::string(100, 'x'));
      fixture.run(load.seal());
    };
    constexpr std::uint64_t workers = 8000;
    for (std::uint64_t end = 100; end <= workers; end += 100) write(end, 100);
    fixture.request_snapshot();
    write(workers, 100);
    if (later_writes != 0) write(workers, later_writes);
    fixture.settle();
    REQUIRE(fixture.agent().metrics().taken_total.value() == 1);
    return fixture.agent().metrics().last_duration_ns.value() / 1'000'000;
  };
  CHECK(duration_ms(0, 8U << 20U) == 0);
  const std::uint64_t paced_ms = duration_ms(100, 8U << 20U);
  CHECK(paced_ms >= 10);
  CHECK(duration_ms(100, 64U << 10U) < paced_ms / 2);
}

TEST_CASE("a snapshot gets a bounded share of the time of an executor whose batches are slow") {
  constexpr std::int64_t batch_ns = 100'000'000;
  constexpr std::int64_t idle_poll_ns = 500'000;
  Workload load(7);
  MemoryDisk disk = data_directory();
  Fixture fixture({}, disk);
  fixture.run(load.history().batch(0));
  const auto write = [&](std::uint64_t first) {
    for (std::uint64_t key = first; key < first + 100; ++key) load.add(Op::remember, key, 0, 0, std::string(100, 'x'));
    fixture.run(load.seal());
  };
  for (std::uint64_t first = 0; first < 16'000; first += 100) write(first);
  fixture.request_snapshot();

  BatchPool& pool = fixture.execution().pool();
  std::int64_t slow_batches = 0;
  std::int64_t waited_ns = 0;
  do {
    write(0);
    for (; pool.executed_by_all() != pool.committed().read(); waited_ns += idle_poll_ns) {
      fixture.advance(idle_poll_ns);
      fixture.poll();
    }
    fixture.advance(batch_ns);
    ++slow_batches;
  } while (fixture.control().written_bytes < fixture.control().total_bytes && slow_batches < 100);
  CHECK(fixture.control().total_bytes > 4U << 20U);
  CHECK(slow_batches <= 6);
  CHECK(waited_ns <= slow_batches * batch_ns / 3);
  fixture.settle();
  CHECK(fixture.agent().metrics().taken_total.value() == 1);
}

TEST_CASE("a forced snapshot restores the state and the actor metrics after any batch") {
  Workload load(9);
  MemoryDisk disk = data_directory();
  Fixture fixture({.executors = 2}, disk);
  for (std::size_t i = 0; i < 60; ++i) {
    load.random_batch();
    fixture.run(load.history().batch(i));
    if (i % 13 != 7) continue;
    fixture.request_snapshot();
    fixture.control().wanted = false;
    ++fixture.control().forced;
    fixture.settle();
    const Checkpoint end = fixture.end();
    REQUIRE(fixture.agent().reply().last_index == end.batch);
    MemoryDisk copy = data_directory();
    copy.put(directory + "/" + snapshot_name(end.batch), fixture.files().at(end.batch));
    Fixture restored({.executors = 2, .from = end.batch}, copy);
    CHECK(restored.end().root == end.root);
    for (const ActorType& type : workload().actors()) {
      const ActorTypeMetrics& updated = fixture.execution().host(1).metrics().of(type);
      const ActorTypeMetrics& recounted = restored.execution().host(1).metrics().of(type);
      CHECK(updated.actors.value() == recounted.actors.value());
      CHECK(updated.used_bytes.value() == recounted.used_bytes.value());
      CHECK(updated.live_bytes.value() == recounted.live_bytes.value());
      CHECK(updated.fullest_percent() == recounted.fullest_percent());
    }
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

TEST_CASE("the agent finds a flipped bit in any block of the newest snapshot, and replaces that snapshot") {
  Workload load(9);
  for (std::size_t i = 0; i < batches; ++i) load.random_batch();
  MemoryDisk disk = data_directory();
  Fixture fixture({}, disk);
  for (std::size_t i = 0; i < batches / 2; ++i) {
    if (i == batches / 4) fixture.request_snapshot();
    fixture.run(load.history().batch(i));
  }
  fixture.settle();
  const auto [index, intact] = *fixture.files().begin();
  const std::string path = directory + "/" + snapshot_name(index);
  const auto scrub = [](Fixture& node) {
    for (int step = 0; step < 8; ++step) {
      node.advance(SnapshotScrubber::min_rest_ns);
      node.poll();
    }
    return node.agent().unusable_index();
  };
  CHECK(scrub(fixture) == 0);

  for (std::size_t offset = 0; offset < intact.size(); offset += disk_block_bytes) {
    CAPTURE(offset);
    MemoryDisk copy = data_directory();
    copy.put(path, intact);
    Fixture restored({.from = index}, copy);
    std::vector<std::byte> corrupt = intact;
    corrupt[offset] ^= std::byte{1};
    copy.put(path, corrupt);
    CHECK(scrub(restored) == index);
  }

  REQUIRE(disk.rename(path, path + ".away"));
  fixture.advance(SnapshotScrubber::min_rest_ns);
  fixture.poll();
  fixture.advance(SnapshotScrubber::min_rest_ns);
  fixture.poll();
  REQUIRE(disk.rename(path + ".away", path));
  CHECK_MESSAGE(scrub(fixture) == 0, "one failure to open the file proves nothing");

  disk.put(path, {intact.begin(), intact.end() - disk_block_bytes});
  CHECK(scrub(fixture) == index);
  run(fixture, load.history(), batches / 2, 0);
  CHECK(scrub(fixture) == 0);
  CHECK(fixture.files().size() == 2);
  CHECK(must(list_snapshots(disk, directory)) == std::vector{fixture.files().rbegin()->first});
}

TEST_CASE("the agent keeps only the latest corrupt snapshot") {
  Workload load(9);
  for (std::size_t i = 0; i < batches; ++i) load.random_batch();
  MemoryDisk disk = data_directory();
  Fixture fixture({}, disk);
  std::size_t next = 0;
  const auto run_a_quarter = [&] {
    for (std::size_t i = 0; i < batches / 4; ++i) fixture.run(load.history().batch(next++));
    fixture.settle();
  };
  fixture.request_snapshot();
  run_a_quarter();

  for (int round = 0; round < 3; ++round) {
    CAPTURE(round);
    auto [index, corrupt] = std::pair(fixture.files().rbegin()->first, fixture.files().rbegin()->second);
    corrupt.front() ^= std::byte{1};
    disk.put(directory + "/" + snapshot_name(index), corrupt);
    for (int step = 0; step < 8; ++step) {
      fixture.advance(SnapshotScrubber::min_rest_ns);
      fixture.poll();
    }
    run_a_quarter();

    const auto is_set_aside = [](const std::string& name) { return name.ends_with(".bad"); };
    CHECK(std::ranges::count_if(must(disk.list(directory)), is_set_aside) == 1);
    CHECK(std::ranges::equal(disk.bytes(directory + "/" + corrupt_snapshot_name), corrupt));
  }
}

}  // namespace lockstep::snapshot_test
