// SPDX-License-Identifier: Apache-2.0
// Tests that a member repairs its corrupt journal from peers without having to rejoin as a new member.
#include <doctest/doctest.h>

#include <algorithm>
#include <utility>

#include "bank.hpp"
#include "cluster/stored_log.hpp"
#include "journal/format/block.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/snapshot/snapshot_install.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "journal/testing/segments.hpp"
#include "server/admin/node_status.hpp"
#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulator/fault_injector.hpp"

namespace lockstep::cluster_repair_test {

using namespace lockstep::testing;

/// A three-member cluster under load. Setup restarts every member so that each journal has several segment files.
struct RepairFixture {
  explicit RepairFixture(std::uint64_t seed, std::uint64_t snapshot_every_bytes = 0, std::uint32_t clients = 3)
      : random(seed),
        members(application<bank::Branch>(), 3, seed, {}, snapshot_every_bytes),
        test_clients(members, clients, seed) {
    for (std::uint32_t round = 0; round < 6; ++round) {
      work(30);
      test_clients.kill(round % 3);
      work(10);
      members.start(round % 3);
    }
    work(30);
  }

  void work(std::uint64_t replies) {
    const std::uint64_t before = test_clients.replied();
    REQUIRE_MESSAGE(wait([&] {
                      test_clients.act();
                      return test_clients.replied() > before + replies;
                    }),
                    members.describe());
  }
  template <class Condition>
  bool wait(Condition holds) {
    return members.wait([&] {
      reopened += reopen_pending(members, test_clients);
      return holds();
    });
  }
  /// Corrupts the disk of a stopped member.
  template <class Corruption>
  void corrupt_disk(std::uint32_t member, Corruption how) {
    MemoryDisk disk = members.disk_of(member).copy();
    const std::string done = how(disk, used_segments(disk));
    REQUIRE_FALSE(done.empty());
    members.trace("node {}: {}", member + 1, done);
    members.replace_disk(member, std::move(disk));
  }
  /// Returns true if the member is running but not participating in Raft.
  bool is_repairing(std::uint32_t member) { return members.is_up(member) && !members.status(member); }
  void check_all() { require_convergence(members, test_clients); }
  void start_and_repair(std::uint32_t member) {
    members.start(member);
    CHECK(is_repairing(member));
    work(50);
    check_all();
  }
  std::uint64_t oldest_segment_of(std::uint32_t member) {
    return load_hard_state(members.at(member).disk(), "/node")->oldest_segment_id;
  }
  /// Destroys every copy of the oldest batches. Kills `member`, waits until its peers have pruned those batches, then
  /// deletes them from the disk of `member`.
  void lose_pruned_batches(std::uint32_t member) {
    test_clients.kill(member);
    MemoryDisk stopped = members.disk_of(member).copy();
    REQUIRE_MESSAGE(load_hard_state(stopped, "/node")->snapshot_index == 0, "the member must need a peer's snapshot");

    const auto have_pruned = [&] {
      return oldest_segment_of((member + 1) % 3) > 1 && oldest_segment_of((member + 2) % 3) > 1;
    };
    REQUIRE_MESSAGE(test_clients.run_until(have_pruned, 200'000'000'000), members.describe());
    corrupt_disk(member, [](MemoryDisk& disk, const std::vector<std::string>& segments) {
      return remove_segment(disk, segments.front());
    });
  }
  RecoveryState state_of(std::uint32_t member) {
    return load_hard_state(members.at(member).disk(), "/node")->recovery_state;
  }

  std::mt19937_64 random;
  SimulatedMembers members;
  TestClients test_clients;
  std::uint64_t reopened = 0;
};

TEST_CASE("overwritten sectors in an older journal segment are repaired from peers") {
  for (std::uint64_t seed = 1; seed <= 2; ++seed) {
    CAPTURE(seed);
    RepairFixture fixture(seed);
    const auto member = static_cast<std::uint32_t>(seed % 3);
    fixture.test_clients.kill(member);
    fixture.corrupt_disk(member, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
      REQUIRE(segments.size() >= 2);
      return overwrite_sectors(disk, segments[fixture.random() % (segments.size() - 1)], fixture.random);
    });
    fixture.members.start(member);
    fixture.work(50);
    fixture.check_all();
    CHECK(fixture.state_of(member) == RecoveryState::normal);
  }
}

TEST_CASE("a deleted segment is restored from peers") {
  for (std::uint64_t seed = 1; seed <= 2; ++seed) {
    CAPTURE(seed);
    RepairFixture fixture(seed);
    fixture.test_clients.kill(0);
    fixture.corrupt_disk(0, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
      return remove_segment(disk, segments[seed - 1]);
    });
    fixture.start_and_repair(0);
    CHECK(fixture.reopened == 1);
    CHECK(fixture.state_of(0) == RecoveryState::normal);
  }
}

TEST_CASE("members report a deleted oldest segment, and give up that history if none of them has it") {
  RepairFixture fixture(1);
  SimulatedMembers& members = fixture.members;
  const auto reports_loss = [&](std::uint32_t member) {
    return must(decode_status(members.at(member).node().admin_handlers().status(true))).journal_corrupt;
  };

  // The second round begins with journals that are pruned already.
  for (const int round : {1, 2}) {
    CAPTURE(round);
    std::uint64_t deleted[3];
    for (std::uint32_t i = 0; i != 3; ++i) {
      MemoryDisk& disk = members.at(i).disk();
      const consensus::Index committed = members.oracle().committed_index();
      members.at(i).node().admin_handlers().saved_snapshot();
      REQUIRE(
          fixture.test_clients.run_until([&] { return load_hard_state(disk, "/node")->snapshot_index >= committed; }));
      fixture.test_clients.run_for(300'000'000);  // The member may prune after a snapshot.
      REQUIRE_FALSE(reports_loss(i));

      deleted[i] = fixture.oldest_segment_of(i);
      REQUIRE(disk.remove("/node/" + segment_name(deleted[i])));
      REQUIRE(disk.sync_directory("/node"));
      CHECK(fixture.test_clients.run_until([&] { return reports_loss(i); }, 1'000'000'000));
    }

    for (std::uint32_t i = 0; i != 3; ++i) fixture.test_clients.kill(i);
    for (std::uint32_t i = 0; i != 3; ++i) members.start(i);
    for (std::uint32_t i = 0; i != 3; ++i)
      REQUIRE_MESSAGE(fixture.wait([&] { return !fixture.is_repairing(i); }), members.describe());
    fixture.work(50);
    for (std::uint32_t i = 0; i != 3; ++i) CHECK(fixture.oldest_segment_of(i) > deleted[i]);
  }
  fixture.check_all();
}

TEST_CASE("members give up an old segment that is corrupt on all of them, and keep the rest of their journals") {
  // A member that starts late finds a leader, which would offer it a snapshot.
  bool has_late_member = false;
  SUBCASE("all start at once") {}
  SUBCASE("one starts late") {
    has_late_member = true;
  }

  RepairFixture fixture(1);
  SimulatedMembers& members = fixture.members;
  for (std::uint32_t i = 0; i != 3; ++i) {
    const consensus::Index committed = members.oracle().committed_index();
    members.at(i).node().admin_handlers().saved_snapshot();
    REQUIRE(fixture.test_clients.run_until(
        [&] { return load_hard_state(members.at(i).disk(), "/node")->snapshot_index >= committed; }));
    fixture.test_clients.run_for(300'000'000);  // The member may prune after a snapshot.
  }

  std::uint64_t damaged[3];
  std::string last_segment[3];
  for (std::uint32_t i = 0; i != 3; ++i) fixture.test_clients.kill(i);
  for (std::uint32_t i = 0; i != 3; ++i) {
    MemoryDisk disk = members.disk_of(i).copy();
    damaged[i] = must(load_hard_state(disk, "/node")).oldest_segment_id;
    last_segment[i] = used_segments(disk).back();
    disk.overwrite("/node/" + segment_name(damaged[i]), 2 * disk_block_bytes,
                   std::vector<std::byte>(16 * disk_block_bytes, std::byte{0x33}));
    members.replace_disk(i, std::move(disk));
  }

  const auto has_given_up = [&](std::uint32_t member) {
    return fixture.oldest_segment_of(member) > damaged[member] && !fixture.is_repairing(member);
  };
  members.start(0);
  members.start(1);
  if (has_late_member)
    for (std::uint32_t i = 0; i != 2; ++i)
      REQUIRE_MESSAGE(fixture.wait([&] { return has_given_up(i); }), members.describe());
  members.start(2);
  for (std::uint32_t i = 0; i != 3; ++i)
    REQUIRE_MESSAGE(fixture.wait([&] { return has_given_up(i); }), members.describe());

  for (std::uint32_t i = 0; i != 3; ++i) {
    CAPTURE(i);
    const std::vector<std::string> names = must(members.at(i).disk().list("/node"));
    CHECK(std::ranges::contains(names, segment_name(damaged[i]) + ".bad"));
    CHECK(std::ranges::contains(used_segments(members.at(i).disk()), last_segment[i]));
  }
  fixture.work(50);
  fixture.check_all();
}

TEST_CASE("two members missing different segments repair each other while the third is down") {
  for (std::uint64_t seed = 1; seed <= 2; ++seed) {
    CAPTURE(seed);
    RepairFixture fixture(seed);
    for (std::uint32_t i = 0; i < 3; ++i) fixture.test_clients.kill(i);
    for (std::uint32_t i = 0; i < 2; ++i)
      fixture.corrupt_disk(i, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
        REQUIRE(segments.size() >= 2);
        return remove_segment(disk, segments[i]);
      });
    for (std::uint32_t i = 0; i < 2; ++i) fixture.members.start(i);
    CHECK(fixture.is_repairing(0));
    CHECK(fixture.is_repairing(1));
    fixture.work(50);
    fixture.members.start(2);
    fixture.check_all();
  }
}

TEST_CASE("a lost journal tail is restored from the leader") {
  for (std::uint64_t seed = 1; seed <= 2; ++seed) {
    CAPTURE(seed);
    RepairFixture fixture(seed);
    fixture.test_clients.kill(1);
    fixture.corrupt_disk(1, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
      std::string last;
      for (std::size_t i = segments.size() - seed; i < segments.size(); ++i) last = remove_segment(disk, segments[i]);
      return last;
    });
    fixture.start_and_repair(1);
    CHECK(fixture.state_of(1) == RecoveryState::normal);
  }
}

TEST_CASE("a member repairs its journal even if its term is higher than the leader's") {
  RepairFixture fixture(1);
  fixture.test_clients.kill(1);
  fixture.corrupt_disk(1, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
    auto state = HardStateFile::open(disk, "/node");
    REQUIRE(state);
    HardState next = state->value();
    next.term += 5;
    next.voted_for = cluster::stored_vote(2);
    REQUIRE(state->store(next));
    return remove_segment(disk, segments.back());
  });
  fixture.start_and_repair(1);
  CHECK(fixture.state_of(1) == RecoveryState::normal);
}

