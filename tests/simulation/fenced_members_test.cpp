// SPDX-License-Identifier: Apache-2.0
// Tests members that stop applying the log because their state differs from the majority's (fenced) or because a
// handler keeps crashing (halted). They must still replicate and vote, and be able to return to service.
#include <doctest/doctest.h>

#include <map>

#include "bank.hpp"
#include "base/testing/results.hpp"
#include "cluster/recovery/member_state.hpp"
#include "cluster/recovery/start_steps.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/read/reader.hpp"
#include "runtime/crash/crash_record.hpp"
#include "server/recovery/unfence.hpp"
#include "server/upgrade/upgrade_agent.hpp"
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
    members.before_polls(
        [this](std::uint32_t member) { BiasedBranch::extra = members.release_of(member) == 2 ? 0 : bias[member]; });
  }
  ~BiasedCluster() {
    BiasedBranch::extra = 0;
    BiasedBranch::changes_replies = false;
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
  bool are_all_fenced() { return is_fenced(0) && is_fenced(1) && is_fenced(2); }
  UnfencePlan plan(std::uint64_t source = 0) {
    REQUIRE_MESSAGE(wait([&] { return unfencer_of(members).plan(source).has_value(); }), members.describe());
    return must(unfencer_of(members).plan(source));
  }
  void start(const UnfencePlan& step) { REQUIRE(unfencer_of(members).start(step)); }
  /// Gives the state of the serving leader to the first fenced member, and waits until it executes.
  void unfence_next() {
    REQUIRE_MESSAGE(serves(20), members.describe());
    const UnfencePlan step = plan();
    REQUIRE_MESSAGE(!step.needed_break.exists(), join(step.doubts, "; "));
    CHECK_FALSE(step.dispute);
    start(step);
    const auto member = static_cast<std::uint32_t>(step.fenced.at(0).address);
    REQUIRE_MESSAGE(wait([&] { return !is_fenced(member); }), members.describe());
  }
  /// Waits until a member has fetched the state of a new epoch, without an operator.
  void await_rejoining(std::uint32_t member) {
    REQUIRE_MESSAGE(wait([&] { return members.is_up(member) && !is_fenced(member); }), members.describe());
  }
  void restart(std::uint32_t member) {
    test_clients.kill(member, SimulatedMembers::Crash::process_crash);
    members.start(member);
  }
  void upgrade_to_fix() {
    static const Application fixed = application<BiasedBranch>().as_release(2, {});
    members.install_release(fixed);
    REQUIRE_MESSAGE(serves(20), members.describe());
    UpgradeRequest request{.attempt = 1, .release = 2};
    for (std::uint32_t i = 0; i < 3; ++i)
      if (!members.is_up(i)) request.without.insert(i + 1);
    const std::uint32_t leader = *members.leader();
    REQUIRE(members.at(leader).node().upgrades()->request(request));
    REQUIRE_MESSAGE(wait([&] { return members.release_of(leader) == 2; }), members.describe());
  }
  std::uint64_t last_hashed(std::uint32_t member) {
    return must(read_hash_log(members.at(member).disk(), "/node")).entries.back().index;
  }
  HistoryBreak recorded_break(std::uint32_t member) {
    return must(DataDirectory::open(members.at(member).disk(), "/node")).last_break();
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

TEST_CASE("a member whose state differs still counts toward the quorum and recovers after `recover unfence`") {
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

    // Only a member that has caught up can confirm the leader's state.
    members.start(dead);
    const consensus::Index committed = members.status(*members.leader())->commit_index;
    REQUIRE(cluster.wait([&] { return members.status(dead).value_or(consensus::Status()).applied_index > committed; }));
    REQUIRE(cluster.serves(100));

    cluster.bias[wrong] = 0;
    cluster.unfence_next();
    CHECK_FALSE(cluster.is_fenced(wrong));
    cluster.check_convergence_and_hashes();
  }
}

TEST_CASE("a member whose state still differs after `recover unfence` is taken out of service again") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(100));
  const std::uint32_t wrong = Roles(cluster).follower;
  cluster.bias[wrong] = 1;
  REQUIRE(cluster.wait([&] { return cluster.is_fenced(wrong); }));
  REQUIRE(cluster.serves(100));
  cluster.unfence_next();
  REQUIRE(cluster.wait([&] { return cluster.is_fenced(wrong); }));
  const std::uint32_t dead = Roles(cluster).leader;
  cluster.test_clients.kill(dead);
  REQUIRE_MESSAGE(cluster.serves(100), cluster.members.describe());
  cluster.members.start(dead);
  cluster.bias[wrong] = 0;
  const std::uint64_t batch = cluster.plan().fenced.at(0).fenced_batch;
  cluster.unfence_next();
  CHECK_FALSE(cluster.members.at(wrong).disk().bytes(fmt::format("/node/diverged-{}/diverged", batch)).empty());
  CHECK_FALSE(cluster.is_fenced(wrong));
  cluster.check_convergence_and_hashes();
}

