// SPDX-License-Identifier: Apache-2.0
// Members whose journals have lost batches are mended from the others, and go on as who they were.
#include <doctest/doctest.h>

#include <algorithm>
#include <cstring>
#include <utility>

#include "bank.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/snapshot/snapshot_install.hpp"
#include "runtime/cluster/stored_log.hpp"
#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulation/disk_corruption.hpp"

using namespace lockstep;
using namespace lockstep::testing;

namespace {

/// Three members at work, each with several segments: a start seals the one before.
struct Scene {
  explicit Scene(std::uint64_t seed, std::uint64_t snapshot_every_bytes = 0, std::uint32_t clients = 3)
      : random(seed),
        members(application<bank::Branch>(), 3, seed, {}, snapshot_every_bytes),
        test_clients(members, clients, seed) {
    for (std::uint32_t round = 0; round < 6; ++round) {
      work(30);
      kill(round % 3);
      work(10);
      members.start(round % 3);
    }
    work(30);
  }

  void work(std::uint64_t replies) {
    const std::uint64_t before = test_clients.replied();
    REQUIRE_MESSAGE(wait([&] { return test_clients.act(), test_clients.replied() > before + replies; }),
                    members.describe());
  }
  template <class Condition>
  bool wait(Condition holds) {
    return members.wait([&] {
      reopened += reopen_who_wants(members, test_clients);
      return holds();
    });
  }
  void kill(std::uint32_t member) {
    test_clients.member_dies(member);
    members.kill(member);
  }
  /// While it is down.
  template <class Corruption>
  void corruption(std::uint32_t member, Corruption how) {
    MemoryDisk disk = members.disk_of(member).copy();
    const std::string done = how(disk, used_segments(disk));
    REQUIRE_FALSE(done.empty());
    members.trace("node {}: {}", member + 1, done);
    members.replace_disk(member, std::move(disk));
  }
  /// It is up, and has nothing to say: it neither votes nor acknowledges.
  bool is_repairing(std::uint32_t member) { return members.is_up(member) && !members.status(member); }
  void check_all() {
    check_in_peace(members, test_clients);
    REQUIRE_MESSAGE(members.complaint().empty(), members.describe());
  }
  void start_and_repair(std::uint32_t member) {
    members.start(member);
    CHECK(is_repairing(member));
    work(50);
    check_all();
  }
  void cut_off(std::uint32_t member) {
    for (std::uint32_t other = 0; other < 3; ++other)
      members.fabric().cut(member, other), members.fabric().cut(other, member);
  }
  std::uint64_t oldest_segment_of(std::uint32_t member) {
    return look_at_hard_state(members.at(member).disk(), "/node")->oldest_segment_id;
  }
  /// It dies, and its first segment is gone once no other member has that any more.
  void lose_what_others_prune(std::uint32_t member) {
    kill(member);
    const auto have_pruned = [&] {
      test_clients.act();
      return oldest_segment_of((member + 1) % 3) > 1 && oldest_segment_of((member + 2) % 3) > 1;
    };
    REQUIRE_MESSAGE(members.wait(have_pruned, 200'000'000'000), members.describe());
    corruption(member, [](MemoryDisk& disk, const std::vector<std::string>& segments) {
      return remove_segment(disk, segments.front());
    });
  }
  RecoveryState state_of(std::uint32_t member) {
    return look_at_hard_state(members.at(member).disk(), "/node")->recovery_state;
  }

  std::mt19937_64 random;
  SimulatedMembers members;
  TestClients test_clients;
  std::uint64_t reopened = 0;
};

}  // namespace

TEST_CASE("sectors of a sealed segment are overwritten: the others have its batches, and the member is who it was") {
  for (std::uint64_t seed = 1; seed <= 2; ++seed) {
    CAPTURE(seed);
    Scene scene(seed);
    const auto member = static_cast<std::uint32_t>(seed % 3);
    scene.kill(member);
    scene.corruption(member, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
      REQUIRE(segments.size() >= 2);
      return overwrite_sectors(disk, segments[scene.random() % (segments.size() - 1)], scene.random);
    });
    scene.members.start(member);
    scene.work(50);
    scene.check_all();
    CHECK(scene.state_of(member) == RecoveryState::normal);
  }
}

TEST_CASE("a segment is gone, and comes back") {
  for (std::uint64_t seed = 1; seed <= 2; ++seed) {
    CAPTURE(seed);
    Scene scene(seed);
    scene.kill(0);
    scene.corruption(0, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
      return remove_segment(disk, segments[seed - 1]);
    });
    scene.start_and_repair(0);
    CHECK(scene.reopened == 1);
    CHECK(scene.state_of(0) == RecoveryState::normal);
  }
}

