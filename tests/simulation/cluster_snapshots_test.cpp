// SPDX-License-Identifier: Apache-2.0
// Tests snapshot creation, journal pruning, restart and snapshot transfer in a cluster.
#include <doctest/doctest.h>

#include <algorithm>
#include <map>
#include <nlohmann/json.hpp>
#include <stdexcept>

#include "bank.hpp"
#include "base/json_text.hpp"
#include "cluster/consensus/testing/forwarding_engine.hpp"
#include "cluster/membership/membership_changer.hpp"
#include "cluster/stored_log.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "runtime/storage/stored_history.hpp"
#include "server/admin/admin_server.hpp"
#include "tests/simulation/cluster_checks.hpp"

namespace lockstep::cluster_snapshots_test {

using namespace lockstep::testing;

/// Returns true if every member has pruned at least one segment.
bool have_pruned(SimulatedMembers& members) {
  for (std::uint32_t i = 0; i < members.size(); ++i) {
    const auto state = load_hard_state(members.at(i).disk(), "/node");
    if (!state || state->oldest_segment_id == 1) return false;
  }
  return true;
}

/// Returns true if the member's applied index is within 20 entries of the leader's last index.
bool is_close(SimulatedMembers& members, std::uint32_t member) {
  const auto leader = members.leader();
  if (!leader || !members.is_up(member)) return false;
  const auto all = members.at(*leader).node().consensus_status().value_or(consensus::Status{});
  const auto own = members.at(member).node().consensus_status().value_or(consensus::Status{});
  return own.applied_index + 20 > all.last_index;
}

/// Runs the cluster until `holds` is true. Returns how many restarts the nodes requested, or nullopt on failure.
template <class Condition>
std::optional<std::uint64_t> wait(SimulatedMembers& members, TestClients& test_clients, Condition holds) {
  std::uint64_t reopened = 0;
  const bool held = members.wait(
      [&] {
        reopened += reopen_pending(members, test_clients);
        test_clients.act();
        return holds();
      },
      100'000'000'000);
  return held ? std::optional(reopened) : std::nullopt;
}

void corrupt_snapshots(MemoryDisk& disk) {
  const auto found = list_snapshots(disk, "/node");
  for (const std::uint64_t index : found.value()) {
    const std::string path = "/node/" + snapshot_name(index);
    std::vector<std::byte> bytes = disk.content(path);
    bytes[disk_block_bytes + 100] ^= std::byte{1};
    disk.put(path, bytes);
  }
}

TEST_CASE("snapshots taken at the same log index are byte-identical across members") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1, {}, 100'000);
  TestClients test_clients(members, 3, 1);
  REQUIRE(test_clients.await_replies(2000));
  require_convergence(members, test_clients);
  std::map<std::uint64_t, std::vector<std::byte>> files;
  std::uint64_t equal = 0;
  for (std::uint32_t member = 0; member < members.size(); ++member) {
    CAPTURE(member);
    const auto found = list_snapshots(members.at(member).disk(), "/node");
    REQUIRE(found);
    CHECK(found->size() >= 2);
    for (const std::uint64_t index : *found) {
      const auto bytes = members.at(member).disk().bytes("/node/" + snapshot_name(index));
      const auto [known, is_new] = files.emplace(index, std::vector(bytes.begin(), bytes.end()));
      equal += is_new ? 0 : 1;
      CHECK(std::ranges::equal(known->second, bytes));
    }
  }
  MESSAGE(equal, " files are on more than one member");
}

TEST_CASE("a member restarts from its snapshot after pruning its journal") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1, {}, 1'200'000);
  TestClients test_clients(members, 3, 1);
  REQUIRE_MESSAGE(test_clients.run_until([&] { return have_pruned(members); }, 200'000'000'000), members.describe());
  for (std::uint32_t member = 0; member < members.size(); ++member) {
    CAPTURE(member);
    test_clients.kill(member);
    members.start(member);
    REQUIRE_MESSAGE(test_clients.await_replies(50), members.describe());
  }
  require_convergence(members, test_clients);
}

TEST_CASE("a member catches up by snapshot after its peers prune their journals") {
  for (std::uint64_t seed = 1; seed <= 2; ++seed) {
    CAPTURE(seed);
    SimulatedMembers members(application<bank::Branch>(), 3, seed, {}, 1'200'000);
    TestClients test_clients(members, 3, seed);
    REQUIRE(wait(members, test_clients, [&] { return test_clients.replied() > 100; }));
    const std::uint32_t away = static_cast<std::uint32_t>(seed % 3);
    test_clients.kill(away);
    const auto others_have_pruned = [&] {
      for (std::uint32_t i = 0; i < members.size(); ++i)
        if (members.is_up(i) && load_hard_state(members.at(i).disk(), "/node")->oldest_segment_id == 1) return false;
      return true;
    };
    REQUIRE_MESSAGE(wait(members, test_clients, others_have_pruned), members.describe());
    members.start(away);
    const std::uint64_t before = test_clients.replied();
    const auto reopened =
        wait(members, test_clients, [&] { return test_clients.replied() > before + 300 && is_close(members, away); });
    REQUIRE_MESSAGE(reopened, members.describe());
    // Each installed snapshot causes one restart. A second snapshot is needed if peers prune again during the transfer.
    CHECK((*reopened == 1 || *reopened == 2));
    require_convergence(members, test_clients);
    // The member must be able to restart from the installed snapshot.
    members.kill(away);
    members.start(away);
    require_convergence(members, test_clients);
  }
}

/// Loses a message at every 50th deposit to an account.
struct LossyBranch {
  static constexpr auto name = bank::Branch::name;
  static constexpr std::int64_t deposits_per_loss = 50;
  using Accepts = lockstep::Accepts<bank::Deposit, bank::GetBalance>;
  using Receives = lockstep::Receives<bank::Balance>;
  using Sends = lockstep::Sends<bank::Balance>;

  Map<std::uint64_t, std::int64_t> accounts;

  void on(const bank::Deposit& m, Context& cx) {
    accounts[m.account()] += m.amount();
    const std::int64_t balance = accounts[m.account()];
    cx.reply<bank::Balance>(m.account(), balance);
    if (balance % deposits_per_loss == 0) cx.send<bank::Balance>(ref<LossyBranch>(cx.random_below(100)), 0U, 0);
  }
  void on(const bank::Balance&, Context&) { throw std::runtime_error("injected failure"); }
  void on(const bank::GetBalance& m, Query& q) const {
    q.reply<bank::Balance>(m.account(), accounts.get(m.account(), 0));
  }
};

/// Waits for the cluster to converge, and returns the losses in /status, on which all members must agree.
nlohmann::json agreed_losses(SimulatedMembers& members, TestClients& test_clients) {
  require_convergence(members, test_clients);
  const auto losses_at = [&](std::uint32_t member) {
    return parse_json(members.at(member).node().admin_handlers().status(false)).at("losses");
  };
  for (std::uint32_t member = 1; member < members.size(); ++member)
    CHECK(json_text(losses_at(member)) == json_text(losses_at(0)));
  return losses_at(0);
}

TEST_CASE("all members report the same lost messages after a failover, a snapshot install and restarts") {
  SimulatedMembers members(application<LossyBranch>(), 3, 1, {}, 1'200'000);
  TestClients test_clients(members, 3, 1);
  const auto caused_losses = [&] {
    std::int64_t count = 0;
    for (const SimulatedClient* client : test_clients.depositors())
      count += balance_at(members, 0, client->account()).value() / LossyBranch::deposits_per_loss;
    return count;
  };

  REQUIRE(test_clients.await_replies(500));
  const nlohmann::json early = agreed_losses(members, test_clients).at(0);
  const std::int64_t dismissed = caused_losses();
  CHECK(early.at("count").get<std::int64_t>() == dismissed);

  // The leader fails once the dismissal has committed, and then misses so many losses that it needs a snapshot.
  const std::uint32_t away = members.leader().value();
  const std::string seen = early.at("latest_invocation").get<std::string>();
  members.at(away).node().admin_handlers().cluster("dismiss", {{"invocation", seen}}, admin_operator.name);
  REQUIRE(
      members.wait([&] { return members.at(away).node().admin_handlers().status(false).contains(R"("losses":[])"); }));
  test_clients.kill(away);
  const auto others_have_pruned = [&] {
    for (std::uint32_t i = 0; i < members.size(); ++i)
      if (i != away && load_hard_state(members.at(i).disk(), "/node")->oldest_segment_id == 1) return false;
    return true;
  };
  REQUIRE_MESSAGE(wait(members, test_clients, others_have_pruned), members.describe());
  members.start(away);
  const auto installs = wait(members, test_clients, [&] { return is_close(members, away); });
  REQUIRE_MESSAGE(installs.value_or(0) != 0, members.describe());

  const nlohmann::json losses = agreed_losses(members, test_clients);
  CHECK(losses.at(0).at("count").get<std::int64_t>() == caused_losses() - dismissed);

  for (std::uint32_t member = 0; member < members.size(); ++member) test_clients.kill(member);
  for (std::uint32_t member = 0; member < members.size(); ++member) members.start(member);
  CHECK(json_text(agreed_losses(members, test_clients)) == json_text(losses));
}

TEST_CASE("a member without a usable snapshot fetches one, even if the snapshots of its peers are corrupt too") {
  SimulatedMembers members(application<bank::Branch>(), 3, 1, {}, 1'200'000);
  TestClients test_clients(members, 3, 1);
  REQUIRE(wait(members, test_clients, [&] { return have_pruned(members); }));
  require_convergence(members, test_clients);
  for (const std::uint32_t corrupt_members : {1U, 3U}) {
    CAPTURE(corrupt_members);
    test_clients.on_member_crash(0);
    for (std::uint32_t i = 0; i < corrupt_members; ++i) corrupt_snapshots(members.at(i).disk());
    members.kill(0);
    members.start(0);
    // Keep the clients idle, so that no periodic snapshot replaces the corrupt ones.
    REQUIRE_MESSAGE(members.wait([&] {
      reopen_pending(members, test_clients);
      return is_close(members, 0);
    }),
                    members.describe());
    require_convergence(members, test_clients);
  }
}

HardState hard_state_of(SimulatedMembers& members, std::uint32_t member) {
  return must(load_hard_state(members.at(member).disk(), "/node"));
}

TEST_CASE("idle members replace their corrupt or deleted snapshots, and then survive a kill of all") {
  bool are_deleted = false;
  SUBCASE("corrupt") {}
  SUBCASE("deleted") {
    are_deleted = true;
  }
  SimulatedMembers members(application<bank::Branch>(), 3, 1, {}, 1'200'000);
  TestClients test_clients(members, 3, 1);
  REQUIRE(wait(members, test_clients, [&] { return have_pruned(members); }));
  require_convergence(members, test_clients);

  std::uint64_t newest_lost = 0;
  for (std::uint32_t i = 0; i < members.size(); ++i) {
    MemoryDisk& disk = members.at(i).disk();
    const std::vector<std::uint64_t> snapshots = must(list_snapshots(disk, "/node"));
    newest_lost = std::max(newest_lost, snapshots.front());
    if (are_deleted)
      for (const std::uint64_t index : snapshots) REQUIRE(disk.remove("/node/" + snapshot_name(index)));
    else
      corrupt_snapshots(disk);
  }
  const auto has_replaced = [&](std::uint32_t i) { return hard_state_of(members, i).snapshot_index > newest_lost; };
  REQUIRE(members.wait([&] { return has_replaced(0) && has_replaced(1) && has_replaced(2); }, 30'000'000'000));

  for (std::uint32_t i = 0; i < members.size(); ++i) test_clients.kill(i);
  for (std::uint32_t i = 0; i < members.size(); ++i) members.start(i);
  require_convergence(members, test_clients);
}

/// Three members that retain several segments, and have no budget for old snapshots.
struct ClusterWithHistory {
  explicit ClusterWithHistory(std::uint64_t every_bytes, std::uint64_t journal_bytes)
      : members(application<bank::Branch>(), 0, 1, {}, every_bytes) {
    members.before_starts([=](NodeConfig& config) {
      config.journal_kept_bytes = journal_bytes;
      config.snapshot_history_bytes = 0;
    });
    members.found(3, 1);
    clients.emplace(members, 3, 1);
  }
  std::uint64_t run_until(const std::function<bool()>& holds) {
    const auto reopened = wait(members, *clients, holds);
    REQUIRE_MESSAGE(reopened, members.describe());
    return *reopened;
  }

  SimulatedMembers members;
  std::optional<TestClients> clients;
};

TEST_CASE("the retained journal starts at a snapshot at every moment, and after power cuts") {
  ClusterWithHistory cluster(20'000, 3U << 20U);
  SimulatedMembers& members = cluster.members;
  std::vector<std::string> files;
  std::uint64_t changes = 0;
  cluster.run_until([&] {
    const std::vector<std::string> before = std::exchange(files, must(members.at(0).disk().list("/node")));
    if (files == before) return false;
    ++changes;
    if (changes % 13 == 0) {
      cluster.clients->kill(0);
      members.start(0);
    }
    REQUIRE(must(StoredHistory::read(members.at(0).disk(), "/node")).is_replayable());
    return hard_state_of(members, 0).oldest_segment_id > 6;
  });
  CHECK(must(StoredHistory::read(members.at(1).disk(), "/node")).segments.size() >= 3);
  require_convergence(members, *cluster.clients);
}

TEST_CASE("a member starts from the state of its clean stop, and lists it only after a majority confirms it") {
  ClusterWithHistory cluster(0, 0);
  SimulatedMembers& members = cluster.members;
  cluster.run_until([&] { return cluster.clients->replied() > 200; });
  REQUIRE(members.wait([&] { return members.poll_shutdown(0); }));
  cluster.clients->on_member_crash(0);
  members.stop(0);
  members.start(0);
  members.isolate(0);
  const std::uint64_t saved = must(list_snapshots(members.at(0).disk(), "/node")).at(0);
  CHECK(members.at(0).node().admin_handlers().metrics().contains(fmt::format("lockstep_snapshot_batch {}\n", saved)));
  cluster.clients->run_for(500'000'000);
  CHECK(hard_state_of(members, 0).snapshot_index == 0);
  members.fabric().heal();
  cluster.run_until([&] { return hard_state_of(members, 0).snapshot_index == saved; });
  require_convergence(members, *cluster.clients);
}

TEST_CASE("a member that has stopped cleanly can send the log before its unconfirmed snapshot") {
  ClusterWithHistory cluster(0, 0);
  SimulatedMembers& members = cluster.members;
  cluster.run_until([&] { return cluster.clients->replied() > 20; });
  cluster.clients->kill(2);
  cluster.run_until([&] { return hard_state_of(members, 0).newest_segment_id >= 7; });
  cluster.clients->kill(1);
  REQUIRE(members.wait([&] { return members.poll_shutdown(0); }));
  cluster.clients->on_member_crash(0);
  members.stop(0);
  members.start(0);
  const std::uint64_t saved = must(list_snapshots(members.at(0).disk(), "/node")).at(0);
  CHECK(must(cluster::read_saved_log(members.at(0).disk(), "/node", hard_state_of(members, 0), saved)).size() == saved);
  members.start(2);
  CHECK(cluster.run_until([&] { return hard_state_of(members, 0).snapshot_index == saved; }) == 0);
  members.start(1);
  require_convergence(members, *cluster.clients);
}

TEST_CASE("frequent snapshots leave the log that a follower needs") {
  ClusterWithHistory cluster(20'000, 1U << 30U);
  SimulatedMembers& members = cluster.members;
  cluster.run_until([&] { return cluster.clients->replied() > 20; });
  cluster.clients->kill(2);
  for (int i = 0; i < 5; ++i) {
    const std::uint64_t before = hard_state_of(members, 0).snapshot_index;
    cluster.run_until([&] { return hard_state_of(members, 0).snapshot_index > before; });
  }
  members.start(2);
  require_convergence(members, *cluster.clients);
  CHECK(hard_state_of(members, 2).oldest_segment_id == 1);  // An installed snapshot would have replaced the journal.
}

TEST_CASE("a member repairs an old segment that its start has skipped") {
  ClusterWithHistory cluster(20'000, 1U << 30U);
  SimulatedMembers& members = cluster.members;
  cluster.run_until([&] { return hard_state_of(members, 0).newest_segment_id >= 7; });
  require_convergence(members, *cluster.clients);
  members.at(0).disk().overwrite("/node/" + segment_name(2), 400'000, std::vector<std::byte>(20'000, std::byte{0x33}));
  bool has_snapshot = true;
  SUBCASE("in the background") {}
  SUBCASE("at once, if it must replay that segment") {
    corrupt_snapshots(members.at(0).disk());
    has_snapshot = false;
  }
  cluster.clients->kill(0);
  members.start(0);
  CHECK(members.status(0).has_value() == has_snapshot);
  REQUIRE(members.wait([&] { return reopen_pending(members, *cluster.clients) != 0; }));
  require_convergence(members, *cluster.clients);
}

TEST_CASE("a new member gets a snapshot if the leader has pruned only batch 1") {
  ClusterWithHistory cluster(0, 0);
  SimulatedMembers& members = cluster.members;
  // A clean stop takes a snapshot, and the next start begins a segment.
  const auto restart_all = [&] {
    for (std::uint32_t i = 0; i < 3; ++i) {
      REQUIRE(members.wait([&] { return members.poll_shutdown(i); }));
      cluster.clients->on_member_crash(i);
      members.stop(i);
      members.start(i);
    }
  };
  for (std::uint32_t i = 0; i < 3; ++i) members.isolate(i);
  cluster.clients->run_for(100'000'000);
  restart_all();
  members.fabric().heal();
  for (std::uint32_t i = 0; i < 3; ++i)
    cluster.run_until([&] { return hard_state_of(members, i).snapshot_index == 1; });
  restart_all();
  cluster.run_until([&] { return have_pruned(members); });
  require_convergence(members, *cluster.clients);
  SimulatedNode& leader = members.at(members.leader().value());
  REQUIRE(must(StoredHistory::read(leader.disk(), "/node")).first_index() == 2);

  const std::uint32_t added = members.join();
  const auto changer = leader.node().membership_changer();
  REQUIRE(changer->post({cluster::MembershipRequest::Kind::add, added + 1, SimulatedMembers::address(added)}));
  require_convergence(members, *cluster.clients);
  CHECK(hard_state_of(members, added).snapshot_index > 1);
}

TEST_CASE("a new member gets a snapshot only if the log took long to execute") {
  for (const bool is_slow : {false, true}) {
    CAPTURE(is_slow);
    ClusterWithHistory cluster(1U << 30U, 1U << 30U);
    SimulatedMembers& members = cluster.members;
    cluster.run_until([&] { return cluster.clients->replied() > 1000; });
    for (int round = 0; is_slow && round < 30; ++round) {
      for (std::uint32_t i = 0; i < 3; ++i) members.pause_executors(i, 130'000'000);
      cluster.clients->run_for(133'000'000);
    }
    require_convergence(members, *cluster.clients);
    const auto add = [&] {
      const std::uint32_t added = members.join();
      const auto changer = members.at(members.leader().value()).node().membership_changer();
      REQUIRE(changer->post({cluster::MembershipRequest::Kind::add, added + 1, SimulatedMembers::address(added)}));
      return added;
    };
    // The leader takes a snapshot for the first learner, although this short log is already on its way there.
    const std::uint32_t first = add();
    members.set_disk(first, SimulatedMembers::Pace::slow);
    require_convergence(members, *cluster.clients);
    CHECK((hard_state_of(members, members.leader().value()).snapshot_index != 0) == is_slow);
    const std::uint32_t second = add();
    require_convergence(members, *cluster.clients);
    CHECK((hard_state_of(members, second).oldest_segment_id != 1) == is_slow);
  }
}

/// While `offers_left` is not 0, replaces each message to node 1 with an offer of this member's newest snapshot.
class OfferingEngine final : public consensus::testing::ForwardingEngine {
 public:
  OfferingEngine(std::unique_ptr<consensus::Engine> engine, int& offers_left)
      : ForwardingEngine(std::move(engine)), offers_left_(offers_left) {}

  Result<void> snapshot_taken(std::uint64_t now_ms, consensus::Snapshot snapshot, consensus::Index trailing,
                              consensus::Update& update) override {
    newest_ = snapshot;
    return ForwardingEngine::snapshot_taken(now_ms, std::move(snapshot), trailing, update);
  }

 private:
  void after(std::uint64_t /*now_ms*/, consensus::Update& update) override {
    for (consensus::Message& message : update.messages) {
      if (message.peer != 1 || offers_left_ == 0) continue;
      message.body = consensus::InstallRequest{status().term, newest_.value()};
      --offers_left_;
    }
  }

  int& offers_left_;
  std::optional<consensus::Snapshot> newest_;
};

TEST_CASE("a repair completes if a snapshot is offered before any leader has reported its last index") {
  int offers_left = 0;
  const auto wrap = [&](auto engine) { return std::make_unique<OfferingEngine>(std::move(engine), offers_left); };
  SimulatedMembers members(application<bank::Branch>(), 3, 1, {.wrap = wrap}, 1'200'000);
  TestClients test_clients(members, 3, 1);
  REQUIRE(wait(members, test_clients, [&] { return have_pruned(members); }));
  require_convergence(members, test_clients);

  corrupt_snapshots(members.at(0).disk());
  test_clients.kill(0);
  test_clients.kill(2);
  REQUIRE(members.wait([&] { return members.status(1)->role != consensus::Role::leader; }));
  members.start(0);
  const auto lacks_only_leader = [&] {
    return members.at(0).node().admin_handlers().status(true).contains(R"("waiting for a leader")");
  };
  REQUIRE_MESSAGE(members.wait(lacks_only_leader), members.describe());

  offers_left = 2;  // The first offer arrives long before the next election timeout causes the second.
  REQUIRE_MESSAGE(members.wait([&] { return offers_left == 0; }), members.describe());
  REQUIRE(lacks_only_leader());

  members.start(2);
  require_convergence(members, test_clients);
}

}  // namespace lockstep::cluster_snapshots_test
