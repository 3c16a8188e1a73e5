// SPDX-License-Identifier: Apache-2.0
// Tests online upgrades under load. At every step, ClusterOracle compares the members' logs and state hashes.
#include <doctest/doctest.h>

#include <algorithm>
#include <array>
#include <map>
#include <stdexcept>

#include "server/upgrade/upgrade_agent.hpp"
#include "tests/simulation/cluster_checks.hpp"

namespace lockstep::upgrade_simulation_test {

using namespace lockstep::testing;
using Crash = SimulatedMembers::Crash;

enum class HookFault { none, throws, differs, counts };
HookFault hook_fault = HookFault::none;
std::int64_t counted_actors = 0;

/// A bank actor whose release N stores the balance multiplied by N. Each upgrade must rescale the value, so a migration
/// that is skipped or repeated changes the balances.
template <std::uint32_t N>
struct Branch {
  static constexpr auto name = "bank.Branch";
  using Accepts = lockstep::Accepts<bank::Deposit, bank::GetBalance>;
  using Receives = lockstep::Receives<bank::Accrue>;

  // The balance, stored multiplied by the release number N so that each upgrade must migrate it. One actor per client.
  std::int64_t units = 0;
  std::int64_t ticks = 0;

  void migrate(From<N == 1 ? 1 : N - 1>, StateView)
    requires(N > 1)
  {
    if (hook_fault == HookFault::throws) throw std::runtime_error("the hook failed");
    if (hook_fault == HookFault::counts) ticks = ++counted_actors;
    units = units / (N - 1) * N + (hook_fault == HookFault::differs ? 1 : 0);
  }
  void on(const bank::Deposit& m, Context& cx) {
    if (units == 0) cx.every<bank::Accrue>(std::chrono::milliseconds(100), 0U);
    units += m.amount() * N;
    cx.reply<bank::Balance>(m.account(), units / N);
  }
  void on(const bank::Accrue&, Context&) { ++ticks; }
  void on(const bank::GetBalance& m, Query& q) const { q.reply<bank::Balance>(m.account(), units / N); }
};

template <std::uint32_t N>
const Application& release() {
  static const Application numbered = application<Branch<N>>().as_release(N, {});
  return numbered;
}

/// The points at which a test injects a fault.
enum class Step { rehearsing, tried, caught_up, frozen, migrated, decided, committed, switched, serving };
constexpr std::uint64_t step_count = 9;

class Rollout {
 public:
  explicit Rollout(std::uint64_t seed) : members(release<1>(), 3, seed), clients(members, 2, seed) {
    members.install_release(release<2>());
    members.install_release(release<3>());
    members.before_migrations([this](std::uint32_t member, const MigrationTask& task) {
      has_migrated_ = has_migrated_ || task.is_final();
      if (task.state != nullptr) ++copies_[member];
      hook_fault = HookFault::none;
      counted_actors = 0;
      return before_migration ? before_migration(member, task) : Result<void>{};
    });
    serve();
  }

  /// Runs the cluster under a light load until `holds` is true.
  void run_until(const std::function<bool()>& holds) {
    const bool held = members.wait([&] {
      if (holds()) return true;
      reopen_pending(members, clients);
      if (++steps_ % 8 == 0) clients.act();
      return false;
    });
    REQUIRE_MESSAGE(held, members.describe());
  }
  void run_for(std::uint64_t microseconds) {
    const std::int64_t end_ns = members.clock().steady_ns() + static_cast<std::int64_t>(microseconds) * 1000;
    run_until([&] { return members.clock().steady_ns() >= end_ns; });
  }
  void serve() {
    run_until([&, target = clients.replied() + 20] { return clients.replied() >= target && members.leader(); });
  }

