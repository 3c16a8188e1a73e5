// SPDX-License-Identifier: Apache-2.0
#include "cluster/membership/membership_changer.hpp"

#include <doctest/doctest.h>

#include "base/testing/results.hpp"

namespace lockstep::membership_changer_test {

using namespace lockstep::cluster;
using namespace lockstep::consensus;
using consensus::Index;
using consensus::Message;

using Kind = MembershipRequest::Kind;
using Outcome = MembershipReply::Outcome;

Membership voters(NodeId count) {
  Membership made;
  for (NodeId id = 1; id <= count; ++id)
    made.push_back({id, "10.0.0." + std::to_string(id) + ":7100", MemberRole::voter});
  return made;
}

/// An engine stub whose status is set by the test.
class StubEngine final : public Engine {
 public:
  StubEngine() {
    status_.role = Role::leader;
    status_.leader = 1;
    status_.term = 3;
    status_.settled = true;
    membership_ = voters(3);
  }
  Result<void> start(std::uint64_t, StoredState, Update&) override { return unexpected_call(); }
  Result<void> receive(std::uint64_t, Message, Update&) override { return unexpected_call(); }
  Result<void> persisted(std::uint64_t, Ticket, Update&) override { return unexpected_call(); }
  Result<void> installed(std::uint64_t, Update&) override { return unexpected_call(); }
  Result<void> timeout(std::uint64_t, Update&) override { return unexpected_call(); }
  Result<Index> submit(std::uint64_t, std::span<const consensus::Descriptor>, Update&) override {
    return unexpected_call();
  }
  Result<void> submit_committed(std::uint64_t, Index, const consensus::Descriptor&, Update&) override {
    return unexpected_call();
  }
  Result<Index> change_membership(std::uint64_t, const Membership&, Update&) override { return unexpected_call(); }
  Result<void> applied(std::uint64_t, Index, Update&) override { return unexpected_call(); }
  [[nodiscard]] Result<SnapshotMark> mark(Index) const override { return unexpected_call(); }
  Result<void> snapshot_taken(std::uint64_t, Snapshot, Index, Update&) override { return unexpected_call(); }
  Result<void> transfer(std::uint64_t, NodeId, Update&) override { return unexpected_call(); }
  Result<void> catch_up(std::uint64_t, NodeId, Update&) override { return unexpected_call(); }
  void hint(std::uint64_t, Update&) override {}
  [[nodiscard]] const Entry* entry(Index) const override { return nullptr; }
  void may_lead(bool) override {}
  void leader_gone(std::uint64_t, consensus::NodeId) override {}
  void start_recovery() override {}
  void limit_recovery_target(Term, Index) override {}
  [[nodiscard]] const Membership& membership() const override { return membership_; }
  [[nodiscard]] std::optional<PeerProgress> progress(NodeId) const override { return PeerProgress{0, catch_up_}; }

  using Engine::status_;
  Membership membership_;
  CatchUp catch_up_ = CatchUp::none;

 private:
  static std::unexpected<Error> unexpected_call() { return fail(ErrorCode::unsupported, "unexpected engine call"); }
};

/// A fake MembershipLog that records the calls made by MembershipChanger and can make them fail.
struct Log final : MembershipLog {
  Result<std::optional<Index>> change_members(const Membership& members, const OperatorName&) override {
    ++tries;
    if (rejection) return std::unexpected(*rejection);
    if (is_full) return std::nullopt;
    changed = members;
    return 100;
  }
  Result<void> transfer_leadership_to(NodeId node) override {
    transfer_target = node;
    ++transfers;
    return {};
  }
  Result<void> start_catch_up(NodeId learner) override {
    catch_ups.push_back(learner);
    return {};
  }
  int tries = 0;
  int transfers = 0;
  bool is_full = false;
  std::optional<Error> rejection;
  Membership changed;
  std::optional<NodeId> transfer_target;
  std::vector<NodeId> catch_ups;
};

struct Fixture {
  MembershipReply work(std::uint64_t request_id, std::uint64_t now_ms) {
    changer.work(now_ms, engine, log);
    return must(changer.reply(request_id));
  }
  std::uint64_t post(MembershipRequest request) { return must(changer.post(std::move(request))); }

