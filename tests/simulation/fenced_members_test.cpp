// SPDX-License-Identifier: Apache-2.0
// Tests members that stop applying the log because their state differs from the majority's (fenced) or because a
// handler keeps crashing (halted). They must still replicate and vote, and be able to return to service.
#include <doctest/doctest.h>

#include <map>

#include "bank.hpp"
#include "base/testing/results.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/read/reader.hpp"
#include "runtime/cluster/divergence/marker_files.hpp"
#include "runtime/crash/crash_record.hpp"
#include "server/startup/unfence.hpp"
#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulation/nondeterministic_branch.hpp"

namespace lockstep::fenced_members_test {

using namespace lockstep::testing;

/// Restarts a member as if one message had crashed it repeatedly, so that it stops executing before that message.
void halt(SimulatedMembers& members, std::uint32_t member) {
  members.kill(member, SimulatedMembers::Crash::process_crash);
  MemoryDisk disk = members.disk_of(member).copy();
  const BatchPool pool({.buffers = 2, .max_batch_bytes = 4096});
  ReleaseGate gate(pool);
  for (int crash = 0; crash < 2; ++crash) {
    const auto file = must(CrashFile::open(disk, "/node", {.conditions = CrashFile::read(disk, "/node")->conditions}));
    file->watch(gate);
    file->store_crash({.invocation = {.id = {50, 0, 1}}});
  }
  members.replace_disk(member, std::move(disk));
  members.start(member);
}

/// A three-member cluster in which setting `bias[i]` makes member i compute a different state from the others.
struct BiasedCluster {
  explicit BiasedCluster(std::uint64_t seed, std::uint64_t snapshot_every_bytes = 0)
      : members(application<BiasedBranch>(), 3, seed, {}, snapshot_every_bytes), test_clients(members, 3, seed) {
    members.oracle().disable_state_checks();
    members.before_polls([this](std::uint32_t member) { BiasedBranch::extra = bias[member]; });
  }

  template <class Condition>
  bool wait(Condition holds) {
    return members.wait([&] { return reopen_pending(members, test_clients), test_clients.act(), holds(); },
                        60'000'000'000);
  }
  /// Runs the clients. Returns true if they get more than `requests` new replies before the timeout.
  bool serves(std::uint64_t requests) {
    const std::uint64_t before = test_clients.replied();
    return wait([&] { return test_clients.replied() > before + requests; });
  }
  bool is_fenced(std::uint32_t member) { return members.is_up(member) && members.at(member).node().is_fenced(); }
  /// Returns a member to service after a state mismatch: stops it, runs cluster::unfence() on its disk and restarts it.
  cluster::Unfenced unfence_member(std::uint32_t member) {
    test_clients.kill(member, SimulatedMembers::Crash::process_crash);
    MemoryDisk disk = members.disk_of(member).copy();
    const auto unfenced = must(cluster::unfence(disk, "/node"));
    members.replace_disk(member, std::move(disk));
    members.start(member);
    return unfenced;
  }
  /// Checks that all members catch up and have recorded the same state hashes.
  void check_convergence_and_hashes() {
    REQUIRE_MESSAGE(serves(300), members.describe());
    // A lagging member may need to install a snapshot and restart.
    REQUIRE_MESSAGE(members.wait([&] {
      reopen_pending(members, test_clients);
      test_clients.finish();
      return test_clients.all_replied() && members.all_caught_up();
    }),
                    members.describe());
    require_convergence(members, test_clients);
    std::map<std::uint64_t, Digest> roots;
    std::uint64_t compared = 0;
    for (std::uint32_t i = 0; i < members.size(); ++i) {
      const auto recorded = must(read_hash_log(members.at(i).disk(), "/node"));
      for (const HashEntry& entry : recorded.entries) {
        const auto [known, is_new] = roots.emplace(entry.index, entry.state_root);
        CHECK(known->second == entry.state_root);
        compared += is_new ? 0 : 1;
      }
    }
    CHECK(compared > 4);
  }

  std::int64_t bias[3] = {};
  SimulatedMembers members;
  TestClients test_clients;
};

/// Waits for an election, then identifies the leader and one follower.
struct Roles {
  explicit Roles(BiasedCluster& cluster) {
    REQUIRE(cluster.wait([&] { return cluster.members.leader().has_value(); }));
    leader = *cluster.members.leader();
    follower = (leader + 1) % 3;
  }
  std::uint32_t leader = 0;
  std::uint32_t follower = 0;
};

TEST_CASE("a member whose state differs still counts toward the quorum and recovers after `cluster unfence`") {
  for (std::uint64_t seed = 1; seed <= 4; ++seed) {
    CAPTURE(seed);
    BiasedCluster cluster(seed, seed > 2 ? 30'000 : 0);
    SimulatedMembers& members = cluster.members;
    REQUIRE(cluster.serves(100));
    const Roles first(cluster);
    const std::uint32_t wrong = seed % 2 == 0 ? first.leader : first.follower;
    cluster.bias[wrong] = 1;
    REQUIRE_MESSAGE(cluster.wait([&] { return cluster.is_fenced(wrong); }), members.describe());

    const std::uint32_t dead = Roles(cluster).leader;
    REQUIRE(dead != wrong);
    cluster.test_clients.kill(dead);
    REQUIRE_MESSAGE(cluster.serves(300), members.describe());
    // Restart the diverged member. It stopped applying the log, so it has more unapplied batches than fit in memory.
    cluster.test_clients.kill(wrong);
    members.start(wrong);
    REQUIRE(cluster.is_fenced(wrong));
    REQUIRE_MESSAGE(cluster.serves(100), members.describe());
    CHECK(members.leader() == 3 - dead - wrong);

    members.start(dead);
    cluster.bias[wrong] = 0;
    const cluster::Unfenced unfenced = cluster.unfence_member(wrong);
    CHECK(unfenced.is_compared);
    CHECK_FALSE(cluster.is_fenced(wrong));
    cluster.check_convergence_and_hashes();
  }
}

TEST_CASE("a member whose state still differs after `cluster unfence` is taken out of service again at startup") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(100));
  const std::uint32_t wrong = Roles(cluster).follower;
  cluster.bias[wrong] = 1;
  REQUIRE(cluster.wait([&] { return cluster.is_fenced(wrong); }));
  REQUIRE(cluster.serves(100));
  cluster.unfence_member(wrong);
  REQUIRE(cluster.is_fenced(wrong));
  const std::uint32_t dead = Roles(cluster).leader;
  cluster.test_clients.kill(dead);
  REQUIRE_MESSAGE(cluster.serves(100), cluster.members.describe());
  cluster.members.start(dead);
  cluster.bias[wrong] = 0;
  CHECK(cluster.unfence_member(wrong).evidence.ends_with(".2"));
  CHECK_FALSE(cluster.is_fenced(wrong));
  cluster.check_convergence_and_hashes();
}

TEST_CASE("members that all have different states stop and cannot restart until `cluster unfence` is run") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(100));
  for (std::uint32_t i = 0; i < 3; ++i) cluster.bias[i] = i;
  CHECK_FALSE(cluster.serves(1000));
  CHECK(cluster.members.violation().find("no majority of members agreed on the state") != std::string::npos);
  for (std::uint32_t i = 0; i < 3; ++i) {
    if (!cluster.members.has_failed(i)) continue;
    cluster.test_clients.kill(i);
    CHECK_FALSE(cluster.members.start(i));
    CHECK(cluster.members.at(i).rejection().find("lockstep cluster unfence --data /node") != std::string::npos);
    CHECK(cluster.unfence_member(i).diverged_at != 0);
    CHECK(cluster.members.is_up(i));
  }
}

