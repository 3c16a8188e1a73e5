// SPDX-License-Identifier: Apache-2.0
#include "journal/snapshot/snapshot_install.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <cerrno>
#include <cstring>

#include "base/testing/results.hpp"
#include "journal/format/directory.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "journal/testing/example_snapshot.hpp"
#include "journal/testing/golden.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::snapshot_install_test {

const std::string directory = "member";
const JournalPosition far{500, 9000, 1'700'000'000'000'000'000, {17, 4}};
const LogBase base{500, 6, 3, {std::byte{7}, std::byte{8}}};

/// A member with several segments, a local snapshot, and a fetched snapshot far ahead of its journal.
struct Member {
  Member() {
    auto run = must(JournalRun::start(disk, directory, history, 7));
    JournalWriter& writer = run->writer();
    for (int i = 0; i < 60; ++i) REQUIRE(run->append_random());
    writer.maintenance().request_vote(5, 3);
    REQUIRE(writer.close());
    cluster = writer.hard_state().cluster_id;
    REQUIRE(ExampleSnapshot(position_after(history[39]), cluster, {{600}, {528, 9000}}).write(disk, directory));
    const std::string name = directory + "/" + snapshot_name(far.index);
    REQUIRE(ExampleSnapshot(far, cluster, {{700}, {528, 5000}}).write(disk, directory));
    digest = SnapshotReader::open(disk, name)->digest();
    REQUIRE(disk.rename(name, directory + "/" + install_snapshot_name));
    REQUIRE(disk.sync_directory(directory));
  }
  [[nodiscard]] Result<void> commit() { return commit_install(disk, directory, cluster, far.chain, digest, base); }

  MemoryDisk disk;
  std::vector<BatchHeader> history;
  ClusterId cluster;
  Digest digest;
};

/// Completes any pending snapshot installation, runs recovery and returns the last batch index.
std::uint64_t start(MemoryDisk& disk) {
  disk.watch_lock(directory);
  const auto installed = must(apply_pending_install(disk, directory));
  if (installed) CHECK(disk.lock_was_held());
  const auto recovered = must(recover(disk, {.directory = directory, .seed = 3}));
  return recovered.position.index;
}

void check_whole(MemoryDisk& disk, const Member& member) {
  const auto choice = must(choose_snapshot(disk, directory));
  REQUIRE(choice.snapshot);
  CHECK(choice.snapshot->digest() == member.digest);
  CHECK(list_snapshots(disk, directory)->size() == 1);
  const auto state = must(load_hard_state(disk, directory));
  CHECK((state.term == 5 && state.voted_for == 3));
  CHECK((state.snapshot_index == far.index && state.snapshot_term == base.term));
  CHECK(log_base_of(state).value() == base);
  const auto files = must(list_journal(disk, directory));
  CHECK(files.segments == std::vector<std::uint64_t>{state.oldest_segment_id});
  const auto names = disk.list(directory);
  CHECK(!std::ranges::contains(*names, install_name));
  CHECK(!std::ranges::contains(*names, install_snapshot_name));
}

TEST_CASE("a member resumes from an installed snapshot and keeps its vote") {
  Member member;
  REQUIRE(member.commit());
  CHECK(start(member.disk) == far.index);
  check_whole(member.disk, member);
  // After another restart, the journal still ends at the snapshot's position.
  const auto again = must(recover(member.disk, {.directory = directory, .seed = 3}));
  CHECK(again.position == far);
}

TEST_CASE("startup discards a fetched snapshot and keeps the journal if commit_install was not called") {
  Member member;
  CHECK(start(member.disk) == 60);
  const auto names = member.disk.list(directory);
  CHECK(!std::ranges::contains(*names, install_snapshot_name));
  CHECK_FALSE(apply_pending_install(member.disk, directory).value());
}

TEST_CASE("installing a snapshot is atomic under a crash at any step") {
  Member whole;
  const std::uint64_t before = whole.disk.operations();
  REQUIRE(whole.commit());
  const std::uint64_t committed = whole.disk.operations() - before;
  REQUIRE(apply_pending_install(whole.disk, directory));
  const std::uint64_t steps = whole.disk.operations() - before;
  REQUIRE(steps > 20);
  std::uint64_t old = 0;
  std::uint64_t installed = 0;
  for (std::uint64_t at = 1; at <= steps; ++at) {
    for (std::uint64_t seed = 1; seed <= 4; ++seed) {
      CAPTURE(at);
      CAPTURE(seed);
      Member member;
      member.disk.fail_at(at, MemoryDisk::Fault::power_cut, EIO);
      if (member.commit()) (void)apply_pending_install(member.disk, directory);
      MemoryDisk after = member.disk.after_power_cut(seed);
      // Crash again while resuming the install.
      after.fail_at(1 + (at * 7 + seed) % 20, MemoryDisk::Fault::power_cut, EIO);
      (void)apply_pending_install(after, directory);
      MemoryDisk last = after.after_power_cut(seed);
      const std::uint64_t end = start(last);
      CHECK((end == 60 || end == far.index));
      if (at > committed) CHECK(end == far.index);
      if (end == far.index) check_whole(last, member);
      ++(end == far.index ? installed : old);
    }
  }
  CHECK(old > 0);
  CHECK(installed > 0);
}

TEST_CASE("the marker file for a pending snapshot installation matches its golden file and is rejected if corrupt") {
  Member member;
  REQUIRE(commit_install(member.disk, directory, {1, 2}, {3, 4}, {5, 6}, base));
  const std::string path = directory + "/" + install_name;
  const auto bytes = member.disk.bytes(path);
  REQUIRE(bytes.size() == sizeof(InstallPage));
  CHECK(dump(bytes) == golden("journal/golden/install_page.txt", bytes));
  for (const std::uint64_t byte : {0U, 20U, 50U, 100U, 110U, 4000U}) {
    MemoryDisk corrupt = member.disk.copy();
    corrupt.flip_bit(path, byte * 8);
    CHECK_FALSE(apply_pending_install(corrupt, directory));
  }
  CHECK(apply_pending_install(member.disk, directory).error().code == ErrorCode::incompatible);  // Wrong cluster id.
}

}  // namespace lockstep::snapshot_install_test