TEST_CASE(
    "members that all have different states stay fenced, until the leader resumes and an upgrade brings the fix") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(100));
  const std::uint32_t leader = Roles(cluster).leader;
  for (std::uint32_t i = 0; i < 3; ++i) cluster.bias[i] = i + 1;
  REQUIRE(cluster.wait([&] { return cluster.are_all_fenced(); }));
  for (std::uint32_t i = 0; i < 3; ++i) cluster.restart(i);
  CHECK(cluster.are_all_fenced());
  const UnfencePlan plan = cluster.plan();
  CHECK(plan.source.reason.contains("no majority of members agreed on the state"));
  CHECK(plan.source.node == leader + 1);
  CHECK_FALSE(plan.needed_break.exists());
  cluster.start(plan);
  cluster.upgrade_to_fix();
  cluster.unfence_next();
  cluster.unfence_next();
  cluster.check_convergence_and_hashes();
}

TEST_CASE("a majority does not overrule the replies of a leader, unless an operator confirms the break") {
  for (const bool keeps_majority : {false, true}) {
    CAPTURE(keeps_majority);
    BiasedCluster cluster(2);
    REQUIRE(cluster.serves(100));
    const Roles roles(cluster);
    BiasedBranch::changes_replies = true;
    cluster.bias[roles.leader] = 1;
    REQUIRE_MESSAGE(cluster.wait([&] { return cluster.are_all_fenced(); }), cluster.members.describe());
    cluster.bias[roles.leader] = 0;
    const UnfencePlan plan = cluster.plan(keeps_majority ? roles.follower + 1 : 0);
    CHECK(plan.source.address == (keeps_majority ? roles.follower : roles.leader));
    CHECK(plan.needed_break.exists() == keeps_majority);
    REQUIRE(plan.dispute.has_value() != keeps_majority);
    if (plan.dispute) {
      BiasedBranch::extra = 0;
      const DisputeVerdict verdict = unfencer_of(cluster.members).judge(*plan.dispute, {});
      CHECK(plan.dispute->is_outvoted);
      CHECK(verdict.needs_choice);
      CHECK(verdict.supported == 1U);
    }
    cluster.start(plan);
    if (keeps_majority) {
      cluster.await_rejoining((roles.leader + 2) % 3);
      REQUIRE(cluster.serves(300));
      CHECK(cluster.plan().fenced.at(0).keeps_state);
    } else {
      cluster.unfence_next();
    }
    cluster.unfence_next();
    cluster.check_convergence_and_hashes();
    for (std::uint32_t i = 0; i < 3; ++i) CHECK(cluster.recorded_break(i) == plan.needed_break);
  }
}

TEST_CASE("the results that a break has given up need no other one, even if their member has missed the next break") {
  BiasedCluster cluster(2);
  cluster.members.before_starts([](NodeConfig& config) { config.journal_kept_bytes = 1U << 30U; });
  REQUIRE(cluster.serves(100));
  const Roles roles(cluster);
  const std::uint32_t others[] = {roles.follower, (roles.leader + 2) % 3};
  BiasedBranch::changes_replies = true;
  cluster.bias[roles.leader] = 1;
  REQUIRE(cluster.wait([&] { return cluster.are_all_fenced(); }));

  const UnfencePlan first = cluster.plan(roles.follower + 1);
  cluster.bias[roles.leader] = 0;
  cluster.test_clients.kill(roles.leader, SimulatedMembers::Crash::process_crash);
  cluster.start(first);
  for (const std::uint32_t member : others) cluster.await_rejoining(member);
  REQUIRE(cluster.serves(600));

  std::ranges::fill(cluster.bias, 1);
  for (const std::uint32_t member : others) cluster.restart(member);
  // The other member may have a later snapshot. A break that began there would not cover this one's divergence.
  const UnfencePlan second = cluster.plan(roles.follower + 1);
  REQUIRE(second.needed_break.equal_batch > first.needed_break.last_batch);
  cluster.start(second);
  for (const std::uint32_t member : others) cluster.await_rejoining(member);

  cluster.members.start(roles.leader);
  REQUIRE(cluster.serves(300));
  CHECK(cluster.plan().fenced.at(0).omitted_by == first.needed_break);
  cluster.unfence_next();
  cluster.check_convergence_and_hashes();
}