struct FoundBlock {
  std::string path;
  std::uint64_t offset = 0;
};

/// Returns all blocks of `type` from `offset` in segment `path` to the end of the journal.
std::vector<FoundBlock> find_blocks(const MemoryDisk& disk, const std::string& path, std::uint64_t offset,
                                    BlockType type) {
  std::vector<FoundBlock> found;
  for (const std::string& segment : used_segments(disk)) {
    if (segment < path) continue;
    for (const auto& [at, header] : test_journal::blocks_of(disk, segment))
      if (header.type == type && (segment != path || at >= offset)) found.push_back({segment, at});
  }
  return found;
}

TEST_CASE("a leader that reads a corrupt batch transfers leadership and repairs its journal") {
  for (std::uint64_t seed = 1; seed <= 2; ++seed) {
    CAPTURE(seed);
    RepairFixture fixture(seed);
    const auto leader = fixture.members.leader();
    REQUIRE(leader);
    const std::uint32_t away = (*leader + 1) % 3;
    fixture.test_clients.kill(away);
    MemoryDisk& disk = fixture.members.at(*leader).disk();
    const std::string path = used_segments(disk).back();
    const std::size_t tail_offset = round_up_to_block(used_bytes(disk.bytes(path)));
    fixture.work(100);
    // Corrupt a batch on the leader's disk. The leader must read it from there when the stopped follower catches up.
    const FoundBlock place = find_blocks(disk, path, tail_offset, BlockType::batch).at(4);
    disk.overwrite(place.path, place.offset, std::vector<std::byte>(512, std::byte{0x33}));
    fixture.members.start(away);
    REQUIRE_MESSAGE(fixture.wait([&] { return fixture.reopened == 2; }), fixture.members.describe());
    CHECK(fixture.members.leader() != leader);
    fixture.work(50);
    fixture.check_all();
    CHECK(fixture.reopened == 2);
  }
}

