// SPDX-License-Identifier: Apache-2.0
// Whole nodes agree: what one has acknowledged, all have, whoever dies.
#include <doctest/doctest.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <cstdio>
#include <cstdlib>

#include "tests/simulation/cluster_campaign.hpp"

using namespace lockstep;
using namespace lockstep::testing;

namespace {

constexpr std::uint64_t snapshots_often = 100'000;  ///< a snapshot for so many bytes of journal

void check_all(SimulatedMembers& members, TestClients& test_clients) {
  check_in_peace(members, test_clients);
  REQUIRE_MESSAGE(members.complaint().empty(), members.describe());
}

/// How far a long run is, a line a minute.
class SeedProgress {
 public:
  explicit SeedProgress(std::uint64_t most_seconds) : most_seconds_(most_seconds) {}
  [[nodiscard]] bool is_over() const { return most_seconds_ != 0 && passed_s() >= static_cast<double>(most_seconds_); }
  void tell(std::uint64_t seeds) {
    if (passed_s() < told_s_ + 60) return;
    told_s_ = passed_s();
    std::printf("%llu seeds in %.0f s, %.1f a second\n", static_cast<unsigned long long>(seeds), told_s_,
                static_cast<double>(seeds) / told_s_);
    std::fflush(stdout);
  }

 private:
  [[nodiscard]] double passed_s() const {
    return std::chrono::duration<double>(std::chrono::steady_clock::now() - began_).count();
  }

  std::uint64_t most_seconds_;
  std::chrono::steady_clock::time_point began_ = std::chrono::steady_clock::now();
  double told_s_ = 0;
};

std::uint64_t from_environment(const char* name, std::uint64_t otherwise) {
  const char* const text = std::getenv(name);  // NOLINT(concurrency-mt-unsafe): one thread
  return text == nullptr ? otherwise : std::strtoull(text, nullptr, 10);
}

}  // namespace