  void request(UpgradeRequest wanted) {
    run_until([&] { return members.leader().has_value(); });
    leader = *members.leader();
    has_migrated_ = false;
    copies_.clear();
    wanted.attempt = ++attempts_;
    REQUIRE(agent().request(wanted));
  }
  /// Requests an upgrade and waits for it to end. Returns the reason if the upgrade was abandoned.
  std::string upgrade(const UpgradeRequest& wanted) {
    request(wanted);
    run_until([&] { return has_reached(Step::switched, wanted.release); });
    return agent().status().progress.reason;
  }
  /// Returns true if the upgrade to release `number` has reached `step`, or if the attempt has ended.
  bool has_reached(Step step, std::uint32_t number) {
    const UpgradeStatus status = agent().status();
    const UpgradeProgress& progress = status.progress;
    if (members.release_of(leader) == number) return step != Step::serving || status.pause_ms;
    switch (progress.phase) {
      case UpgradePhase::rehearsing:
        if (copies_[leader] > 1) return step <= Step::caught_up;
        return step <= (copies_[leader] == 1 ? Step::tried : Step::rehearsing);
      case UpgradePhase::migrating:
        return step <= (has_migrated_ ? Step::migrated : Step::frozen);
      case UpgradePhase::activating:
        return step <= (members.status(leader)->commit_index > progress.frozen_batch ? Step::committed : Step::decided);
      default:
        return true;
    }
  }

  void add_member() {
    const std::uint32_t joiner = members.join();
    const cluster::MembershipRequest request{cluster::MembershipRequest::Kind::add, joiner + 1,
                                             members.address(joiner)};
    REQUIRE(members.at(*members.leader()).node().membership_changer()->post(request));
  }
  void crash(std::uint32_t member, Crash how = Crash::power_cut) { clients.kill(member, how); }
  /// Checks that each request ran once, and that all members have equal journals and states, and run release `number`.
  void check(std::uint32_t number) {
    serve();
    require_convergence(members, clients);
    for (const SimulatedClient* client : clients.depositors()) CHECK(client->replied() == client->sent());
    for (std::uint32_t i = 0; i < members.size(); ++i) CHECK(members.release_of(i) == number);
  }

  UpgradeAgent& agent() { return *members.at(leader).node().upgrades(); }

  SimulatedMembers members;
  TestClients clients;
  std::uint32_t leader = 0;  ///< The member that received the last upgrade request.
  SimulatedMembers::MigrationHook before_migration;

