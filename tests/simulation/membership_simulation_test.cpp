// SPDX-License-Identifier: Apache-2.0
// Members come and go under load, and leaders die meanwhile: what was acknowledged stays, and all end alike.
#include <doctest/doctest.h>

#include <optional>

#include "bank.hpp"
#include "runtime/cluster/membership/membership_changer.hpp"
#include "tests/simulation/cluster_checks.hpp"

using namespace lockstep;
using namespace lockstep::testing;
using cluster::MembershipReply;
using cluster::MembershipRequest;
using Kind = MembershipRequest::Kind;
using Outcome = MembershipReply::Outcome;

namespace {

/// An operator, beside customers, and somebody who pulls the leader's plug now and then.
class Operator {
 public:
  explicit Operator(std::uint64_t seed)
      : random_(seed), members_(application<bank::Branch>(), 3, seed), test_clients_(members_, 3, seed) {}

  [[nodiscard]] SimulatedMembers& members() { return members_; }
  /// From now on the leader dies every so many steps on average, and comes back; 0: no more.
  void kill_leaders(std::uint64_t every_steps) { every_steps_ = every_steps; }

  template <class Condition>
  bool wait(Condition holds) {
    return members_.wait(
        [&] {
          trouble();
          test_clients_.act();
          return holds();
        },
        120'000'000'000);
  }

  /// Asks whoever leads, again and again, as an operator does whose command was refused for now.
  void change(const MembershipRequest& request) {
    std::optional<std::uint32_t> asked;
    std::uint64_t wish = 0;
    const bool is_done = wait([&] {
      if (asked && members_.is_up(*asked)) {
        const auto reply = members_.at(*asked).node().membership_changer()->reply(wish);
        if (reply && reply->outcome == Outcome::done) return true;
        if (reply && reply->outcome == Outcome::waiting) return false;
      }
      asked = members_.leader();
      if (!asked) return false;
      const auto posted = members_.at(*asked).node().membership_changer()->post(request);
      if (!posted) asked.reset();
      if (posted) wish = *posted;
      return false;
    });
    REQUIRE_MESSAGE(is_done, members_.describe());
  }

  std::uint32_t grow() {
    const std::uint32_t node = members_.join();
    take_in(node);
    return node;
  }
  void take_in(std::uint32_t node) {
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
    check_in_peace(members_, test_clients_);
    REQUIRE_MESSAGE(members_.complaint().empty(), members_.describe());
    CHECK(test_clients_.replied() > 0);
  }

 private:
  void trouble() {
    if (every_steps_ == 0 || random_() % every_steps_ != 0) return;
    if (down_) {
      members_.start(*down_);
      down_.reset();
      return;
    }
    const auto leader = members_.leader();
    if (!leader || leader == spared_) return;
    test_clients_.member_dies(*leader);
    members_.kill(*leader);
    down_ = leader;
  }

  std::mt19937_64 random_;
  SimulatedMembers members_;
  TestClients test_clients_;
  std::uint64_t every_steps_ = 0;
  std::optional<std::uint32_t> spared_;  ///< is about to be removed
  std::optional<std::uint32_t> down_;
};

}  // namespace

TEST_CASE("a member is replaced by an empty one under load") {
  for (std::uint64_t seed = 1; seed <= 3; ++seed) {
    CAPTURE(seed);
    Operator cluster(seed);
    REQUIRE(cluster.grow() == 3);
    cluster.remove(2);
    cluster.check_all();
  }
}

TEST_CASE("one that was removed comes again with an empty disk, and reads in its log that it was removed") {
  for (std::uint64_t seed = 1; seed <= 3; ++seed) {
    CAPTURE(seed);
    Operator cluster(seed);
    if (seed == 3) cluster.kill_leaders(2'000);
    cluster.grow();
    cluster.remove(2);
    cluster.members().join_again(2);
    cluster.take_in(2);
    cluster.check_all();
  }
}

TEST_CASE("a leader that is removed hands over, and the others go on") {
  Operator cluster(7);
  cluster.grow();
  REQUIRE(cluster.wait([&] { return cluster.members().leader().has_value(); }));
  cluster.remove(*cluster.members().leader());
  cluster.check_all();
}

TEST_CASE("three become five and three again while leaders die") {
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