TEST_CASE("three nodes elect a leader, and what it acknowledges all have executed alike") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1);
  REQUIRE_MESSAGE(members.wait([&] { return members.leader().has_value(); }, 5'000'000'000), members.describe());
  TestClients test_clients(members, 3, 1);
  members.wait([&] { return test_clients.act(), test_clients.replied() > 300; });
  CHECK(test_clients.replied() > 300);
  check_all(members, test_clients);
  CHECK(members.oracle().roots_compared() > 6);
}

TEST_CASE("when the leader dies another goes on, and nothing acknowledged is lost") {
  for (std::uint64_t seed = 1; seed <= 5; ++seed) {
    CAPTURE(seed);
    SimulatedMembers members(application<bank::Branch>(), 3, seed);
    TestClients test_clients(members, 3, seed);
    for (std::uint64_t crashes = 1; crashes <= 2; ++crashes) {
      members.wait([&] { return test_clients.act(), test_clients.replied() > 150 * crashes; });
      const auto first = members.leader();
      REQUIRE_MESSAGE(first, members.describe());
      test_clients.member_dies(*first);
      members.kill(*first);
      REQUIRE_MESSAGE(members.wait([&] { return members.leader().has_value(); }, 5'000'000'000), members.describe());
      CHECK(members.leader() != first);
      members.wait([&] { return test_clients.act(), test_clients.replied() > 150 * crashes + 75; });
      members.start(*first);
    }
    check_all(members, test_clients);
  }
}

TEST_CASE("after a power cut one is far behind and another stays dead: the two that are left go on") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1);
  TestClients test_clients(members, 3, 1);
  const auto work = [&](std::uint64_t replies) {
    const std::uint64_t before = test_clients.replied();
    return members.wait([&] { return test_clients.act(), test_clients.replied() > before + replies; });
  };
  const auto kill = [&](std::uint32_t member) { test_clients.member_dies(member), members.kill(member); };
  REQUIRE(work(50));
  kill(2);
  REQUIRE(work(500));  // many more batches than a node has slabs for
  kill(0);
  kill(1);
  members.start(0);
  members.start(2);
  REQUIRE_MESSAGE(work(50), members.describe());
  members.start(1);
  check_all(members, test_clients);
}

TEST_CASE("batches that lost an election while the disk was still writing them are never executed") {
  for (std::uint64_t seed = 1; seed <= 5; ++seed) {
    CAPTURE(seed);
    SimulatedMembers members(application<bank::Branch>(), 3, seed);
    TestClients test_clients(members, 3, seed);
    members.wait([&] { return test_clients.act(), test_clients.replied() > 20; });
    const auto first = members.leader();
    REQUIRE_MESSAGE(first, members.describe());
    members.stall_disk(*first, true);
    for (std::uint32_t other = 0; other < members.size(); ++other)
      members.fabric().cut(*first, other), members.fabric().cut(other, *first);
    // What it stamps now gets to nobody, and not to its own disk either.
    members.wait([&] { return test_clients.act(), members.leader() != first; });
    REQUIRE_MESSAGE(members.wait([&] { return members.leader() && members.leader() != first; }), members.describe());
    const std::uint64_t before = test_clients.replied();
    members.wait([&] { return test_clients.act(), test_clients.replied() > before + 50; });
    members.fabric().heal();
    // It hears what was committed in their place, and still waits for its disk.
    members.wait([] { return false; }, 2'000'000'000);
    members.stall_disk(*first, false);
    check_all(members, test_clients);
  }
}

TEST_CASE("a root is recorded as durable only once the member's own disk has its batch, whatever the others have") {
  std::uint64_t ahead = 0;
  for (std::uint64_t seed = 1; seed <= 10; ++seed) {
    CAPTURE(seed);
    SimulatedMembers members(application<bank::Branch>(), 3, seed);
    TestClients test_clients(members, 20, seed);
    members.wait([&] { return test_clients.act(), test_clients.replied() > 300; });
    const auto first = members.leader();
    REQUIRE_MESSAGE(first, members.describe());
    members.stall_disk(*first, true);
    // As many batches as it has slabs for are committed by the others' disks, and answered.
    members.wait([&] { return test_clients.act(), false; }, 200'000'000);
    const auto status = members.at(*first).node().consensus_status();
    REQUIRE(status);
    CHECK(status->applied_index > status->durable_index);
    const auto recorded = read_hash_log(members.at(*first).disk(), "/node");
    REQUIRE(recorded);
    for (const HashEntry& entry : recorded->entries) {
      CAPTURE(entry.index);
      CHECK(entry.flags == (entry.index <= status->durable_index ? hash_entry_durable : 0));
      ahead += entry.flags == 0 ? 1 : 0;
    }
    // What its disk never got is no loss of its own: it starts, and is sent it again.
    test_clients.member_dies(*first);
    members.kill(*first);
    members.start(*first);
    check_all(members, test_clients);
  }
  CHECK(ahead >= 10);
}

TEST_CASE("a member whose journal ends before a root recorded as durable gives no vote until it has all that again") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1);
  TestClients test_clients(members, 3, 1);
  members.wait([&] { return test_clients.act(), test_clients.replied() > 100; });
  MemoryDisk older = members.at(2).disk().copy();
  members.wait([&] { return test_clients.act(), test_clients.replied() > 500; });
  check_all(members, test_clients);
  const consensus::Index last = members.status(2)->last_index;
  test_clients.member_dies(2);
  older.overwrite("/node/hashlog", 0, members.at(2).disk().bytes("/node/hashlog"));
  members.kill(2);
  members.replace_disk(2, std::move(older));
  members.start(2);
  CHECK_FALSE(members.status(2));
  REQUIRE_MESSAGE(members.wait([&] { return reopen_who_wants(members, test_clients) == 1; }), members.describe());
  const auto state = look_at_hard_state(members.at(2).disk(), "/node");
  CHECK(state->recovery_state == RecoveryState::recovering);
  CHECK(state->recovery_target_index >= last);
  check_all(members, test_clients);
}

