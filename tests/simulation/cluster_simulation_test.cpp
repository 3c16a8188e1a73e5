// SPDX-License-Identifier: Apache-2.0
// Tests that a cluster of complete nodes keeps acknowledged writes under faults.
#include <doctest/doctest.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <chrono>
#include <cstdio>
#include <cstdlib>

#include "base/testing/results.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/read/reader.hpp"
#include "runtime/testing/perimeter_fixture.hpp"
#include "server/admin/admin_server.hpp"
#include "tests/simulation/cluster_campaign.hpp"
#include "tests/simulation/rare_events.hpp"

namespace lockstep::cluster_simulation_test {

using namespace lockstep::testing;

constexpr std::uint64_t snapshots_often = 100'000;  ///< Journal bytes between snapshots.

/// Prints progress once a minute and tracks the time limit.
class SeedProgress {
 public:
  explicit SeedProgress(std::uint64_t max_seconds) : max_seconds_(max_seconds) {}
  [[nodiscard]] bool is_over() const { return max_seconds_ != 0 && passed_s() >= static_cast<double>(max_seconds_); }
  void report(std::uint64_t seeds) {
    if (passed_s() < reported_s_ + 60) return;
    reported_s_ = passed_s();
    std::printf("%llu seeds in %.0f s, %.1f per second\n", static_cast<unsigned long long>(seeds), reported_s_,
                static_cast<double>(seeds) / reported_s_);
    std::fflush(stdout);
  }

 private:
  [[nodiscard]] double passed_s() const {
    return std::chrono::duration<double>(std::chrono::steady_clock::now() - began_).count();
  }