TEST_CASE("a member gives up its results only once a majority has committed the break") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(200));
  for (std::uint32_t i = 0; i < 3; ++i) cluster.bias[i] = 1;
  for (std::uint32_t i = 0; i < 3; ++i) cluster.restart(i);
  const UnfencePlan plan = cluster.plan();
  REQUIRE(plan.needed_break.exists());

  const auto source = static_cast<std::uint32_t>(plan.source.address);
  const std::uint64_t last_hashed = cluster.last_hashed(source);
  for (const std::uint32_t other : {(source + 1) % 3, (source + 2) % 3})
    cluster.test_clients.kill(other, SimulatedMembers::Crash::process_crash);
  cluster.start(plan);
  CHECK_FALSE(cluster.serves(0));
  CHECK(cluster.is_fenced(source));
  CHECK(cluster.last_hashed(source) == last_hashed);

  for (const std::uint32_t other : {(source + 1) % 3, (source + 2) % 3}) cluster.members.start(other);
  for (std::uint32_t i = 0; i < 3; ++i) cluster.await_rejoining(i);
  cluster.check_convergence_and_hashes();
  for (std::uint32_t i = 0; i < 3; ++i) CHECK(cluster.recorded_break(i) == plan.needed_break);
}

TEST_CASE("a break that was proposed before another member served never commits") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(200));
  for (std::uint32_t i = 0; i < 3; ++i) cluster.bias[i] = 1;
  for (std::uint32_t i = 0; i < 3; ++i) cluster.restart(i);
  cluster.start(cluster.plan(1));
  cluster.test_clients.kill(0, SimulatedMembers::Crash::process_crash);

  cluster.start(cluster.plan(2));
  REQUIRE(cluster.wait([&] { return !cluster.is_fenced(1); }));
  cluster.bias[2] = 2;
  REQUIRE(cluster.serves(600));
  REQUIRE(cluster.is_fenced(2));

  cluster.test_clients.kill(1, SimulatedMembers::Crash::process_crash);
  cluster.restart(2);
  cluster.members.start(0);
  const auto has_given_up = [&] {
    const auto fence = must(cluster::read_member_state(cluster.members.at(0).disk(), "/node")).fence;
    return !fence || fence->next == cluster::Fence::Next::wait;
  };
  REQUIRE_MESSAGE(cluster.wait(has_given_up), cluster.members.describe());
  CHECK(cluster.is_fenced(0));
}