TEST_CASE("two members with damage at different places mend each other, while the third is down") {
  for (std::uint64_t seed = 1; seed <= 2; ++seed) {
    CAPTURE(seed);
    Scene scene(seed);
    for (std::uint32_t i = 0; i < 3; ++i) scene.kill(i);
    for (std::uint32_t i = 0; i < 2; ++i)
      scene.corruption(i, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
        REQUIRE(segments.size() >= 2);
        return remove_segment(disk, segments[i]);
      });
    for (std::uint32_t i = 0; i < 2; ++i) scene.members.start(i);
    CHECK(scene.is_repairing(0));
    CHECK(scene.is_repairing(1));
    scene.work(50);
    scene.members.start(2);
    scene.check_all();
  }
}

TEST_CASE("a member that has lost the end of its journal is brought up by the leader") {
  for (std::uint64_t seed = 1; seed <= 2; ++seed) {
    CAPTURE(seed);
    Scene scene(seed);
    scene.kill(1);
    scene.corruption(1, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
      std::string last;
      for (std::size_t i = segments.size() - seed; i < segments.size(); ++i) last = remove_segment(disk, segments[i]);
      return last;
    });
    scene.start_and_repair(1);
    CHECK(scene.state_of(1) == RecoveryState::normal);
  }
}

TEST_CASE("a member that had stood for election unheard is mended by a leader of its own term or a later one") {
  Scene scene(1);
  scene.kill(1);
  scene.corruption(1, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
    auto state = HardStateFile::open(disk, "/node");
    REQUIRE(state);
    HardState next = state->value();
    next.term += 5;
    next.voted_for = cluster::stored_vote(2);
    REQUIRE(state->store(next));
    return remove_segment(disk, segments.back());
  });
  scene.start_and_repair(1);
  CHECK(scene.state_of(1) == RecoveryState::normal);
}

TEST_CASE("a leader that finds its journal damaged while it serves another hands over, and has it mended") {
  for (std::uint64_t seed = 1; seed <= 2; ++seed) {
    CAPTURE(seed);
    Scene scene(seed);
    const auto leader = scene.members.leader();
    REQUIRE(leader);
    const std::uint32_t away = (*leader + 1) % 3;
    scene.kill(away);
    MemoryDisk& disk = scene.members.at(*leader).disk();
    const std::string path = used_segments(disk).back();
    const std::size_t behind = round_up_to_block(used_bytes(disk.bytes(path)));
    scene.work(100);
    // A batch that the other one wants, and that nobody has in memory any more.
    disk.overwrite(path, behind + 4 * disk_block_bytes, std::vector<std::byte>(512, std::byte{0x33}));
    scene.members.start(away);
    REQUIRE_MESSAGE(scene.wait([&] { return scene.reopened == 2; }), scene.members.describe());
    CHECK(scene.members.leader() != leader);
    scene.work(50);
    scene.check_all();
    CHECK(scene.reopened == 2);
  }
}

struct FoundBlock {
  std::string path;
  std::uint64_t offset = 0;
};

/// The blocks of that type behind `offset` of `path`, and in later segments.
std::vector<FoundBlock> find_blocks(const MemoryDisk& disk, const std::string& path, std::uint64_t offset,
                                    BlockType type) {
  std::vector<FoundBlock> found;
  for (const std::string& segment : used_segments(disk)) {
    if (segment < path) continue;
    const std::span<const std::byte> bytes = disk.bytes(segment);
    BlockHeader header;
    for (std::uint64_t at = disk_block_bytes; at + sizeof header <= bytes.size(); at += header.total_bytes) {
      std::memcpy(&header, bytes.data() + at, sizeof header);
      if (header.magic != block_magic) break;
      if (header.type == type && (segment != path || at >= offset)) found.push_back({segment, at});
    }
  }
  return found;
}

TEST_CASE("batches are missing that lost an election meanwhile: what was committed takes their place") {
  // One alone, and one with others behind it; how many there are is up to the seed.
  bool was_alone = false;
  bool was_first = false;
  for (std::uint64_t seed = 1; seed <= 20 && !(was_alone && was_first); ++seed) {
    CAPTURE(seed);
    Scene scene(seed, 0, 10);
    const std::uint32_t first = scene.members.leader().value();
    const MemoryDisk& disk = scene.members.at(first).disk();
    const std::string path = used_segments(disk).back();
    const std::size_t behind = round_up_to_block(used_bytes(disk.bytes(path)));
    scene.cut_off(first);
    // What it stamps now gets to its own disk alone.
    scene.members.wait([&] { return scene.test_clients.act(), false; }, 100'000'000);
    scene.kill(first);
    const auto batches = find_blocks(scene.members.disk_of(first), path, behind, BlockType::batch);
    bool& seen = batches.size() > 1 ? was_first : was_alone;
    if (batches.empty() || std::exchange(seen, true)) continue;
    scene.members.fabric().heal();
    scene.work(50);
    scene.corruption(first, [&](MemoryDisk& corrupt, const std::vector<std::string>&) {
      corrupt.overwrite(path, batches.front().offset, std::vector<std::byte>(512, std::byte{0x33}));
      return std::string("a batch that nobody else has is damaged");
    });
    scene.start_and_repair(first);
  }
  CHECK(was_alone);
  CHECK(was_first);
}

