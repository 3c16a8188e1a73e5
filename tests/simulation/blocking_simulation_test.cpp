// SPDX-License-Identifier: Apache-2.0
// An operator blocks and unblocks users under faults. Once a change is confirmed, each member that has executed its
// batch must admit exactly the users that the operator expects, on old connections and on new ones.
#include <doctest/doctest.h>

#include <map>
#include <optional>
#include <random>
#include <set>
#include <string>
#include <vector>

#include "bank.hpp"
#include "base/json_text.hpp"
#include "base/text_file.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "runtime/perimeter/authenticator.hpp"
#include "runtime/perimeter/credentials_file.hpp"
#include "runtime/testing/perimeter_fixture.hpp"
#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulator/fault_injector.hpp"

namespace lockstep::blocking_simulation_test {

using namespace lockstep::testing;

constexpr Principal users = 3;  // The token of a user is its principal.

class Scenario {
  ScratchDirectory scratch_;

 public:
  Scenario(std::uint64_t seed, std::uint64_t snapshot_every_bytes, Durability durability = Durability::fsync)
      : members(application<bank::Branch>(), 0, seed, {}, snapshot_every_bytes, nullptr, durability),
        clients(members, 3, seed),
        random_(seed) {
    std::string text;
    for (Principal user = 1; user <= users; ++user)
      text += fmt::format("{} {}\n", user, token_id(std::to_string(user)));
    const std::string path = scratch_.path() + "/credentials";
    REQUIRE(write_text_file(path, text, 0600));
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
      totals["reopened"] += reopen_pending(members, clients);
      std::erase_if(probes_, [&](const Probe& probe) {
        return !members.is_up(probe.member) || members.starts(probe.member) != probe.start;
      });
      for (Probe& probe : probes_) read(probe);
      std::erase_if(probes_, [](const Probe& probe) { return !probe.socket.is_open(); });
      clients.act();
      if (random_() % 10 == 0) sign_in(any_member(), 1 + random_() % users);
      return holds();
    };
    REQUIRE_MESSAGE(members.wait(step, 200'000'000'000), members.describe());
  }
  void run_for(std::int64_t duration_ns) {
    const std::int64_t end_ns = members.clock().steady_ns() + duration_ns;
    run_until([&] { return members.clock().steady_ns() >= end_ns; });
  }

  /// Returns the reply of a member's admin port, or null if it has none.
  nlohmann::json ask(std::uint32_t member, const std::string& verb,
                     const std::map<std::string, std::string>& query = {}) {
    const ClusterHandler handler = members.is_up(member) ? members.at(member).node().admin_handlers().cluster : nullptr;
    return handler ? parse_json(handler(verb, query)) : nlohmann::json();
  }

  /// Repeats a request at random members until one confirms it. Suspends the faults if they prevent that for long.
  void change(Principal user, bool blocks) {
    Expectation& expected = expected_[user];
    expected = {expected.change + 1, blocks, UINT64_MAX};
    const std::map<std::string, std::string> query{{"principal", std::to_string(user)},
                                                   {"attempt", std::to_string(random_())}};
    const std::int64_t calm_at_ns = members.clock().steady_ns() + 400'000'000;
    run_until([&] {
      if (faults && !is_calm_ && members.clock().steady_ns() >= calm_at_ns) {
        faults->stop();
        is_calm_ = true;
      }
      if (random_() % 20 != 0) return false;
      nlohmann::json reply = ask(any_member(), blocks ? "block" : "unblock", query);
      if (reply["outcome"] != "done") return false;
      expected.batch = reply["batch"].get<std::uint64_t>();
      return true;
    });
    is_calm_ = false;
  }

  /// Stops the faults, and runs until each member has given each user the expected answer.
  void finish() {
    if (faults) faults->stop();
    faults.reset();
    checked_.clear();
    run_until([&] { return checked_.size() == users * members.size(); });
    for (Probe& probe : std::exchange(probes_, {})) probe.socket.close();
    require_convergence(members, clients);
  }

  SimulatedMembers members;
  TestClients clients;
  std::optional<FaultInjector> faults;
  std::map<std::string, std::uint64_t> totals;

 private:
  struct Expectation {
    std::uint64_t change = 1;  ///< Rises with each command for this user.
    bool is_blocked = false;
    std::uint64_t batch = 0;  ///< UINT64_MAX until the command is confirmed.
  };
  /// A connection that repeats its hello.
  struct Probe {
    std::uint32_t member = 0;
    std::uint64_t start = 0;
    Principal user = anonymous;
    SimulatedSocket socket;
    std::uint64_t opened_after = 0;  ///< The result of executed_change() at the first hello.
    std::uint64_t asked_after = 0;   ///< The same at the latest hello.
    bool awaits_answer = false;
  };

  std::uint32_t any_member() { return static_cast<std::uint32_t>(random_() % members.size()); }

  /// Returns the user's latest change if the member has executed it, and otherwise 0.
  std::uint64_t executed_change(std::uint32_t member, Principal user) {
    nlohmann::json page = ask(member, "blocked");
    const Expectation& expected = expected_[user];
    if (page["batch"].get<std::uint64_t>() < expected.batch) return 0;
    const bool is_listed = page["principals"].get<std::set<std::string>>().contains(std::to_string(user));
    REQUIRE_MESSAGE(is_listed == expected.is_blocked, members.describe());
    return expected.change;
  }

  void sign_in(std::uint32_t member, Principal user) {
    if (ask(member, "blocked")["outcome"] != "done") return;
    const std::uint64_t executed = executed_change(member, user);
    auto probe =
        std::ranges::find_if(probes_, [&](const Probe& each) { return each.member == member && each.user == user; });
    if (probe == probes_.end()) {
      const SimulatedSocket socket(members.at(member).network(user), /*uses_websocket=*/false);
      probe = probes_.insert(probe, Probe{member, members.starts(member), user, socket, executed});
    }
    if (probe->awaits_answer) return;
    probe->awaits_answer = true;
    probe->asked_after = executed;
    probe->socket.send(hello_with(std::to_string(user), 0));
  }

  void read(Probe& probe) {
    const Expectation& expected = expected_[probe.user];
    for (const testing::ReadFrame& answer : frames_of(probe.socket.read())) {
      const bool is_admitted = answer.header.kind == wire::FrameKind::hello_ok;
      if (!is_admitted && !answer.payload.contains("blocked")) continue;
      if (!probe.awaits_answer) ++totals["disconnected"];
      probe.awaits_answer = false;
      // An earlier block may still close a connection that was open at the time.
      if ((is_admitted ? probe.asked_after : probe.opened_after) != expected.change) continue;
      REQUIRE_MESSAGE(is_admitted != expected.is_blocked, "node ", probe.member + 1, ", user ", probe.user,
                      members.describe());
      ++totals[is_admitted ? "admitted" : "rejected"];
      checked_.emplace(probe.member, probe.user);
    }
  }

  std::mt19937_64 random_;
  bool is_calm_ = false;
  std::map<Principal, Expectation> expected_;
  std::vector<Probe> probes_;
  std::set<std::pair<std::uint32_t, Principal>> checked_;
};

TEST_CASE("members admit exactly the users that are not blocked, under faults") {
  std::map<std::string, std::uint64_t> totals;
  for (std::uint64_t seed = 1; seed <= from_environment("LOCKSTEP_SEEDS", 4); ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    Scenario run(seed, 100'000, seed % 2 == 0 ? Durability::write : Durability::fsync);
    run.faults.emplace(run.members, seed, [&](std::uint32_t member) { run.clients.on_member_crash(member); });
    for (int round = 0; round != 12; ++round) {
      const Principal user = 1 + random() % users;
      run.change(user, random() % 2 == 0);
      run.run_for(100'000'000);
    }
    totals["crashes"] += run.faults->stats().crashes;
    run.finish();
    for (const auto& [name, count] : run.totals) totals[name] += count;
  }
  for (const std::string name : {"admitted", "rejected", "disconnected", "crashes"})
    CHECK_MESSAGE(totals[name] != 0, name);
}

TEST_CASE("a leader without a quorum confirms no block, even of a principal that it has blocked") {
  Scenario run(1, 0);
  run.change(1, true);
  run.finish();
  const std::uint32_t leader = run.members.leader().value();
  run.members.isolate(leader);
  const auto outcome = [&] {
    return run.ask(leader, "block", {{"principal", "1"}, {"attempt", "5"}})["outcome"].get<std::string>();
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
  run.totals.clear();
  run.members.start(0);
  run.finish();
  CHECK(run.totals["reopened"] != 0);
}

}  // namespace lockstep::blocking_simulation_test