  std::uint64_t max_seconds_;
  std::chrono::steady_clock::time_point began_ = std::chrono::steady_clock::now();
  double reported_s_ = 0;
};

TEST_CASE("three nodes elect a leader and reach identical states") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1);
  REQUIRE_MESSAGE(members.wait([&] { return members.leader().has_value(); }, 5'000'000'000), members.describe());
  TestClients test_clients(members, 3, 1);
  test_clients.await_replies(300);
  CHECK(test_clients.replied() > 300);
  require_convergence(members, test_clients);
  CHECK(members.oracle().roots_compared() > 6);
}

TEST_CASE("leader failover loses no acknowledged writes") {
  for (std::uint64_t seed = 1; seed <= 5; ++seed) {
    CAPTURE(seed);
    SimulatedMembers members(application<bank::Branch>(), 3, seed);
    TestClients test_clients(members, 3, seed);
    for (std::uint64_t crashes = 1; crashes <= 2; ++crashes) {
      test_clients.run_until([&] { return test_clients.replied() > 150 * crashes; });
      const auto first = members.leader();
      REQUIRE_MESSAGE(first, members.describe());
      test_clients.kill(*first);
      REQUIRE_MESSAGE(members.wait([&] { return members.leader().has_value(); }, 5'000'000'000), members.describe());
      CHECK(members.leader() != first);
      test_clients.run_until([&] { return test_clients.replied() > 150 * crashes + 75; });
      members.start(*first);
    }
    require_convergence(members, test_clients);
  }
}

TEST_CASE("two members resume service after a power cut even if one lags far behind") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1);
  TestClients test_clients(members, 3, 1);
  REQUIRE(test_clients.await_replies(50));
  test_clients.kill(2);
  // The stopped member misses far more batches than its peers keep in memory.
  REQUIRE(test_clients.await_replies(500));
  test_clients.kill(0);
  test_clients.kill(1);
  members.start(0);
  members.start(2);
  REQUIRE_MESSAGE(test_clients.await_replies(50), members.describe());
  members.start(1);
  require_convergence(members, test_clients);
}

TEST_CASE("batches truncated while being written are never executed") {
  for (std::uint64_t seed = 1; seed <= 5; ++seed) {
    CAPTURE(seed);
    SimulatedMembers members(application<bank::Branch>(), 3, seed);
    TestClients test_clients(members, 3, seed);
    test_clients.await_replies(20);
    const auto first = members.leader();
    REQUIRE_MESSAGE(first, members.describe());
    members.stall_disk(*first, true);
    members.isolate(*first);
    // The old leader's new batches reach neither its peers nor its disk.
    test_clients.run_until([&] { return members.leader() != first; });
    REQUIRE_MESSAGE(members.wait([&] { return members.leader() && members.leader() != first; }), members.describe());
    test_clients.await_replies(50);
    members.fabric().heal();
    // The old leader receives the replacement entries while its disk is still stalled.
    members.wait([] { return false; }, 2'000'000'000);
    members.stall_disk(*first, false);
    require_convergence(members, test_clients);
  }
}

TEST_CASE("a state hash is marked durable only after its batch is on the local disk") {
  std::uint64_t ahead = 0;
  for (std::uint64_t seed = 1; seed <= 10; ++seed) {
    CAPTURE(seed);
    SimulatedMembers members(application<bank::Branch>(), 3, seed);
    TestClients test_clients(members, 20, seed);
    test_clients.await_replies(300);
    const auto first = members.leader();
    REQUIRE_MESSAGE(first, members.describe());
    members.stall_disk(*first, true);
    // The leader's disk is stalled, but the two followers form a quorum, so entries still commit for a while.
    test_clients.run_for(200'000'000);
    const auto status = must(members.at(*first).node().consensus_status());
    CHECK(status.applied_index > status.durable_index);
    const auto recorded = must(read_hash_log(members.at(*first).disk(), "/node"));
    for (const HashEntry& entry : recorded.entries) {
      CAPTURE(entry.index);
      const std::uint32_t flags = entry.flags & ~hash_entry_served;
      CHECK(flags == (entry.index <= status.durable_index ? hash_entry_durable : 0));
      ahead += flags == 0 ? 1 : 0;
    }
    // The crash loses only batches that were never durable on this node, so it restarts without repair and catches up.
    test_clients.kill(*first);
    members.start(*first);
    require_convergence(members, test_clients);
  }
  CHECK(ahead >= 10);
}

TEST_CASE("a member recovers from its peers if its stored state hashes show that its journal lost durable batches") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1);
  TestClients test_clients(members, 3, 1);
  test_clients.await_replies(100);
  MemoryDisk older = members.at(2).disk().copy();
  test_clients.run_until([&] { return test_clients.replied() > 500; });
  require_convergence(members, test_clients);
  const consensus::Index last = members.status(2)->last_index;
  test_clients.on_member_crash(2);
  older.overwrite("/node/hashlog", 0, members.at(2).disk().bytes("/node/hashlog"));
  members.kill(2);
  members.replace_disk(2, std::move(older));
  members.start(2);
  CHECK_FALSE(members.status(2));
  REQUIRE_MESSAGE(members.wait([&] { return reopen_pending(members, test_clients) == 1; }), members.describe());
  const auto state = load_hard_state(members.at(2).disk(), "/node");
  CHECK(state->recovery_state == RecoveryState::recovering);
  CHECK(state->recovery_target_index >= last);
  require_convergence(members, test_clients);
}

TEST_CASE("a leader with a skewed clock gives up leadership") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1);
  TestClients test_clients(members, 3, 1);
  test_clients.await_replies(50);
  const auto first = members.leader();
  REQUIRE_MESSAGE(first, members.describe());
  members.set_clock(*first, 3'600'000'000'000, 0);
  const auto another_leads = [&] { return members.leader() && members.leader() != first; };
  REQUIRE_MESSAGE(test_clients.run_until(another_leads), members.describe());
  test_clients.await_replies(50);
  members.reset_clock(*first);
  require_convergence(members, test_clients);
}

TEST_CASE("members restart at new addresses, or at each other's, while clients write") {
  for (std::uint32_t seed = 1; seed <= 3; ++seed) {
    SimulatedMembers members(application<bank::Branch>(), 3, seed);
    TestClients test_clients(members, 3, seed);
    const auto move = [&](std::initializer_list<std::pair<std::uint32_t, const char*>> moves) {
      REQUIRE(test_clients.await_replies(50));
      for (const auto& [member, address] : moves) {
        test_clients.kill(member);
        members.move(member, address);
      }
      for (const auto& [member, address] : moves) members.start(member);
      REQUIRE_MESSAGE(members.wait([&] { return members.all_caught_up(); }), members.describe());
    };
    move({{seed - 1, "10.0.1.9:7100"}});
    move({{0, "10.0.2.1:7100"}, {1, "10.0.2.2:7100"}, {2, "[fd00::3]:7100"}});
    move({{0, "10.0.2.2:7100"}, {1, "10.0.2.1:7100"}});
    require_convergence(members, test_clients);
  }
}