TEST_CASE("a leader whose replies were right needs no break, even if the others have lost that hash since") {
  BiasedCluster cluster(1, 30'000);
  REQUIRE(cluster.serves(100));
  const std::uint32_t wrong = Roles(cluster).leader;
  cluster.bias[wrong] = 1;
  REQUIRE(cluster.wait([&] { return cluster.is_fenced(wrong); }));
  cluster.bias[wrong] = 0;
  REQUIRE(cluster.serves(2000));

  for (const std::uint32_t member : {(wrong + 1) % 3, (wrong + 2) % 3}) {
    cluster.test_clients.kill(member, SimulatedMembers::Crash::process_crash);
    MemoryDisk disk = cluster.members.disk_of(member).copy();
    REQUIRE(disk.remove("/node/hashlog"));
    cluster.members.replace_disk(member, std::move(disk));
    cluster.members.start(member);
    REQUIRE(cluster.serves(100));
  }

  cluster.restart(wrong);
  cluster.unfence_next();
  CHECK_FALSE(cluster.recorded_break(wrong).exists());
}

TEST_CASE("`recover unfence` does not replay a standalone node from a snapshot that its start cannot use") {
  SimulatedMembers members(application<BiasedBranch>(), 0, 1, {}, 30'000);
  members.oracle().disable_state_checks();
  members.found(0, 1);
  TestClients test_clients(members, 3, 1);
  MemoryDisk& live = members.at(0).disk();
  const auto listed_batch = [&] { return must(load_hard_state(live, "/node")).snapshot_index; };
  const auto run_until = [&](const auto& holds) { REQUIRE(members.wait([&] { return test_clients.act(), holds(); })); };

  // The node is killed after its first snapshot, before it has listed that snapshot or stored its hashes.
  run_until([&] { return !must(read_hash_log(live, "/node")).entries.empty(); });
  REQUIRE(listed_batch() == 0);
  MemoryDisk earlier = live.copy();
  run_until([&] { return listed_batch() != 0; });
  test_clients.kill(0, SimulatedMembers::Crash::process_crash);
  MemoryDisk disk = members.disk_of(0).copy();
  for (const char* const path : {"/node/hardstate", "/node/hashlog"}) {
    const auto bytes = earlier.bytes(path);
    disk.put(path, {bytes.begin(), bytes.end()});
  }

  BiasedBranch::extra = 1;
  members.replace_disk(0, disk.copy());
  CHECK(members.start_standalone().rejection().contains("recover unfence"));
  members.kill(0);

  const auto unfenced = cluster::unfence(disk, "/node", {&application<BiasedBranch>(), true, false});
  CHECK_MESSAGE(unfenced, unfenced.error().message);
  members.replace_disk(0, std::move(disk));
  CHECK(members.start_standalone().rejection() == "");
  BiasedBranch::extra = 0;
}

TEST_CASE("a member with the shortest log can be the source") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(100));
  const std::uint32_t first = Roles(cluster).follower;
  cluster.bias[first] = 1;
  REQUIRE(cluster.wait([&] { return cluster.is_fenced(first); }));
  cluster.test_clients.kill(first);
  REQUIRE(cluster.serves(10));
  cluster.bias[(first + 1) % 3] = 2;
  REQUIRE(cluster.wait([&] { return cluster.is_fenced((first + 1) % 3) && cluster.is_fenced((first + 2) % 3); }));
  cluster.members.start(first);
  std::ranges::fill(cluster.bias, 0);
  // The first attempt finds that the member cannot reproduce its state.
  for (int attempt = 0; attempt != 2; ++attempt) cluster.start(cluster.plan(first + 1));
  REQUIRE_MESSAGE(cluster.serves(100), cluster.members.describe());
  CHECK(cluster.members.leader() == first);
  CHECK(cluster.recorded_break(first).exists());
}

TEST_CASE("a member that is not fenced, but far behind, does not block the way back") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(100));
  const std::uint32_t late = Roles(cluster).follower;
  cluster.test_clients.kill(late);
  REQUIRE(cluster.serves(2000));
  for (const std::uint32_t member : {(late + 1) % 3, (late + 2) % 3}) {
    cluster.bias[member] = 1;
    cluster.restart(member);
  }
  cluster.members.start(late);
  REQUIRE_MESSAGE(cluster.serves(100), cluster.members.describe());
  CHECK(cluster.members.leader() == late);
}