TEST_CASE("repair replaces a former leader's corrupt uncommitted batches with committed ones") {
  // Try seeds until the old leader has crashed once with a single uncommitted batch and once with several.
  bool was_alone = false;
  bool was_first = false;
  for (std::uint64_t seed = 1; seed <= 20 && !(was_alone && was_first); ++seed) {
    CAPTURE(seed);
    RepairFixture fixture(seed, 0, 10);
    const std::uint32_t first = fixture.members.leader().value();
    const MemoryDisk& disk = fixture.members.at(first).disk();
    const std::string path = used_segments(disk).back();
    const std::size_t tail_offset = round_up_to_block(used_bytes(disk.bytes(path)));
    fixture.members.isolate(first);
    // New batches now reach only the isolated leader's disk.
    fixture.test_clients.run_for(100'000'000);
    fixture.test_clients.kill(first);
    const auto batches = find_blocks(fixture.members.disk_of(first), path, tail_offset, BlockType::batch);
    bool& seen = batches.size() > 1 ? was_first : was_alone;
    if (batches.empty() || std::exchange(seen, true)) continue;
    fixture.members.fabric().heal();
    fixture.work(50);
    fixture.corrupt_disk(first, [&](MemoryDisk& corrupt, const std::vector<std::string>&) {
      corrupt.overwrite(path, batches.front().offset, std::vector<std::byte>(512, std::byte{0x33}));
      return std::string("corrupted an unreplicated batch");
    });
    fixture.start_and_repair(first);
  }
  CHECK(was_alone);
  CHECK(was_first);
}