TEST_CASE("timestamps follow the majority's clocks through jumps, elections and restarts") {
  constexpr std::int64_t second_ns = 1'000'000'000;
  constexpr std::int64_t year_ns = 31'536'000 * second_ns;
  SimulatedMembers members(application<bank::Branch>(), 3, 1);
  TestClients test_clients(members, 3, 1);
  // Waits for `seconds`, then sends requests. Returns how far their timestamps are from the true time, in seconds.
  const auto error_s_after = [&](int seconds) {
    members.wait([] { return false; }, seconds * second_ns);
    const std::uint64_t before = test_clients.replied();
    REQUIRE_MESSAGE(test_clients.run_until([&] { return test_clients.replied() > before + 100 && members.leader(); }),
                    members.describe());
    auto reader = must(JournalReader::open(members.at(*members.leader()).disk(), "/node", 0));
    while (must(reader.next())) continue;
    return (reader.position().time_ns - members.clock().real_ns() + second_ns / 2) / second_ns;
  };
  REQUIRE(error_s_after(0) == 0);
  const std::uint32_t first = *members.leader();

  SUBCASE("the leader fails, and the other two clocks are wrong in opposite directions") {
    members.set_clock((first + 1) % 3, year_ns, 0);
    members.set_clock((first + 2) % 3, -year_ns, 0);
    CHECK(error_s_after(1) == 0);
    test_clients.kill(first);
    CHECK(error_s_after(7) == 0);
  }
  SUBCASE("two members restart after a year, one with a wrong clock") {
    for (std::uint32_t i = 0; i < 3; ++i) test_clients.kill(i);
    members.clock().advance(year_ns);
    members.set_clock(0, year_ns, 0);
    for (std::uint32_t i = 0; i < 2; ++i) members.start(i);
    CHECK(error_s_after(0) == 0);
  }
  SUBCASE("all clocks are corrected together") {
    for (std::uint32_t i = 0; i < 3; ++i) members.set_clock(i, 3600 * second_ns, 0);
    CHECK(error_s_after(1) == 0);
    CHECK(error_s_after(6) == 3600);
  }
  SUBCASE("the host of all members is suspended") {
    members.clock().advance(3600 * second_ns);
    CHECK(error_s_after(0) == 0);
  }
  SUBCASE("the leader's clocks run fast") {
    members.set_clock(first, 0, 500'000);
    CHECK(error_s_after(16) <= 6);
    CHECK(members.leader() != first);
  }
}

TEST_CASE("a standalone node rejects a cluster member's journal without modifying it") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1);
  TestClients test_clients(members, 3, 1);
  test_clients.await_replies(50);
  test_clients.kill(1);
  SimulatedMembers standalone(application<bank::Branch>(), members.disk_of(1).copy());
  SimulatedNode& alone = standalone.start_standalone();
  CHECK(alone.rejection().find("belongs to member 2 of a cluster") != std::string::npos);
  CHECK(alone.disk().has_files_of(members.disk_of(1)));
  members.start(1);
  require_convergence(members, test_clients);
}

struct Outcome {
  CampaignStats stats;
  RareEvents::Counts events;
};

/// Runs one seed of random faults, and checks all invariants.
Outcome run_checked(std::uint64_t seed, std::uint64_t snapshot_every_bytes, bool has_maintenance = false) {
  RareEvents events;
  ClusterCampaign campaign(campaign_application(), seed, events.engine_hook(), snapshot_every_bytes);
  events.observe(campaign.members());
  if (has_maintenance) campaign.enable_maintenance();
  campaign.run();
  CHECK_MESSAGE(campaign.members().violation().empty(), campaign.members().describe());
  return {campaign.stats(), events.counts()};
}