  StubEngine engine;
  Log log;
  MembershipChanger changer{1};
};

std::string rejection_of(const Membership& members, const MembershipRequest& request) {
  const auto planned = plan_change(members, request);
  return planned ? "" : planned.error().message;
}

TEST_CASE("plan_change returns the new membership, or the reason why the request is invalid") {
  const auto added = must(plan_change(voters(3), {Kind::add, 4, "10.0.0.4:7100"}));
  CHECK(added.back() == Member{4, "10.0.0.4:7100", MemberRole::learner});
  CHECK(plan_change(added, {Kind::add, 4, "10.0.0.4:7100"}) == added);
  CHECK(rejection_of(added, {Kind::add, 4, "10.0.0.5:7100"}).find("already a member") != std::string::npos);
  CHECK(rejection_of(added, {Kind::add, 5, "10.0.0.4:7100"}).find("duplicate member address") != std::string::npos);
  CHECK(rejection_of(added, {Kind::add, 5, "nowhere"}).find("HOST:PORT") != std::string::npos);
  CHECK(rejection_of(added, {Kind::add, 64, "10.0.0.9:7100"}).find("1 to 63") != std::string::npos);
  const auto promoted = must(plan_change(added, {Kind::promote, 4}));
  CHECK(voter_count(promoted) == 4);
  CHECK(rejection_of(voters(3), {Kind::promote, 4}).find("add it first") != std::string::npos);
  const auto removed = must(plan_change(promoted, {Kind::remove, 2}));
  CHECK(find_member(removed, 2) == nullptr);
  CHECK(plan_change(removed, {Kind::remove, 2}) == removed);
}

TEST_CASE("shrinking below three voters requires --force-below-three, and the last voter cannot be removed") {
  CHECK(rejection_of(voters(3), {Kind::remove, 3}).find("--force-below-three") != std::string::npos);
  CHECK(plan_change(voters(3), {.kind = Kind::remove, .node = 3, .below_three = true}));
  CHECK(rejection_of(voters(2), {Kind::remove, 2}).find("--force-below-three") != std::string::npos);
  CHECK(plan_change(voters(2), {.kind = Kind::remove, .node = 2, .below_three = true}));
  CHECK_FALSE(plan_change(voters(1), {.kind = Kind::remove, .node = 1, .below_three = true}));
  Membership with_learner = voters(3);
  with_learner.push_back({4, "10.0.0.4:7100", MemberRole::learner});
  CHECK(plan_change(with_learner, {Kind::remove, 4}));  // Allowed: removing a learner leaves three voters.
}

TEST_CASE_FIXTURE(Fixture, "membership changes run one at a time and complete when applied") {
  const auto request_id = post({Kind::add, 4, "10.0.0.4:7100"});
  CHECK_FALSE(changer.post({Kind::promote, 2}));
  CHECK(work(request_id, 1).outcome == Outcome::waiting);
  CHECK(log.changed.size() == 4);
  engine.status_.commit_index = 100;
  engine.status_.applied_index = 99;
  CHECK(work(request_id, 2).outcome == Outcome::waiting);
  engine.status_.applied_index = 100;
  const auto reply = work(request_id, 3);
  CHECK(reply.outcome == Outcome::done);
  CHECK(reply.index == 100);
  CHECK(log.tries == 1);
  const auto next = post({Kind::remove, 9});
  CHECK(work(next, 4).outcome == Outcome::done);  // Removing a non-member succeeds at once.
  CHECK_FALSE(changer.reply(request_id));
  // Add an uncommitted entry. Even a request that changes nothing must wait until that entry is applied.
  engine.status_.last_index = 101;
  const auto last = post({Kind::remove, 9});
  CHECK(work(last, 5).outcome == Outcome::waiting);
  engine.status_.applied_index = 101;
  CHECK(work(last, 6).message == "no change needed");
}

TEST_CASE_FIXTURE(
    Fixture, "a follower redirects a membership change, and a leader deposed mid-change reports an unknown outcome") {
  engine.status_.role = Role::follower;
  engine.status_.leader = 2;
  const auto rejected = work(post({Kind::remove, 3}), 1);
  CHECK(rejected.outcome == Outcome::not_leader);
  CHECK(rejected.leader == 2);
  CHECK(rejected.message.find("10.0.0.2:7100") != std::string::npos);
  engine.status_.role = Role::leader;
  const auto request_id = post({Kind::add, 4, "10.0.0.4:7100"});
  CHECK(work(request_id, 2).outcome == Outcome::waiting);
  engine.status_.role = Role::follower;
  engine.status_.term = 4;
  engine.status_.applied_index = 100;  // Index 100 may now hold a different entry.
  CHECK(work(request_id, 3).outcome == Outcome::unknown);
}

TEST_CASE_FIXTURE(Fixture, "transient failures are retried and permanent failures are rejected immediately") {
  log.rejection = Error{ErrorCode::busy, "it has not caught up"};
  const auto request_id = post({Kind::add, 4, "10.0.0.4:7100"});
  CHECK(work(request_id, 1).outcome == Outcome::waiting);
  CHECK(work(request_id, 8'000).outcome == Outcome::waiting);
  const auto late = work(request_id, 8'001);
  CHECK(late.outcome == Outcome::rejected);
  CHECK(late.message == "it has not caught up");
  log.rejection = Error{ErrorCode::usage, "never"};
  CHECK(work(post({Kind::add, 4, "10.0.0.4:7100"}), 9'000).outcome == Outcome::rejected);
  log.rejection.reset();
  log.is_full = true;
  const auto full = post({Kind::add, 4, "10.0.0.4:7100"});
  CHECK(work(full, 9'001).outcome == Outcome::waiting);
  log.is_full = false;
  CHECK(work(full, 9'002).outcome == Outcome::waiting);
  CHECK(work(full, 19'002).outcome == Outcome::unknown);  // The commit times out.
}

TEST_CASE_FIXTURE(Fixture, "removing the leader transfers leadership and redirects the request") {
  engine.membership_ = voters(4);
  const auto request_id = post({Kind::remove, 1});
  // The stub engine never reports a transfer in progress, so each attempt counts as failed.
  for (int asked = 1; asked < MembershipChanger::Options().leadership_transfers; ++asked)
    CHECK(work(request_id, 1).outcome == Outcome::waiting);
  CHECK(work(request_id, 1).outcome == Outcome::rejected);
  CHECK(log.transfers == MembershipChanger::Options().leadership_transfers);
  CHECK(log.transfer_target == 0);
  const auto again = post({Kind::remove, 1});
  engine.status_.transferring_to = 2;
  CHECK(work(again, 2).outcome == Outcome::waiting);
  engine.status_.transferring_to = 0;
  engine.status_.role = Role::follower;
  engine.status_.leader = 2;
  const auto reply = work(again, 3);
  CHECK(reply.outcome == Outcome::not_leader);
  CHECK(reply.leader == 2);
  CHECK(log.tries == 0);
}

TEST_CASE_FIXTURE(Fixture, "leadership is transferred only to the requested voter") {
  CHECK(work(post({Kind::transfer, 9}), 1).outcome == Outcome::rejected);
  CHECK(work(post({Kind::transfer, 1}), 1).outcome == Outcome::done);
  CHECK_FALSE(log.transfer_target);
  const auto request_id = post({Kind::transfer, 3});
  engine.status_.transferring_to = 3;
  CHECK(work(request_id, 2).outcome == Outcome::waiting);
  CHECK(log.transfer_target == 3);
  engine.status_ = {.role = Role::follower, .term = 4, .leader = 3};
  CHECK(work(request_id, 3).outcome == Outcome::done);
}

TEST_CASE_FIXTURE(
    Fixture, "the leader catches up a lagging learner and retries if aborted, but not during a membership change") {
  engine.membership_.push_back({4, "10.0.0.4:7100", MemberRole::learner});
  changer.work(0, engine, log);
  CHECK(log.catch_ups.empty());  // The learner is up to date.
  engine.status_.last_index = 9;
  changer.work(1000, engine, log);
  CHECK(log.catch_ups == std::vector<NodeId>{4});
  engine.catch_up_ = CatchUp::running;
  changer.work(2000, engine, log);
  engine.catch_up_ = CatchUp::finished;
  changer.work(3000, engine, log);
  CHECK(log.catch_ups.size() == 1);
  engine.catch_up_ = CatchUp::aborted;
  changer.work(4000, engine, log);
  CHECK(log.catch_ups.size() == 2);
  log.rejection = Error{ErrorCode::busy, "a catch-up is under way"};
  (void)post({Kind::remove, 4});
  changer.work(4001, engine, log);
  changer.work(5000, engine, log);
  CHECK(log.catch_ups.size() == 2);
}

}  // namespace lockstep::membership_changer_test