TEST_CASE("after all members crash they repair corrupt batches that were replicated but not known to be committed") {
  RepairFixture fixture(1);
  const std::uint32_t leader = fixture.members.leader().value();
  // New batches reach every disk, but the leader receives no acknowledgements.
  for (std::uint32_t other = 0; other < 3; ++other) fixture.members.fabric().cut(other, leader);
  fixture.test_clients.run_for(100'000'000);
  for (std::uint32_t i = 0; i < 3; ++i) fixture.test_clients.kill(i);
  fixture.members.fabric().heal();
  for (std::uint32_t i = 0; i < 2; ++i)
    fixture.corrupt_disk(i, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
      const FoundBlock place = find_blocks(disk, segments.back(), 0, BlockType::batch).end()[-1 - std::ptrdiff_t{i}];
      disk.overwrite(place.path, place.offset, std::vector<std::byte>(512, std::byte{0x33}));
      return fmt::format("corrupted the batch at distance {} from the tail", i);
    });
  for (std::uint32_t i = 0; i < 3; ++i) fixture.members.start(i);
  CHECK(fixture.is_repairing(0));
  CHECK(fixture.is_repairing(1));
  fixture.check_all();
}

TEST_CASE("after a log truncation a member repairs corruption in a discarded batch or in the truncation record") {
  for (const BlockType lost : {BlockType::batch, BlockType::truncate}) {
    CAPTURE(lost);
    RepairFixture fixture(1);
    // Wait until every batch is committed. Otherwise the leader would create no new batch while isolated, and would
    // have nothing to truncate later.
    REQUIRE(fixture.wait([&] { return fixture.members.all_caught_up(); }));
    const std::uint32_t first = fixture.members.leader().value();
    const std::string path = used_segments(fixture.members.at(first).disk()).back();
    const std::size_t tail_offset = round_up_to_block(used_bytes(fixture.members.at(first).disk().bytes(path)));
    fixture.members.isolate(first);
    REQUIRE(fixture.wait([&] {
      fixture.test_clients.act();
      return fixture.members.leader().value_or(first) != first;
    }));
    fixture.members.fabric().heal();
    fixture.work(300);
    fixture.test_clients.kill(first);
    fixture.corrupt_disk(first, [&](MemoryDisk& disk, const std::vector<std::string>&) {
      const FoundBlock place = find_blocks(disk, path, tail_offset, lost).at(lost == BlockType::batch ? 1 : 0);
      disk.overwrite(place.path, place.offset, std::vector<std::byte>(512, std::byte{0x33}));
      return std::string("corrupted a block involved in a truncation");
    });
    fixture.start_and_repair(first);
  }
}

/// Flags the last stored state hash as belonging to a durable batch, as a clean shutdown does.
void mark_durable(MemoryDisk& disk) {
  const std::string path = std::string("/node/") + hash_log_name;
  HashEntry root = read_hash_log(disk, "/node")->entries.back();
  root.flags |= hash_entry_durable;
  root.checksum = xxh3_128(object_bytes(root).subspan(sizeof(Digest)));
  disk.overwrite(path, disk.bytes(path).size() - sizeof root, object_bytes(root));
}