RareEvents::Counts events_with_maintenance(std::uint64_t seed) {
  return run_checked(seed, snapshots_often, /*has_maintenance=*/true).events;
}

TEST_CASE("a member appends a new leader's no-op while uncommitted batches hold all its buffers") {
  require_scenario(5001369, [](std::uint64_t seed) { return run_checked(seed, 0).events.no_ops_without_buffer > 0; });
}

TEST_CASE("members converge although the faults let no request through") {
  require_scenario(430000711, [](std::uint64_t seed) { return run_checked(seed, snapshots_often).stats.replied == 0; });
}

TEST_CASE("members converge after repairing a journal under random faults") {
  require_scenario(1007000842, [](std::uint64_t seed) { return run_checked(seed, 0).stats.repaired > 0; });
  for (const std::uint64_t known_seed : {1430000984U, 1430002035U})
    require_scenario(known_seed,
                     [](std::uint64_t seed) { return run_checked(seed, snapshots_often).stats.repaired > 0; });
}

TEST_CASE("a member restarts after a repair has fetched batches of a later term than it knew") {
  require_scenario(60, [](std::uint64_t seed) { return events_with_maintenance(seed).repairs_with_later_batches > 0; });
}

TEST_CASE("a member restarts after a repair has fetched a snapshot of a later term than it knew") {
  require_scenario(199,
                   [](std::uint64_t seed) { return events_with_maintenance(seed).repairs_with_later_snapshot > 0; });
}

TEST_CASE("a follower installs a snapshot while received batches wait for its executors") {
  require_scenario(119, [](std::uint64_t seed) { return events_with_maintenance(seed).installs_behind_batches > 0; });
}

/// LOCKSTEP_SECONDS limits the run time. `test_case` selects the caller on the command line.
void run_random_faults(Durability durability, std::string_view test_case) {
  constexpr std::uint64_t default_seeds = 20;
  constexpr std::uint64_t queries_per_seed = 40;
  const Seeds seeds = chosen_seeds(default_seeds);
  const std::uint64_t first = seeds.front();
  SeedProgress progress(from_environment("LOCKSTEP_SECONDS", 0));
  CampaignStats sum;
  std::uint64_t run = 0;
  // The number of queries varies widely between seeds, so a short run continues until it has enough.
  const auto lacks_queries = [&] {
    return seeds.size() > 1 && run < default_seeds && sum.queries <= queries_per_seed * run;
  };
  for (; (run < seeds.size() || lacks_queries()) && !progress.is_over(); ++run) {
    // Odd seeds enable snapshots and pruning.
    ClusterCampaign campaign(campaign_application(), first + run, {}, (first + run) % 2 == 0 ? 0 : snapshots_often,
                             durability);
    campaign.enable_maintenance();
    campaign.run();
    CHECK_MESSAGE(campaign.members().violation().empty(),
                  fmt::format("{}reproduce with: LOCKSTEP_SEED={} {} -tc='{}'", campaign.members().describe(),
                              first + run, program_invocation_name, test_case));
    sum.add(campaign.stats());
    progress.report(run + 1);
  }
  MESSAGE(run, " seeds: ", sum.text());
  if (seeds.size() == 1) return;  // Skip the minimum request counts, which a single seed may not reach.
  CHECK(sum.replied > 100 * run);
  CHECK(sum.queries > queries_per_seed * run);
  CHECK(sum.maintenance.changes >= run / 2);
  CHECK(sum.maintenance.shutdowns >= run / 2);
}

TEST_CASE("random faults lose no acknowledged writes and all members converge") {
  run_random_faults(Durability::fsync, "random faults*");
}

TEST_CASE("durability write loses nothing to crashes of all processes and power cuts of a minority") {
  run_random_faults(Durability::write, "durability write loses*");
}