TEST_CASE("the only healthy member catches up from the journal or the snapshot of a fenced one") {
  for (const std::uint64_t snapshot_every_bytes : {0U, 30'000U}) {
    CAPTURE(snapshot_every_bytes);
    BiasedCluster cluster(1, snapshot_every_bytes);
    REQUIRE(cluster.serves(100));
    const Roles roles(cluster);
    const std::uint32_t healthy = (roles.leader + 2) % 3;
    cluster.test_clients.kill(healthy);
    REQUIRE(cluster.serves(2000));
    BiasedBranch::changes_replies = true;
    cluster.bias[roles.follower] = 1;
    REQUIRE(cluster.wait([&] { return cluster.is_fenced(roles.follower); }));
    REQUIRE(cluster.serves(2000));

    cluster.test_clients.kill(Roles(cluster).leader);
    cluster.members.start(healthy);
    REQUIRE_MESSAGE(cluster.serves(100), cluster.members.describe());
    CHECK(cluster.members.leader() == healthy);
    CHECK_FALSE(cluster.plan().needed_break.exists());
  }
}

TEST_CASE("a faulty leader that still serves does not overwrite the member that a replay supports") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(100));
  const Roles roles(cluster);
  const std::uint32_t absent = (roles.leader + 2) % 3;
  cluster.test_clients.kill(absent);
  BiasedBranch::changes_replies = true;
  cluster.bias[roles.leader] = 1;
  REQUIRE(cluster.wait([&] { return cluster.is_fenced(roles.follower); }));
  cluster.bias[roles.leader] = 0;
  REQUIRE(cluster.serves(100));

  const UnfencePlan plan = cluster.plan();
  REQUIRE(plan.dispute);
  CHECK(unfencer_of(cluster.members).judge(*plan.dispute, {}).supported == 1U);
  REQUIRE(unfencer_of(cluster.members).fence_all(plan, plan.dispute->batch));
  REQUIRE(cluster.wait([&] { return cluster.is_fenced(roles.leader); }));
  const UnfencePlan chosen = cluster.plan(roles.follower + 1);
  CHECK(chosen.needed_break.covers(plan.dispute->batch));
  cluster.start(chosen);
  cluster.unfence_next();
  cluster.members.start(absent);
  cluster.check_convergence_and_hashes();
}

TEST_CASE("a break starts before the replies of a killed leader that no peer has compared") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(100));
  const std::uint32_t leader = Roles(cluster).leader;
  const std::uint64_t equal_batch = cluster.last_hashed(leader);
  BiasedBranch::changes_replies = true;
  cluster.bias[leader] = 1;
  REQUIRE(cluster.wait([&] { return cluster.last_hashed(leader) != equal_batch; }));
  cluster.test_clients.kill(leader, SimulatedMembers::Crash::process_crash);
  for (const std::uint32_t member : {(leader + 1) % 3, (leader + 2) % 3}) cluster.restart(member);
  REQUIRE(cluster.serves(100));
  cluster.members.start(leader);
  REQUIRE(cluster.wait([&] { return cluster.is_fenced(leader); }));
  const UnfencePlan plan = cluster.plan();
  CHECK(plan.needed_break.covers(equal_batch + 1));
  cluster.start(plan);
  REQUIRE(cluster.wait([&] { return cluster.plan().source.last_break == plan.needed_break; }));
  cluster.bias[leader] = 0;
  cluster.unfence_next();
}

TEST_CASE("a member that comes back before the fix does not fence the only member that serves") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(200));
  const std::uint32_t leader = Roles(cluster).leader;
  for (const std::uint32_t member : {(leader + 1) % 3, (leader + 2) % 3}) {
    cluster.bias[member] = 1;
    cluster.restart(member);
  }
  cluster.unfence_next();
  REQUIRE_MESSAGE(cluster.serves(1000), cluster.members.describe());
  CHECK(cluster.plan().fenced.size() == 2);
}

TEST_CASE("the replies of a leader that was killed before their hash need a break") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(100));
  const std::uint32_t leader = Roles(cluster).leader;
  do {
    REQUIRE(cluster.serves(1));
    REQUIRE(cluster.members.wait([&] { return cluster.members.all_caught_up(); }));
  } while (cluster.members.status(leader)->last_index < cluster.last_hashed(leader) + 2);
  for (std::uint32_t i = 0; i < 3; ++i) cluster.bias[i] = i + 1;
  cluster.restart(leader);
  REQUIRE(cluster.wait([&] { return cluster.are_all_fenced(); }));
  CHECK(cluster.plan().has_unknown_replies);
  CHECK(cluster.plan().needed_break.exists());
}

TEST_CASE("a member that has missed the upgrade to a fix, and cannot replay the old release, comes back") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(100));
  const std::uint32_t late = Roles(cluster).follower;
  cluster.test_clients.kill(late, SimulatedMembers::Crash::process_crash);  // A power cut could take its hashes.
  cluster.bias[late] = 1;
  cluster.upgrade_to_fix();
  REQUIRE(cluster.serves(100));
  cluster.members.start(late);
  REQUIRE_MESSAGE(cluster.wait([&] { return cluster.is_fenced(late) && cluster.members.release_of(late) == 2; }),
                  cluster.members.describe());
  cluster.unfence_next();
  cluster.check_convergence_and_hashes();
}