 private:
  std::uint64_t steps_ = 0;
  std::uint64_t attempts_ = 0;
  bool has_migrated_ = false;
  std::map<std::uint32_t, int> copies_;  // How often each member has migrated its copy.
};

/// Injects one fault into the upgrade to release `number`, and repeats the upgrade if the fault prevented it.
void upgrade_with_fault(Rollout& rollout, std::uint32_t number, std::uint64_t choice, std::mt19937_64& random) {
  SimulatedMembers& members = rollout.members;
  const std::uint32_t follower = (*members.leader() + 1) % 3;
  UpgradeRequest request{.release = number};
  if (random() % 3 == 0) {
    request.without = {follower + 1};
    members.isolate(follower);
  }
  if (random() % 3 == 0) members.set_disk(static_cast<std::uint32_t>(random() % 3), SimulatedMembers::Pace::slow);
  rollout.request(request);
  const auto step = static_cast<Step>(choice % step_count);
  rollout.run_until([&] { return rollout.has_reached(step, number); });
  if (random() % 2 == 0)
    rollout.run_for(random() % (step == Step::rehearsing || step == Step::serving ? 100'000 : 1000));

  const std::array<std::vector<std::uint32_t>, 4> groups{{{rollout.leader}, {0, 1, 2}, {(rollout.leader + 2) % 3}, {}}};
  const std::vector<std::uint32_t>& victims = groups[choice % groups.size()];
  members.trace("fault in step {} of the upgrade to release {}", static_cast<int>(step), number);
  if (random() % 2 == 0) members.fabric().heal();
  for (const std::uint32_t victim : victims) rollout.crash(victim, static_cast<Crash>(random() % 3));
  if (victims.empty()) members.isolate(rollout.leader);
  rollout.run_for(random() % 500'000);
  for (const std::uint32_t victim : victims) members.start(victim);
  members.fabric().heal();
  for (std::uint32_t i = 0; i < 3; ++i) members.set_disk(i, SimulatedMembers::Pace::normal);

  rollout.run_until([&] { return members.all_caught_up() && !rollout.agent().is_coordinating(); });
  // If the fault aborted the upgrade, retry up to three times. A retry can itself fail because of a stale connection or
  // a late election.
  for (int attempt = 0; attempt < 3 && members.release_of(rollout.leader) != number; ++attempt)
    members.trace("repeated the upgrade: {}", rollout.upgrade({.release = number}));
  rollout.check(number);
}

TEST_CASE("one member at a time runs the trial migration, and the leader is last") {
  Rollout rollout(1);
  std::vector<std::uint32_t> tried;
  rollout.before_migration = [&](std::uint32_t member, const MigrationTask& task) -> Result<void> {
    if (task.state != nullptr) return {};
    tried.push_back(member);
    if (tried.size() == 2) return fail(ErrorCode::busy, "never finishes");
    return {};
  };
  const std::string reason = rollout.upgrade({.release = 2, .is_dry_run = true, .timeout_ms = 700});
  REQUIRE(tried.size() == 2);
  CHECK(std::ranges::count(tried, rollout.leader) == 0);
  CHECK(reason.starts_with(fmt::format("node {} did not finish the trial migration", tried[1] + 1)));
}

TEST_CASE("all members catch up a second time only if the expected pause is long") {
  Rollout rollout(1);
  std::vector<std::uint32_t> migrated;
  rollout.before_migration = [&](std::uint32_t member, const MigrationTask& task) -> Result<void> {
    if (task.state != nullptr) migrated.push_back(member);
    return {};
  };
  rollout.members.set_disk((*rollout.members.leader() + 1) % 3, SimulatedMembers::Pace::slow);
  for (const std::uint32_t max_pause_ms : {5000U, 100U}) {
    migrated.clear();
    CHECK(rollout.upgrade({.release = 2, .is_dry_run = true, .max_pause_ms = max_pause_ms}) == "");
    REQUIRE(migrated.size() == (max_pause_ms == 100 ? 9U : 6U));
    // No member starts a round before the slow one has finished the previous round.
    for (auto round = migrated.begin(); round != migrated.end(); round += 3)
      CHECK(std::is_permutation(round, round + 3, migrated.begin()));
  }
}

TEST_CASE("the trial for a node of 0.4.0 finds a hook that keeps data between actors") {
  Rollout rollout(1);
  rollout.before_migration = [&](std::uint32_t member, MigrationTask task) -> Result<void> {
    task.is_from_old_node = true;
    auto& node = rollout.members.at(member);
    const auto run = [&] {
      return run_migration_task(release<2>(), node.config(), node.disk(), rollout.members.clock(), task);
    };
    CHECK(run());
    hook_fault = HookFault::counts;
    LOCKSTEP_TRY(run());
    return fail(ErrorCode::usage, "the trial has passed");
  };
  const std::string reason = rollout.upgrade({.release = 2});
  CHECK_MESSAGE(reason.contains("not deterministic"), reason);
  CHECK_MESSAGE(reason.contains(".ticks: "), reason);
  hook_fault = HookFault::none;
}

TEST_CASE("an upgrade counts all the memory that a member uses") {
  Rollout rollout(1);
  rollout.members.set_memory([](std::uint32_t) { return MemoryUse{(318 << 20) - (256 << 10), 400 << 20}; });
  CHECK(rollout.upgrade({.release = 2, .is_dry_run = true}).contains("the node uses 317 of 400 MiB"));
  rollout.serve();
}

TEST_CASE("an upgrade survives the crash of one member or all, or an election, at each step") {
  // Each seed runs two upgrades, so 18 seeds cover all 36 combinations of step and fault.
  for (const std::uint64_t seed : chosen_seeds(18)) {
    INFO("reproduce with: LOCKSTEP_SEED=", seed);
    std::mt19937_64 random(seed);
    Rollout rollout(seed);
    upgrade_with_fault(rollout, 2, seed, random);
    upgrade_with_fault(rollout, 3, seed + 18, random);
  }
}

TEST_CASE("a migration that fails on one member is abandoned, and a later attempt succeeds") {
  Rollout rollout(1);
  const auto expect = [&](const std::string& phrase, bool when_frozen, HookFault fault,
                          const Result<void>& result = {}) {
    rollout.before_migration = [=](std::uint32_t member, const MigrationTask& task) -> Result<void> {
      if (member != 2 || task.is_final() != when_frozen) return {};
      hook_fault = fault;
      return result;
    };
    rollout.members.check_migrations(fault != HookFault::differs);
    // The actors change during the wait, so their hooks run in the pause.
    const std::string reason = rollout.upgrade({.release = 2, .max_pause_ms = 500, .plan_wait_ms = 150});
    CHECK_MESSAGE(reason.contains(phrase), reason);
    CHECK((rollout.agent().status().progress.frozen_batch != 0) == when_frozen);
    rollout.check(1);
  };
  expect("the trial migration failed on node 3", false, HookFault::throws);
  expect(".ticks: ", false, HookFault::counts);
  expect("the hook failed", true, HookFault::throws);
  expect("nodes 1 and 3 computed different states", true, HookFault::differs);
  expect("node 3 did not finish the migration", true, HookFault::none, fail(ErrorCode::busy, "hangs"));
  rollout.before_migration = [&](std::uint32_t member, const MigrationTask& task) -> Result<void> {
    if (member == 2 && task.is_final()) rollout.members.at(2).disk().set_free_bytes(100'000);
    return {};
  };
  CHECK(rollout.upgrade({.release = 2}).contains("free disk space"));
  rollout.members.at(2).disk().set_free_bytes(UINT64_MAX);
  rollout.check(1);
  rollout.before_migration = {};
  CHECK(rollout.upgrade({.release = 2, .max_pause_ms = 100}).contains("exceeds --max-pause"));
  CHECK(rollout.upgrade({.release = 2, .without = {1, 2}}).contains("must leave a majority"));
  CHECK(rollout.upgrade({.release = 2, .is_dry_run = true}) == "");
  rollout.check(1);
  CHECK(rollout.upgrade({.release = 2}) == "");
  rollout.check(2);
  CHECK(rollout.members.leader() == rollout.leader);
}

TEST_CASE("a member sleeps through two upgrades, and a new member has only the newest executable") {
  Rollout rollout(2);
  SimulatedMembers& members = rollout.members;
  const std::uint32_t sleeper = (*members.leader() + 1) % 3;
  rollout.crash(sleeper);
  CHECK(rollout.upgrade({.release = 2}).contains("is unreachable"));
  for (const std::uint32_t number : {2U, 3U}) {
    CHECK(rollout.upgrade({.release = number, .without = {sleeper + 1}}) == "");
    rollout.serve();
  }
  members.start(sleeper);
  rollout.check(3);

  rollout.run_for(1'500'000);  // The members save snapshots of release 3.
  members.remove_release(1);
  members.remove_release(2);
  rollout.add_member();
  rollout.check(3);
}

TEST_CASE("a new member of the new release gets a snapshot although the log reaches back to batch 1") {
  Rollout rollout(3);
  SimulatedMembers& members = rollout.members;
  CHECK(rollout.upgrade({.release = 2}) == "");
  rollout.serve();
  members.remove_release(3);
  rollout.add_member();
  rollout.check(2);
}

}  // namespace lockstep::upgrade_simulation_test