/// Returns all journal blocks that record a log truncation.
std::vector<FoundBlock> truncate_blocks(const MemoryDisk& disk) {
  std::vector<FoundBlock> orders;
  for (const std::string& path : used_segments(disk))
    for (const FoundBlock& found : find_blocks(disk, path, 0, BlockType::truncate)) orders.push_back(found);
  return orders;
}

TEST_CASE("a corrupt truncation record is repaired while the log is still shorter than before the truncation") {
  bool covered = false;
  for (std::uint64_t seed = 1; seed <= 40 && !covered; ++seed) {
    CAPTURE(seed);
    RepairFixture fixture(seed, 0, 60);
    const std::uint32_t first = fixture.members.leader().value();
    const auto status = [&] { return fixture.members.status(first).value(); };
    fixture.members.isolate(first);
    fixture.test_clients.run_for(100'000'000);
    const std::uint64_t lost = status().last_index;
    REQUIRE(fixture.wait([&] { return fixture.members.leader().value_or(first) != first; }));
    fixture.members.fabric().heal();
    REQUIRE(
        fixture.wait([&] { return fixture.members.all_caught_up() && status().durable_index == status().last_index; }));
    // The test needs a truncation record on disk, and a log that is still shorter than before. Skip other seeds.
    if (status().last_index >= lost || truncate_blocks(fixture.members.at(first).disk()).empty()) continue;
    covered = true;
    const std::uint64_t replaced = status().last_index;
    // Shut down cleanly, so that the node stores a state hash for its last batch. That batch has replaced a truncated
    // one, so the journal file holds two batches with this index.
    REQUIRE(fixture.wait([&] { return fixture.members.poll_shutdown(first); }));
    fixture.test_clients.on_member_crash(first);
    fixture.members.stop(first);
    fixture.corrupt_disk(first, [&](MemoryDisk& disk, const std::vector<std::string>&) {
      REQUIRE(read_hash_log(disk, "/node")->entries.back().index == replaced);
      mark_durable(disk);
      const FoundBlock place = truncate_blocks(disk).back();
      disk.overwrite(place.path, place.offset, std::vector<std::byte>(512, std::byte{0x33}));
      return std::string("corrupted a TRUNCATE block");
    });
    fixture.members.start(first);
    CHECK(fixture.is_repairing(first));
    REQUIRE_MESSAGE(fixture.wait([&] { return fixture.reopened == 1; }), fixture.members.describe());
    fixture.work(50);
    fixture.check_all();
  }
  CHECK(covered);
}

TEST_CASE("repair succeeds when the last segment is deleted and the end of the previous one is corrupt") {
  RepairFixture fixture(2);
  fixture.test_clients.kill(1);
  fixture.corrupt_disk(1, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
    const std::string& before = segments[segments.size() - 2];
    const std::size_t end = round_up_to_block(used_bytes(disk.bytes(before)));
    disk.overwrite(before, end - disk_block_bytes, std::vector<std::byte>(disk_block_bytes, std::byte{0x33}));
    return remove_segment(disk, segments.back());
  });
  fixture.start_and_repair(1);
}

TEST_CASE("a journal corrupt from its first batch is repaired without a snapshot") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1);
  TestClients test_clients(members, 3, 1);
  REQUIRE(members.wait([&] { return members.leader() && members.all_caught_up(); }));
  test_clients.kill(1);
  MemoryDisk disk = members.disk_of(1).copy();
  const std::string path = used_segments(disk).front();
  disk.overwrite(path, 2 * disk_block_bytes, std::vector<std::byte>(8 * disk_block_bytes, std::byte{0x33}));
  members.replace_disk(1, std::move(disk));
  members.start(1);
  REQUIRE_MESSAGE(members.wait([&] { return reopen_pending(members, test_clients) == 1; }), members.describe());
  require_convergence(members, test_clients);
}

TEST_CASE("repair installs a snapshot if all peers have pruned the missing batches") {
  RepairFixture fixture(1, 1'200'000);
  fixture.lose_pruned_batches(1);
  fixture.start_and_repair(1);
  CHECK(fixture.oldest_segment_of(1) > 1);
}