/// Cuts the power of `cuts` members under load, and restarts them. The others survive, or only their processes crash.
/// Returns the number of committed batches that the cluster has lost.
std::uint64_t cut_power_of_majority(std::uint64_t seed, std::uint32_t cuts) {
  constexpr std::int64_t ms_ns = 1'000'000;
  std::mt19937_64 random(seed);
  SimulatedMembers members(application<bank::Branch>(), 3, seed, {}, seed % 2 * snapshots_often, nullptr,
                           Durability::write);
  members.oracle().allow_reported_loss();
  TestClients before(members, 3, seed);
  const std::uint64_t replies = 50 + random() % 1500;
  REQUIRE(before.await_replies(replies));
  const consensus::Index synced = members.oracle().committed_index();
  before.run_for(50 * ms_ns);

  std::array<std::uint32_t, 3> order{0, 1, 2};
  std::ranges::shuffle(order, random);
  if (cuts == 2 && random() % 2 == 0) members.isolate(order[2]);
  before.run_for(static_cast<std::int64_t>(random() % 8) * ms_ns);
  for (std::uint32_t i = 0; i < 3; ++i) {
    if (i >= cuts && random() % 2 == 0) continue;
    before.kill(order[i], i < cuts ? SimulatedMembers::Crash::power_cut : SimulatedMembers::Crash::process_crash);
  }
  members.wait([] { return false; }, 3000 * ms_ns);
  members.fabric().heal();

  // The last member to return may have the longest log, so the others wait for it.
  for (const std::uint32_t member : {order[1], order[2]})
    if (!members.is_up(member)) members.start(member);
  TestClients after(members, 3, seed + 1);
  const auto has_leader = [&] {
    reopen_pending(members, after);
    return members.leader().has_value();
  };
  CHECK_FALSE(members.wait(has_leader, 3000 * ms_ns));
  members.start(order[0]);
  REQUIRE_MESSAGE(members.wait(has_leader), members.describe());
  CHECK(members.oracle().loss_reports() >= 1);
  CHECK(members.status(*members.leader())->resumed_after_index >= synced);
  CHECK(members.at(*members.leader()).node().admin_handlers().metrics().contains("\nlockstep_cluster_data_lost 1"));

  const auto has_served = [&] {
    reopen_pending(members, after);
    after.act();
    return after.replied() > 300;
  };
  REQUIRE_MESSAGE(members.wait(has_served), members.describe());
  const auto has_settled = [&] {
    reopen_pending(members, after);
    after.finish();
    return after.all_replied() && members.all_caught_up();
  };
  REQUIRE_MESSAGE(members.wait(has_settled), members.describe());
  members.compare();
  CHECK_MESSAGE(members.violation().empty(), members.describe());
  CHECK(after.violation() == "");
  return members.oracle().lost_entries();
}

TEST_CASE("after a power cut of a majority, durability write resumes on one history and reports the possible loss") {
  std::uint64_t lost_batches = 0;
  for (const std::uint64_t seed : chosen_seeds(20)) {
    CAPTURE(seed);
    lost_batches += cut_power_of_majority(seed, seed % 4 < 2 ? 3 : 2);
  }
  CHECK(lost_batches > 0);
}

/// Three voters and a learner with durability `write`.
struct LateSyncs {
  using Kind = cluster::MembershipRequest::Kind;

  LateSyncs() {
    members.oracle().allow_reported_loss();
    until([&] { return members.all_caught_up(); });
    members.join();
    post({Kind::add, 4, SimulatedMembers::address(3)});
    until([&] { return members.all_caught_up(); });
    idle(500);
  }
  void until(const std::function<bool()>& holds) {
    const bool held = members.wait(holds);
    REQUIRE_MESSAGE(held, members.describe());
  }
  void idle(std::int64_t ms) {
    members.wait([] { return false; }, ms * 1'000'000);
  }
  void post(const cluster::MembershipRequest& request) {
    REQUIRE(members.at(*members.leader()).node().membership_changer()->post(request));
  }
  void cut_power(std::uint32_t count) {
    for (std::uint32_t i = 0; i != count; ++i) members.kill(i);
    for (std::uint32_t i = 0; i != count; ++i) members.start(i);
    members.fabric().heal();
    until([&] { return members.leader().has_value(); });
  }

  SimulatedMembers members{application<bank::Branch>(), 3, 1, {}, 0, nullptr, Durability::write};
};