TEST_CASE("a cluster comes back if its only executing member crashes before the first snapshot of the fix") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(100));
  const std::uint32_t leader = Roles(cluster).leader;
  for (std::uint32_t i = 0; i < 3; ++i) cluster.bias[i] = i + 1;
  REQUIRE(cluster.wait([&] { return cluster.are_all_fenced(); }));
  cluster.start(cluster.plan());
  cluster.upgrade_to_fix();
  cluster.bias[leader] = 7;
  cluster.restart(leader);
  REQUIRE(cluster.is_fenced(leader));
  const UnfencePlan plan = cluster.plan(leader + 1);
  CHECK(plan.needed_break.exists());
  cluster.start(plan);
  cluster.unfence_next();  // The other members diverged before the range of the break.
  cluster.unfence_next();
  cluster.check_convergence_and_hashes();
}

TEST_CASE("a member whose replay differs blames its own hash log, and tries again at each start") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(200));
  const std::uint32_t wrong = Roles(cluster).follower;
  cluster.bias[wrong] = 1;
  cluster.restart(wrong);
  CHECK(cluster.plan().fenced.at(0).reason.contains("its own hash log"));
  cluster.bias[wrong] = 0;
  cluster.restart(wrong);
  CHECK_FALSE(cluster.is_fenced(wrong));
  cluster.check_convergence_and_hashes();
}

TEST_CASE("the cluster stops if two members disagree on the state while the third has stopped applying the log") {
  BiasedCluster cluster(1);
  REQUIRE(cluster.serves(300));
  const Roles roles(cluster);
  cluster.test_clients.on_member_crash(roles.follower);
  halt(cluster.members, roles.follower);
  REQUIRE_MESSAGE(cluster.serves(100), cluster.members.describe());
  cluster.bias[Roles(cluster).leader] = 1;
  const std::uint32_t first = (roles.follower + 1) % 3;
  const std::uint32_t second = (roles.follower + 2) % 3;

  // A simulated reopening takes no time, and drops the frames in flight, such as the hashes that differ.
  REQUIRE(cluster.test_clients.run_until(
      [&] { return cluster.members.wants_reopening(first) && cluster.members.wants_reopening(second); }));
  REQUIRE(cluster.wait([&] { return cluster.is_fenced(first) && cluster.is_fenced(second); }));
  CHECK(cluster.plan().source.reason.contains("no majority of members agreed on the state"));
}

TEST_CASE("`recover unfence` is crash-safe and can be retried") {
  BiasedCluster cluster(3, 30'000);
  REQUIRE(cluster.serves(100));
  const std::uint32_t wrong = Roles(cluster).follower;
  cluster.bias[wrong] = 1;
  REQUIRE(cluster.wait([&] { return cluster.is_fenced(wrong); }));
  cluster.start(cluster.plan());
  REQUIRE(cluster.wait([&] { return cluster.plan().fenced.at(0).is_fetching; }));
  REQUIRE(cluster.members.wait([&] { return cluster.members.wants_reopening(wrong); }));
  cluster.test_clients.kill(wrong, SimulatedMembers::Crash::process_crash);
  const MemoryDisk& fenced = cluster.members.disk_of(wrong);
  MemoryDisk whole = fenced.copy();
  whole.watch_lock("/node");
  REQUIRE(cluster::complete_unfence(whole, "/node"));
  CHECK(whole.lock_was_held());
  CHECK_FALSE(must(cluster::read_member_state(whole, "/node")).fence);
  const auto right = must(read_hash_log(whole, "/node"));
  std::uint64_t again = 0;
  for (std::uint64_t at = 1; at <= whole.operations(); ++at) {
    CAPTURE(at);
    MemoryDisk disk = fenced.copy();
    disk.fail_at(at, MemoryDisk::Fault::power_cut, EIO);
    (void)cluster::complete_unfence(disk, "/node");
    MemoryDisk after = disk.after_power_cut(at);
    const auto fence = must(cluster::read_member_state(after, "/node")).fence;
    if (fence) {
      ++again;
      REQUIRE(cluster::complete_unfence(after, "/node"));
    }
    const auto recorded = must(read_hash_log(after, "/node"));
    CHECK(must(load_hard_state(after, "/node")).snapshot_index == must(load_hard_state(whole, "/node")).snapshot_index);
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