TEST_CASE("repair switches peers if the snapshot source crashes") {
  for (const std::uint32_t source_peer : {0U, 2U}) {
    CAPTURE(source_peer);
    RepairFixture fixture(1, 1'200'000);
    fixture.lose_pruned_batches(1);
    fixture.members.start(1);
    REQUIRE(fixture.wait([&] {
      return std::ranges::count(fixture.members.at(1).disk().list("/node").value(), install_snapshot_name) != 0;
    }));
    fixture.test_clients.kill(source_peer);
    fixture.work(50);
    fixture.members.start(source_peer);
    fixture.check_all();
  }
}

TEST_CASE("repair succeeds when the snapshot fetched from a peer is the same as the member's own") {
  // Members schedule snapshots independently. Try seeds until all three have the same one.
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    CAPTURE(seed);
    SimulatedMembers members(application<bank::Branch>(), 3, seed, {}, 1'200'000);
    TestClients test_clients(members, 3, seed);
    const auto state_of = [&](std::uint32_t member) {
      return load_hard_state(members.at(member).disk(), "/node").value();
    };
    REQUIRE_MESSAGE(test_clients.run_until([&] { return state_of(1).oldest_segment_id > 1; }), members.describe());
    const auto same_snapshot = [&] {
      return state_of(0).snapshot_index == state_of(1).snapshot_index &&
             state_of(1).snapshot_index == state_of(2).snapshot_index;
    };
    if (!members.wait(same_snapshot, 20'000'000)) continue;
    test_clients.kill(1);
    MemoryDisk disk = members.disk_of(1).copy();
    const std::uint64_t own_snapshot = must(load_hard_state(disk, "/node")).snapshot_index;
    const std::string last_segment = used_segments(disk).back();
    for (const std::uint64_t index : must(list_snapshots(disk, "/node")))
      disk.overwrite("/node/" + snapshot_name(index), 0, std::vector<std::byte>(512, std::byte{0x33}));
    members.replace_disk(1, std::move(disk));
    members.start(1);
    std::uint64_t reopened = 0;
    REQUIRE_MESSAGE(members.wait([&] {
      reopened += reopen_pending(members, test_clients);
      return reopened != 0 && members.all_caught_up();
    }),
                    members.describe());
    CHECK(reopened == 1);
    CHECK(state_of(1).snapshot_index == own_snapshot);
    CHECK_FALSE(std::ranges::contains(used_segments(members.at(1).disk()), last_segment));
    require_convergence(members, test_clients);
    return;
  }
  FAIL("no seed gave all members the same snapshot");
}

TEST_CASE("a member whose pruned journal is corrupt at its start keeps the segments that its snapshot needs") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1, {}, 1'200'000);
  TestClients test_clients(members, 3, 1);
  const auto state = [&] { return must(load_hard_state(members.at(1).disk(), "/node")); };
  REQUIRE_MESSAGE(test_clients.run_until([&] { return state().oldest_segment_id > 1; }), members.describe());

  test_clients.kill(1);
  MemoryDisk disk = members.disk_of(1).copy();
  const HardState before = must(load_hard_state(disk, "/node"));
  const std::string damaged = segment_name(before.oldest_segment_id);
  disk.overwrite("/node/" + damaged, disk_block_bytes, std::vector<std::byte>(512, std::byte{0x33}));
  members.replace_disk(1, std::move(disk));

  members.start(1);
  REQUIRE_MESSAGE(members.wait([&] { return reopen_pending(members, test_clients) == 1; }), members.describe());
  CHECK(state().oldest_segment_id == before.oldest_segment_id + 1);
  CHECK(std::ranges::contains(must(members.at(1).disk().list("/node")), damaged + ".bad"));
  require_convergence(members, test_clients);
}

TEST_CASE("a repair over slow links takes about as long as its data needs") {
  constexpr std::uint64_t bytes_per_second = 30'000;
  RepairFixture fixture(1);
  fixture.work(5000);
  fixture.check_all();
  fixture.test_clients.kill(0);
  std::uint64_t lost_bytes = 0;
  fixture.corrupt_disk(0, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
    lost_bytes = used_bytes(disk.bytes(segments[1]));
    return remove_segment(disk, segments[1]);
  });
  for (const std::uint32_t peer : {1U, 2U})
    fixture.members.fabric().set_link(0, peer, {.bytes_per_second = bytes_per_second});
  fixture.members.start(0);
  REQUIRE(fixture.is_repairing(0));
  const auto allowed_ns = static_cast<std::int64_t>(2 + lost_bytes / bytes_per_second) * 1'000'000'000;
  CHECK(fixture.members.wait([&] { return fixture.members.wants_reopening(0); }, allowed_ns));
}

}  // namespace lockstep::cluster_repair_test
