// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <map>
#include <optional>
#include <random>
#include <string>

#include "bank.hpp"
#include "base/text_file.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "runtime/authentication/authenticator.hpp"
#include "tests/simulation/blocked_users.hpp"
#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulator/fault_injector.hpp"

namespace lockstep::blocking_simulation_test {

using namespace lockstep::testing;

class Scenario {
  ScratchDirectory scratch_;

 public:
  Scenario(std::uint64_t seed, std::uint64_t snapshot_every_bytes, Durability durability = Durability::fsync)
      : members(application<bank::Branch>(), 0, seed, {}, snapshot_every_bytes, nullptr, durability),
        clients(members, 3, seed),
        users(members, seed) {
    const std::string path = scratch_.path() + "/credentials";
    REQUIRE(write_text_file(path, BlockedUsers::credentials(), 0600));
    const auto access = must(ClientAccess::open({.credentials = path, .allows_anonymous = true}));
    members.before_starts([access](NodeConfig& config) {
      config.client_access = access;
      config.max_connections = 256;
      config.evidence_bytes = 1U << 20U;
    });
    members.found(3, seed);
  }

  /// Runs the cluster, its users and its faults until `holds` is true.
  void run_until(const std::function<bool()>& holds) {
    const auto step = [&] {
      if (faults && !is_calm_) faults->step();
      reopened += reopen_pending(members, clients);
      users.step();
      REQUIRE_MESSAGE(users.failure().empty(), members.describe());
      clients.act();
      return holds();
    };
    REQUIRE_MESSAGE(members.wait(step, 200'000'000'000), members.describe());
  }
  void run_for(std::int64_t duration_ns) {
    const std::int64_t end_ns = members.clock().steady_ns() + duration_ns;
    run_until([&] { return members.clock().steady_ns() >= end_ns; });
  }

  /// Repeats a request at random members until one confirms it. Suspends the faults if they prevent that for long.
  void change(Principal user, bool blocks) {
    users.change(user, blocks);
    const std::int64_t calm_at_ns = members.clock().steady_ns() + 400'000'000;
    run_until([&] {
      if (faults && !is_calm_ && members.clock().steady_ns() >= calm_at_ns) {
        faults->stop();
        is_calm_ = true;
      }
      return users.is_confirmed(user);
    });
    is_calm_ = false;
  }

  /// Stops the faults, and runs until each member has given each user the expected answer.
  void finish() {
    if (faults) faults->stop();
    faults.reset();
    users.forget_answers();
    run_until([&] { return users.have_all_answered(); });
    users.disconnect();
    require_convergence(members, clients);
  }

  SimulatedMembers members;
  TestClients clients;
  BlockedUsers users;
  std::optional<FaultInjector> faults;
  std::uint64_t reopened = 0;

 private:
  bool is_calm_ = false;
};

TEST_CASE("members admit exactly the users that are not blocked, under faults") {
  std::map<std::string, std::uint64_t> totals;
  for (const std::uint64_t seed : chosen_seeds(4)) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    Scenario run(seed, 100'000, seed % 2 == 0 ? Durability::write : Durability::fsync);
    run.faults.emplace(run.members, seed, [&](std::uint32_t member) { run.clients.on_member_crash(member); });
    for (int round = 0; round != 12; ++round) {
      const Principal user = 1 + random() % BlockedUsers::count;
      run.change(user, random() % 2 == 0);
      run.run_for(100'000'000);
    }
    totals["crashes"] += run.faults->stats().crashes;
    run.finish();
    for (const auto& [name, count] : run.users.totals) totals[name] += static_cast<std::uint64_t>(count);
  }
  for (const std::string name : {"admitted_users", "rejected_users", "disconnected_users", "crashes"})
    CHECK_MESSAGE(totals[name] != 0, name);
}

TEST_CASE("a leader without a quorum confirms no block, even of a principal that it has blocked") {
  Scenario run(1, 0);
  run.change(1, true);
  run.finish();
  const std::uint32_t leader = run.members.leader().value();
  run.members.isolate(leader);
  const auto outcome = [&] {
    return run.users.ask(leader, "block", {{"principal", "1"}, {"attempt", "5"}})["outcome"].get<std::string>();
  };
  CHECK(outcome() == "incomplete");
  run.change(1, false);
  CHECK(outcome() != "done");
  run.members.fabric().heal();
  run.finish();
}

TEST_CASE("a member that was down learns the blocked principals from a snapshot") {
  Scenario run(1, 1'200'000);
  run.change(1, true);
  run.finish();
  run.clients.kill(0);
  run.change(1, false);
  run.change(2, true);
  const auto has_pruned = [&](std::uint32_t member) {
    return must(load_hard_state(run.members.at(member).disk(), "/node")).oldest_segment_id != 1;
  };
  run.run_until([&] { return has_pruned(1) && has_pruned(2); });
  run.reopened = 0;
  run.members.start(0);
  run.finish();
  CHECK(run.reopened != 0);
}

}  // namespace lockstep::blocking_simulation_test