TEST_CASE("all die, and two have damage where nobody knows what was committed: the batches are had nevertheless") {
  Scene scene(1);
  const std::uint32_t leader = scene.members.leader().value();
  // What it stamps now gets to all disks, and it does not hear of that.
  for (std::uint32_t other = 0; other < 3; ++other) scene.members.fabric().cut(other, leader);
  scene.members.wait([&] { return scene.test_clients.act(), false; }, 100'000'000);
  for (std::uint32_t i = 0; i < 3; ++i) scene.kill(i);
  scene.members.fabric().heal();
  for (std::uint32_t i = 0; i < 2; ++i)
    scene.corruption(i, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
      const FoundBlock place = find_blocks(disk, segments.back(), 0, BlockType::batch).end()[-1 - std::ptrdiff_t{i}];
      disk.overwrite(place.path, place.offset, std::vector<std::byte>(512, std::byte{0x33}));
      return fmt::format("its last batch but {} is damaged", i);
    });
  for (std::uint32_t i = 0; i < 3; ++i) scene.members.start(i);
  CHECK(scene.is_repairing(0));
  CHECK(scene.is_repairing(1));
  scene.check_all();
}

TEST_CASE("what is damaged had been taken back, or is the order that did it: the history is had anew from before it") {
  for (const BlockType lost : {BlockType::batch, BlockType::truncate}) {
    CAPTURE(lost);
    Scene scene(1);
    const std::uint32_t first = scene.members.leader().value();
    const std::string path = used_segments(scene.members.at(first).disk()).back();
    const std::size_t behind = round_up_to_block(used_bytes(scene.members.at(first).disk().bytes(path)));
    scene.cut_off(first);
    REQUIRE(scene.wait([&] { return scene.test_clients.act(), scene.members.leader().value_or(first) != first; }));
    scene.members.fabric().heal();
    scene.work(300);
    scene.kill(first);
    scene.corruption(first, [&](MemoryDisk& disk, const std::vector<std::string>&) {
      const FoundBlock place = find_blocks(disk, path, behind, lost).at(lost == BlockType::batch ? 1 : 0);
      disk.overwrite(place.path, place.offset, std::vector<std::byte>(512, std::byte{0x33}));
      return std::string("a block of what was taken back is damaged");
    });
    scene.start_and_repair(first);
  }
}

/// Says of the last root that the disk had its batch, as a clean stop does.
void call_durable(MemoryDisk& disk) {
  const std::string path = std::string("/node/") + hash_log_name;
  HashEntry root = read_hash_log(disk, "/node")->entries.back();
  root.flags |= hash_entry_durable;
  root.checksum = xxh3_128(object_bytes(root).subspan(sizeof(Digest)));
  disk.overwrite(path, disk.bytes(path).size() - sizeof root, object_bytes(root));
}

/// The TRUNCATE blocks of a journal.
std::vector<FoundBlock> orders_back(const MemoryDisk& disk) {
  std::vector<FoundBlock> orders;
  for (const std::string& path : used_segments(disk))
    for (const FoundBlock& found : find_blocks(disk, path, 0, BlockType::truncate)) orders.push_back(found);
  return orders;
}