TEST_CASE("a member whose clock is not the majority's lets another lead") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1);
  TestClients test_clients(members, 3, 1);
  members.wait([&] { return test_clients.act(), test_clients.replied() > 50; });
  const auto first = members.leader();
  REQUIRE_MESSAGE(first, members.describe());
  members.set_clock(*first, 3'600'000'000'000, 0);
  const auto another_leads = [&] { return members.leader() && members.leader() != first; };
  REQUIRE_MESSAGE(members.wait([&] { return test_clients.act(), another_leads(); }), members.describe());
  const std::uint64_t before = test_clients.replied();
  members.wait([&] { return test_clients.act(), test_clients.replied() > before + 50; });
  members.right_clock(*first);
  check_all(members, test_clients);
}

TEST_CASE("a node that stands alone does not go on from a member's journal, and leaves it as it was") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1);
  TestClients test_clients(members, 3, 1);
  members.wait([&] { return test_clients.act(), test_clients.replied() > 50; });
  test_clients.member_dies(1);
  members.kill(1);
  SimulatedNode alone(application<bank::Branch>(), nullptr, members.disk_of(1).copy(), members.clock(), 1);
  CHECK(alone.rejection().find("of member 2 of a cluster") != std::string::npos);
  CHECK(alone.disk().has_files_of(members.disk_of(1)));
  members.start(1);
  check_all(members, test_clients);
}

TEST_CASE("campaigns that once found a fault find none") {
  const auto run = [](std::uint64_t seed, std::uint64_t snapshot_every_bytes) {
    ClusterCampaign campaign(campaign_application(), seed, {}, snapshot_every_bytes);
    campaign.run();
    CHECK_MESSAGE(campaign.members().complaint().empty(), campaign.members().describe());
  };
  for (const std::uint64_t seed : {5001369ULL, 40000069ULL, 1007000830ULL, 1020001799ULL}) run(seed, 0);
  for (const std::uint64_t seed : {430000711ULL, 1430000984ULL, 1430002035ULL}) run(seed, snapshots_often);
}

TEST_CASE("whatever happens to nodes, network, disks and clocks, what was acknowledged stays, and all end alike") {
  // LOCKSTEP_SEED=N runs that seed alone; LOCKSTEP_SEEDS=N so many, from LOCKSTEP_FIRST_SEED on, if they do not take
  // more than LOCKSTEP_SECONDS.
  const std::uint64_t one = from_environment("LOCKSTEP_SEED", 0);
  const std::uint64_t first = one != 0 ? one : from_environment("LOCKSTEP_FIRST_SEED", 1);
  const std::uint64_t seeds = one != 0 ? 1 : from_environment("LOCKSTEP_SEEDS", 20);
  SeedProgress progress(from_environment("LOCKSTEP_SECONDS", 0));
  CampaignFigures sum;
  std::uint64_t run = 0;
  for (; run < seeds && !progress.is_over(); ++run) {
    // Journals that are pruned, or replaced by snapshots, in every other one.
    ClusterCampaign campaign(campaign_application(), first + run, {}, (first + run) % 2 == 0 ? 0 : snapshots_often);
    campaign.run();
    CHECK_MESSAGE(campaign.members().complaint().empty(),
                  fmt::format("{}again: LOCKSTEP_SEED={} {} -tc='whatever happens*'", campaign.members().describe(),
                              first + run, program_invocation_name));
    sum.add(campaign.figures());
    progress.tell(run + 1);
  }
  MESSAGE(run, " seeds: ", sum.text());
  if (one != 0) return;  // it may be one in which nobody got to an answer
  CHECK(sum.replied > 100 * run);
  CHECK(sum.queries > 50 * run);
}