TEST_CASE("the cluster stops if two members disagree on the state while the third has stopped applying the log") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(300));
  const Roles roles(cluster);
  cluster.test_clients.on_member_crash(roles.follower);
  halt(cluster.members, roles.follower);
  REQUIRE_MESSAGE(cluster.serves(100), cluster.members.describe());
  cluster.bias[Roles(cluster).leader] = 1;
  CHECK_FALSE(cluster.serves(1000));
  CHECK(cluster.members.violation().find("no majority of members agreed on the state") != std::string::npos);
}

TEST_CASE("`cluster unfence` is crash-safe and can be retried") {
  BiasedCluster cluster(3, 30'000);
  REQUIRE(cluster.serves(100));
  const std::uint32_t wrong = Roles(cluster).follower;
  cluster.bias[wrong] = 1;
  REQUIRE(cluster.wait([&] { return cluster.is_fenced(wrong); }));
  cluster.test_clients.kill(wrong, SimulatedMembers::Crash::process_crash);
  const MemoryDisk& fenced = cluster.members.disk_of(wrong);
  MemoryDisk whole = fenced.copy();
  whole.watch_lock("/node");
  REQUIRE(cluster::unfence(whole, "/node"));
  CHECK(whole.lock_was_held());
  CHECK_FALSE(cluster::read_fence(whole, "/node").value());
  const auto right = must(read_hash_log(whole, "/node"));
  std::uint64_t again = 0;
  for (std::uint64_t at = 1; at <= whole.operations(); ++at) {
    CAPTURE(at);
    MemoryDisk disk = fenced.copy();
    disk.fail_at(at, MemoryDisk::Fault::power_cut, EIO);
    (void)cluster::unfence(disk, "/node");
    MemoryDisk after = disk.after_power_cut(at);
    const auto fence = must(cluster::read_fence(after, "/node"));
    if (fence) {
      ++again;
      REQUIRE(cluster::unfence(after, "/node"));
    }
    const auto recorded = must(read_hash_log(after, "/node"));
    CHECK(recorded.entries.size() == right.entries.size());
    CHECK(recorded.entries.back().state_root == right.entries.back().state_root);
  }
  CHECK(again > 5);
  CHECK(cluster::unfence(whole, "/node").error().code == ErrorCode::usage);
}

TEST_CASE("a member that stops applying the log after repeated handler crashes still votes and serves stale reads") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1);
  TestClients test_clients(members, 3, 1);
  REQUIRE(test_clients.await_replies(300));
  const std::uint32_t dead = *members.leader();
  const std::uint32_t halted = (dead + 1) % 3;
  halt(members, halted);
  test_clients.kill(dead);
  REQUIRE_MESSAGE(test_clients.await_replies(300), members.describe());
  CHECK(members.leader() == 3 - dead - halted);
  for (const SimulatedClient* client : test_clients.depositors()) {
    const auto balance = must(balance_at(members, halted, client->account()));
    CHECK(balance < static_cast<std::int64_t>(client->replied()) / 2);
  }
  members.kill(halted, SimulatedMembers::Crash::power_cut);
  MemoryDisk disk = members.disk_of(halted).copy();
  REQUIRE(cluster::unfence(disk, "/node"));
  members.replace_disk(halted, std::move(disk));
  for (const std::uint32_t each : {halted, dead}) members.start(each);
  require_convergence(members, test_clients);
}

}  // namespace lockstep::fenced_members_test