TEST_CASE("the order that took batches back is damaged, and they went further than what has been committed since") {
  bool was_so = false;
  for (std::uint64_t seed = 1; seed <= 40 && !was_so; ++seed) {
    CAPTURE(seed);
    Scene scene(seed, 0, 60);
    const std::uint32_t first = scene.members.leader().value();
    const auto status = [&] { return scene.members.status(first).value(); };
    const std::uint64_t kept = status().last_index;
    scene.cut_off(first);
    scene.members.wait([&] { return scene.test_clients.act(), false; }, 100'000'000);
    const std::uint64_t lost = status().last_index;
    REQUIRE(scene.wait([&] { return scene.members.leader().value_or(first) != first; }));
    scene.members.fabric().heal();
    const auto last_root = [&] { return read_hash_log(scene.members.at(first).disk(), "/node")->entries.back().index; };
    REQUIRE(scene.wait([&] { return scene.test_clients.act(), last_root() > kept; }));
    // None where the disk had not got any of them yet.
    if (status().last_index >= lost || orders_back(scene.members.at(first).disk()).empty()) continue;
    was_so = true;
    scene.test_clients.member_dies(first);
    scene.members.kill(first, SimulatedMembers::Crash::process_dies);
    scene.corruption(first, [&](MemoryDisk& disk, const std::vector<std::string>&) {
      call_durable(disk);
      const FoundBlock place = orders_back(disk).back();
      disk.overwrite(place.path, place.offset, std::vector<std::byte>(512, std::byte{0x33}));
      return std::string("the order that took batches back is damaged");
    });
    scene.members.start(first);
    CHECK(scene.is_repairing(first));
    REQUIRE_MESSAGE(scene.wait([&] { return scene.reopened == 1; }), scene.members.describe());
    scene.work(50);
    scene.check_all();
  }
  CHECK(was_so);
}

TEST_CASE("a segment is gone, and the end of the one before it") {
  Scene scene(2);
  scene.kill(1);
  scene.corruption(1, [&](MemoryDisk& disk, const std::vector<std::string>& segments) {
    const std::string& before = segments[segments.size() - 2];
    const std::size_t end = round_up_to_block(used_bytes(disk.bytes(before)));
    disk.overwrite(before, end - disk_block_bytes, std::vector<std::byte>(disk_block_bytes, std::byte{0x33}));
    return remove_segment(disk, segments.back());
  });
  scene.start_and_repair(1);
}

TEST_CASE("of a young history that no snapshot holds yet, the very first batch is damaged, and all behind it") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1);
  TestClients test_clients(members, 3, 1);
  REQUIRE(members.wait([&] { return members.leader() && members.are_level(); }));
  test_clients.member_dies(1);
  members.kill(1);
  MemoryDisk disk = members.disk_of(1).copy();
  const std::string path = used_segments(disk).front();
  disk.overwrite(path, 2 * disk_block_bytes, std::vector<std::byte>(8 * disk_block_bytes, std::byte{0x33}));
  members.replace_disk(1, std::move(disk));
  members.start(1);
  REQUIRE_MESSAGE(members.wait([&] { return reopen_who_wants(members, test_clients) == 1; }), members.describe());
  check_in_peace(members, test_clients);
  REQUIRE_MESSAGE(members.complaint().empty(), members.describe());
}

TEST_CASE("where nobody has the missing batches any more, another member's snapshot takes the journal's place") {
  Scene scene(1, 1'200'000);
  scene.lose_what_others_prune(1);
  scene.start_and_repair(1);
  CHECK(scene.oldest_segment_of(1) > 1);
}

TEST_CASE("the member that gives a damaged one its snapshot dies, and the other has one too") {
  for (const std::uint32_t source_peer : {0U, 2U}) {
    CAPTURE(source_peer);
    Scene scene(1, 1'200'000);
    scene.lose_what_others_prune(1);
    scene.members.start(1);
    REQUIRE(scene.wait([&] {
      return std::ranges::count(scene.members.at(1).disk().list("/node").value(), install_snapshot_name) != 0;
    }));
    scene.kill(source_peer);
    scene.work(50);
    scene.members.start(source_peer);
    scene.check_all();
  }
}

TEST_CASE("the snapshot that takes a damaged journal's place may be the one that this member has, too") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1, {}, 1'200'000);
  TestClients test_clients(members, 3, 1);
  const auto state_of = [&](std::uint32_t member) {
    return look_at_hard_state(members.at(member).disk(), "/node").value();
  };
  const auto have_the_same = [&] {
    return state_of(1).oldest_segment_id > 1 && state_of(0).snapshot_index == state_of(1).snapshot_index &&
           state_of(1).snapshot_index == state_of(2).snapshot_index;
  };
  REQUIRE_MESSAGE(members.wait([&] { return test_clients.act(), have_the_same(); }, 200'000'000'000),
                  members.describe());
  test_clients.member_dies(1);
  members.kill(1);
  MemoryDisk disk = members.disk_of(1).copy();
  disk.overwrite(used_segments(disk).front(), disk_block_bytes, std::vector<std::byte>(512, std::byte{0x33}));
  members.replace_disk(1, std::move(disk));
  members.start(1);
  std::uint64_t reopened = 0;
  REQUIRE_MESSAGE(members.wait([&] {
    reopened += reopen_who_wants(members, test_clients);
    return reopened != 0 && members.are_level();
  }),
                  members.describe());
  CHECK(reopened == 1);
  check_in_peace(members, test_clients);
  REQUIRE_MESSAGE(members.complaint().empty(), members.describe());
}