TEST_CASE_FIXTURE(LateSyncs, "a cluster elects a leader after a power cut, although a new voter lacks its promotion") {
  const consensus::Index before = members.oracle().committed_index();
  members.stall_disk(3, true);
  post({.kind = Kind::promote, .node = 4});
  until([&] { return members.oracle().committed_index() > before; });
  idle(50);
  cut_power(4);
}

TEST_CASE_FIXTURE(LateSyncs, "a cluster elects a leader after a power cut, while it removes a member") {
  const std::uint32_t leader = *members.leader();
  const std::uint32_t removed = (leader + 1) % 3;
  members.may_end(removed);
  for (std::uint32_t i = 0; i != 4; ++i) members.stall_disk(i, i != removed);
  post({.kind = Kind::remove, .node = removed + 1, .below_three = true});
  idle(50);
  cut_power(4);
}

TEST_CASE_FIXTURE(LateSyncs, "a member reports the loss of synced batches, but not that of unsynced ones") {
  const std::uint32_t follower = (*members.leader() + 1) % 3;
  const auto commit_batch = [&] {
    const consensus::Index before = members.oracle().committed_index();
    FakeNetwork& network = members.at(*members.leader()).network();
    network.client_sends(network.connect(), hello_frame());
    until([&] { return members.status(follower)->commit_index > before; });
  };
  MemoryDisk old_copy = members.at(follower).disk().copy();
  commit_batch();
  idle(500);
  members.stall_disk(follower, true);
  commit_batch();
  idle(100);
  members.kill(follower);

  bool is_restored = true;
  SUBCASE("the follower loses power") {
    is_restored = false;
  }
  SUBCASE("the follower boots from an old copy of its disk") {}
  SUBCASE("the other voters lose power too") {
    members.kill((follower + 1) % 3);
    members.kill((follower + 2) % 3);
  }
  if (is_restored) members.replace_disk(follower, std::move(old_copy));
  for (std::uint32_t i = 0; i != 3; ++i)
    if (!members.is_up(i)) members.start(i);
  until([&] { return members.all_caught_up(); });
  idle(500);
  for (std::uint32_t i = 0; i != 3; ++i) {
    const std::string metrics = members.at(i).node().admin_handlers().metrics();
    CHECK(metrics.contains("\nlockstep_cluster_data_losses_total 1") == (is_restored && i == follower));
    CHECK(members.at(i).node().health().why_failing(ready_check) == "");
  }
}

TEST_CASE_FIXTURE(LateSyncs, "a leader sends a membership change only after it has synced it") {
  const std::uint32_t leader = *members.leader();
  const consensus::Index before = members.status(leader)->last_index;
  members.stall_disk(leader, true);
  post({.kind = Kind::promote, .node = 4});
  until([&] { return members.status(leader)->last_index > before; });
  idle(20);
  for (std::uint32_t i = 0; i != 4; ++i) CHECK((i == leader || members.status(i)->last_index == before));
  members.stall_disk(leader, false);
  until([&] { return members.oracle().committed_index() > before; });
}

TEST_CASE_FIXTURE(LateSyncs,
                  "a learner that has outlived the voters' last writes names the loss, and tells all of them") {
  members.may_end(3);
  members.fail_disk(3, UINT32_MAX, MemoryDisk::Fault::error);  // Permits the failure.
  std::vector<MemoryDisk> synced;
  for (std::uint32_t i = 0; i != 3; ++i) synced.push_back(members.at(i).disk().after_power_cut(1));
  const consensus::Index before = members.status(3)->commit_index;
  FakeNetwork& network = members.at(*members.leader()).network();
  network.client_sends(network.connect(), hello_frame());
  until([&] { return members.status(3)->commit_index > before; });
  for (std::uint32_t i = 0; i != 3; ++i) {
    members.kill(i);
    members.replace_disk(i, std::move(synced[i]));
  }
  for (std::uint32_t i = 0; i != 3; ++i) members.start(i);
  until([&] { return members.has_failed(3); });
  CHECK(members.at(3).node().failure().message.contains("the cluster has lost committed batches"));
  idle(100);
  for (std::uint32_t i = 0; i != 3; ++i)
    CHECK(members.at(i).node().admin_handlers().metrics().contains("\nlockstep_cluster_data_lost 1"));
}

}  // namespace lockstep::cluster_simulation_test
