// SPDX-License-Identifier: Apache-2.0
// Tests membership changes under load and leader crashes.
#include <doctest/doctest.h>

#include <optional>

#include "bank.hpp"
#include "cluster/membership/membership_changer.hpp"
#include "tests/simulation/cluster_checks.hpp"

namespace lockstep::membership_simulation_test {

using namespace lockstep::testing;
using cluster::MembershipReply;
using cluster::MembershipRequest;
using Kind = MembershipRequest::Kind;
using Outcome = MembershipReply::Outcome;

/// Performs membership changes while running clients and optionally crashing leaders.
class Operator {
 public:
  explicit Operator(std::uint64_t seed)
      : random_(seed), members_(application<bank::Branch>(), 3, seed), test_clients_(members_, 3, seed) {}

  [[nodiscard]] SimulatedMembers& members() { return members_; }
  void kill(std::uint32_t member) { test_clients_.kill(member); }
  /// Alternately kills the leader and restarts it, on average every `every_steps` steps. 0 disables this.
  void kill_leaders(std::uint64_t every_steps) { every_steps_ = every_steps; }

  template <class Condition>
  bool wait(Condition holds) {
    return members_.wait(
        [&] {
          inject_fault();
          test_clients_.act();
          return holds();
        },
        120'000'000'000);
  }

  /// Retries `request` on the current leader until it succeeds.
  void change(const MembershipRequest& request) {
    std::optional<std::uint32_t> asked;
    std::uint64_t request_id = 0;
    const bool is_done = wait([&] {
      if (asked && members_.is_up(*asked)) {
        const auto reply = members_.at(*asked).node().membership_changer()->reply(request_id);
        if (reply && reply->outcome == Outcome::done) return true;
        if (reply && reply->outcome == Outcome::waiting) return false;
      }
      asked = members_.leader();
      if (!asked) return false;
      const auto posted = members_.at(*asked).node().membership_changer()->post(request);
      if (!posted) asked.reset();
      if (posted) request_id = *posted;
      return false;
    });
    REQUIRE_MESSAGE(is_done, members_.describe());
  }

  std::uint32_t grow() {
    const std::uint32_t node = members_.join();
    add_and_promote(node);
    return node;
  }
  void add_and_promote(std::uint32_t node) {
    change({Kind::add, node + 1, SimulatedMembers::address(node)});
    change({.kind = Kind::promote, .node = node + 1});
  }

  void remove(std::uint32_t node) {
    if (down_ == node) {
      members_.start(node);
      down_.reset();
    }
    members_.may_end(node);
    spared_ = node;
    change({.kind = Kind::remove, .node = node + 1});
    REQUIRE_MESSAGE(wait([&] { return members_.has_failed(node); }), members_.describe());
    CHECK(members_.at(node).node().failure().message.find("was removed from the cluster") != std::string::npos);
    members_.kill(node);
    CHECK_FALSE(members_.start(node, true));
    CHECK(members_.at(node).rejection().find("was removed") != std::string::npos);
    members_.retire(node);
    spared_.reset();
  }

  void check_all() {
    kill_leaders(0);
    if (down_) members_.start(*down_);
    down_.reset();
    require_convergence(members_, test_clients_);
    CHECK(test_clients_.replied() > 0);
  }

 private:
  void inject_fault() {
    if (every_steps_ == 0 || random_() % every_steps_ != 0) return;
    if (down_) {
      members_.start(*down_);
      down_.reset();
      return;
    }
    const auto leader = members_.leader();
    if (!leader || leader == spared_) return;
    test_clients_.kill(*leader);
    down_ = leader;
  }

  std::mt19937_64 random_;
  SimulatedMembers members_;
  TestClients test_clients_;
  std::uint64_t every_steps_ = 0;
  std::optional<std::uint32_t> spared_;  ///< The member being removed, which the test must not crash.
  std::optional<std::uint32_t> down_;
};

TEST_CASE("a member is replaced under load by a new node with an empty disk") {
  for (std::uint64_t seed = 1; seed <= 3; ++seed) {
    CAPTURE(seed);
    Operator cluster(seed);
    REQUIRE(cluster.grow() == 3);
    cluster.remove(2);
    cluster.check_all();
  }
}

TEST_CASE("a removed member can rejoin with an empty disk even though the log it replays contains its removal") {
  for (std::uint64_t seed = 1; seed <= 3; ++seed) {
    CAPTURE(seed);
    Operator cluster(seed);
    if (seed == 3) cluster.kill_leaders(2'000);
    cluster.grow();
    cluster.remove(2);
    cluster.members().join_again(2);
    cluster.add_and_promote(2);
    cluster.check_all();
  }
}

TEST_CASE("a new member catches up from a leader that is not an initial member") {
  Operator cluster(1);
  REQUIRE(cluster.wait([&] { return cluster.members().oracle().committed_index() > 50; }));
  cluster.change({.kind = Kind::transfer, .node = cluster.grow() + 1});
  cluster.grow();
  cluster.check_all();
}

TEST_CASE("a removal that would leave no quorum is rejected, and that of a lost member is not") {
  Operator cluster(1);
  SimulatedMembers& members = cluster.members();
  cluster.grow();
  cluster.grow();
  cluster.change({.kind = Kind::transfer, .node = 1});
  for (const std::uint32_t lost : {1U, 2U}) cluster.kill(lost);
  const consensus::Index killed_at = members.oracle().committed_index();
  REQUIRE(cluster.wait([&] { return members.oracle().committed_index() > killed_at + 50; }));

  auto& changer = *members.at(0).node().membership_changer();
  const std::uint64_t removal = must(changer.post({.kind = Kind::remove, .node = 5}));
  const consensus::Index before = members.oracle().committed_index();
  REQUIRE(cluster.wait([&] { return changer.reply(removal)->outcome != Outcome::waiting; }));
  CHECK(changer.reply(removal)->outcome == Outcome::rejected);
  CHECK(changer.reply(removal)->message.contains("only 2 of the 4 voters"));
  CHECK(members.oracle().committed_index() > before + 100);

  cluster.change({.kind = Kind::remove, .node = 2});
}

TEST_CASE("removing the leader transfers leadership") {
  Operator cluster(7);
  cluster.grow();
  REQUIRE(cluster.wait([&] { return cluster.members().leader().has_value(); }));
  cluster.remove(*cluster.members().leader());
  cluster.check_all();
}

TEST_CASE("a cluster grows to five members and shrinks to three during leader crashes") {
  for (std::uint64_t seed = 1; seed <= 4; ++seed) {
    CAPTURE(seed);
    Operator cluster(seed);
    cluster.kill_leaders(2'000);
    cluster.grow();
    cluster.grow();
    cluster.remove(0);
    cluster.remove(1);
    cluster.check_all();
  }
}

}  // namespace lockstep::membership_simulation_test
