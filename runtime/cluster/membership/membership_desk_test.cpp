// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/membership/membership_desk.hpp"

#include <doctest/doctest.h>

#include <algorithm>

using namespace lockstep;
using namespace lockstep::cluster;
using namespace lockstep::consensus;

namespace {

using Kind = MembershipRequest::Kind;
using Outcome = MembershipAnswer::Outcome;

Membership voters(NodeId count) {
  Membership made;
  for (NodeId id = 1; id <= count; ++id)
    made.push_back({id, "10.0.0." + std::to_string(id) + ":7100", MemberRole::voter});
  return made;
}

/// An engine that stands as the test says; nobody drives it.
class StandingEngine final : public Engine {
 public:
  StandingEngine() {
    status_.role = Role::leader;
    status_.leader = 1;
    status_.term = 3;
    status_.settled = true;
    membership_ = voters(3);
  }
  Result<void> start(std::uint64_t, StoredState, Update&) override { return unasked(); }
  Result<void> receive(std::uint64_t, Message, Update&) override { return unasked(); }
  Result<void> persisted(std::uint64_t, Ticket, Update&) override { return unasked(); }
  Result<void> installed(std::uint64_t, Update&) override { return unasked(); }
  Result<void> timeout(std::uint64_t, Update&) override { return unasked(); }
  Result<Index> submit(std::uint64_t, std::span<const Descriptor>, Update&) override { return unasked(); }
  Result<Index> change_membership(std::uint64_t, const Membership&, Update&) override { return unasked(); }
  Result<void> applied(std::uint64_t, Index, Update&) override { return unasked(); }
  [[nodiscard]] Result<SnapshotMark> mark(Index) const override { return unasked(); }
  Result<void> snapshot_taken(std::uint64_t, Snapshot, Index, Update&) override { return unasked(); }
  Result<void> transfer(std::uint64_t, NodeId, Update&) override { return unasked(); }
  Result<void> catch_up(std::uint64_t, NodeId, Update&) override { return unasked(); }
  void hint(std::uint64_t, Update&) override {}
  void may_lead(bool) override {}
  void limit_limbo(Term, Index) override {}
  [[nodiscard]] const Status& status() const override { return status_; }
  [[nodiscard]] const Membership& membership() const override { return membership_; }
  [[nodiscard]] std::optional<PeerProgress> progress(NodeId) const override { return PeerProgress{0, catch_up_}; }

  Status status_;
  Membership membership_;
  CatchUp catch_up_ = CatchUp::none;

 private:
  static std::unexpected<Error> unasked() { return fail(ErrorCode::unsupported, "a desk does not ask for this"); }
};

/// What the desk has done, and whether it may.
struct Log final : MembershipLog {
  Result<std::optional<Index>> change_members(const Membership& members) override {
    ++tries;
    if (refusal) return std::unexpected(*refusal);
    if (is_full) return std::nullopt;
    changed = members;
    return 100;
  }
  Result<void> hand_over_to(NodeId node) override {
    handed_to = node;
    ++handovers;
    return {};
  }
  Result<void> bring_up(NodeId learner) override {
    brought_up.push_back(learner);
    return {};
  }
  int tries = 0;
  int handovers = 0;
  bool is_full = false;
  std::optional<Error> refusal;
  Membership changed;
  std::optional<NodeId> handed_to;
  std::vector<NodeId> brought_up;
};

struct Bench {
  MembershipAnswer work(std::uint64_t wish, std::uint64_t now_ms) {
    desk.work(now_ms, engine, log);
    const auto answer = desk.answer(wish);
    REQUIRE(answer);
    return *answer;
  }
  std::uint64_t post(MembershipRequest request) {
    const auto wish = desk.post(std::move(request));
    REQUIRE(wish);
    return *wish;
  }

  StandingEngine engine;
  Log log;
  MembershipDesk desk{1};
};

std::string refusal_of(const Membership& members, const MembershipRequest& request) {
  const auto planned = plan_change(members, request);
  return planned ? "" : planned.error().message;
}

}  // namespace

TEST_CASE("a change of the members is planned, or refused with what to do") {
  const auto added = plan_change(voters(3), {Kind::add, 4, "10.0.0.4:7100"});
  REQUIRE(added);
  CHECK(added->back() == Member{4, "10.0.0.4:7100", MemberRole::learner});
  CHECK(plan_change(*added, {Kind::add, 4, "10.0.0.4:7100"}) == *added);
  CHECK(refusal_of(*added, {Kind::add, 4, "10.0.0.5:7100"}).find("a member already") != std::string::npos);
  CHECK(refusal_of(*added, {Kind::add, 5, "10.0.0.4:7100"}).find("one address") != std::string::npos);
  CHECK(refusal_of(*added, {Kind::add, 5, "nowhere"}).find("HOST:PORT") != std::string::npos);
  CHECK(refusal_of(*added, {Kind::add, 64, "10.0.0.9:7100"}).find("1 to 63") != std::string::npos);
  const auto promoted = plan_change(*added, {Kind::promote, 4});
  REQUIRE(promoted);
  CHECK(voter_count(*promoted) == 4);
  CHECK(refusal_of(voters(3), {Kind::promote, 4}).find("add it first") != std::string::npos);
  const auto removed = plan_change(*promoted, {Kind::remove, 2});
  REQUIRE(removed);
  CHECK(find_member(*removed, 2) == nullptr);
  CHECK(plan_change(*removed, {Kind::remove, 2}) == *removed);
}

TEST_CASE("fewer than three voters are left only by force, and fewer than two never") {
  CHECK(refusal_of(voters(3), {Kind::remove, 3}).find("--force-below-three") != std::string::npos);
  CHECK(plan_change(voters(3), {.kind = Kind::remove, .node = 3, .below_three = true}));
  CHECK_FALSE(plan_change(voters(2), {.kind = Kind::remove, .node = 2, .below_three = true}));
  Membership with_learner = voters(3);
  with_learner.push_back({4, "10.0.0.4:7100", MemberRole::learner});
  CHECK(plan_change(with_learner, {Kind::remove, 4}));  // a learner is no voter less
}

TEST_CASE("a change is done when it is committed and executed, and one at a time") {
  Bench bench;
  const auto wish = bench.post({Kind::add, 4, "10.0.0.4:7100"});
  CHECK_FALSE(bench.desk.post({Kind::promote, 2}));
  CHECK(bench.work(wish, 1).outcome == Outcome::waiting);
  CHECK(bench.log.changed.size() == 4);
  bench.engine.status_.commit_index = 100;
  bench.engine.status_.applied_index = 99;
  CHECK(bench.work(wish, 2).outcome == Outcome::waiting);
  bench.engine.status_.applied_index = 100;
  const auto answer = bench.work(wish, 3);
  CHECK(answer.outcome == Outcome::done);
  CHECK(answer.index == 100);
  CHECK(bench.log.tries == 1);
  const auto next = bench.post({Kind::remove, 9});
  CHECK(bench.work(next, 4).outcome == Outcome::done);  // it is none already
  CHECK_FALSE(bench.desk.answer(wish));
  bench.engine.status_.last_index = 101;  // in which it may be so
  const auto last = bench.post({Kind::remove, 9});
  CHECK(bench.work(last, 5).outcome == Outcome::waiting);
  bench.engine.status_.applied_index = 101;
  CHECK(bench.work(last, 6).message == "it is so already");
}

TEST_CASE("one that does not lead says who does, and one that lost leadership does not know what comes of it") {
  Bench bench;
  bench.engine.status_.role = Role::follower;
  bench.engine.status_.leader = 2;
  const auto refused = bench.work(bench.post({Kind::remove, 3}), 1);
  CHECK(refused.outcome == Outcome::not_leader);
  CHECK(refused.leader == 2);
  CHECK(refused.message.find("10.0.0.2:7100") != std::string::npos);
  bench.engine.status_.role = Role::leader;
  const auto wish = bench.post({Kind::add, 4, "10.0.0.4:7100"});
  CHECK(bench.work(wish, 2).outcome == Outcome::waiting);
  bench.engine.status_.role = Role::follower;
  bench.engine.status_.term = 4;
  bench.engine.status_.applied_index = 100;  // perhaps of another entry
  CHECK(bench.work(wish, 3).outcome == Outcome::unknown);
}

TEST_CASE("what cannot be done this moment is tried for a while, what cannot be done at all is refused at once") {
  Bench bench;
  bench.log.refusal = Error{ErrorCode::busy, "it has not caught up"};
  const auto wish = bench.post({Kind::add, 4, "10.0.0.4:7100"});
  CHECK(bench.work(wish, 1).outcome == Outcome::waiting);
  CHECK(bench.work(wish, 8'000).outcome == Outcome::waiting);
  const auto late = bench.work(wish, 8'001);
  CHECK(late.outcome == Outcome::refused);
  CHECK(late.message == "it has not caught up");
  bench.log.refusal = Error{ErrorCode::usage, "never"};
  CHECK(bench.work(bench.post({Kind::add, 4, "10.0.0.4:7100"}), 9'000).outcome == Outcome::refused);
  bench.log.refusal.reset();
  bench.log.is_full = true;
  const auto full = bench.post({Kind::add, 4, "10.0.0.4:7100"});
  CHECK(bench.work(full, 9'001).outcome == Outcome::waiting);
  bench.log.is_full = false;
  CHECK(bench.work(full, 9'002).outcome == Outcome::waiting);
  CHECK(bench.work(full, 19'002).outcome == Outcome::unknown);  // nobody answers
}

TEST_CASE("a leader that is to be removed hands over, and sends to who leads then") {
  Bench bench;
  bench.engine.membership_ = voters(4);
  const auto wish = bench.post({Kind::remove, 1});
  // Nobody takes over: transferring_to is 0.
  for (int asked = 1; asked < MembershipDesk::Options().hand_overs; ++asked)
    CHECK(bench.work(wish, 1).outcome == Outcome::waiting);
  CHECK(bench.work(wish, 1).outcome == Outcome::refused);
  CHECK(bench.log.handovers == MembershipDesk::Options().hand_overs);
  CHECK(bench.log.handed_to == 0);
  const auto again = bench.post({Kind::remove, 1});
  bench.engine.status_.transferring_to = 2;
  CHECK(bench.work(again, 2).outcome == Outcome::waiting);
  bench.engine.status_.transferring_to = 0;
  bench.engine.status_.role = Role::follower;
  bench.engine.status_.leader = 2;
  const auto answer = bench.work(again, 3);
  CHECK(answer.outcome == Outcome::not_leader);
  CHECK(answer.leader == 2);
  CHECK(bench.log.tries == 0);
}

TEST_CASE("leadership goes to the voter that is named, and to no other") {
  Bench bench;
  CHECK(bench.work(bench.post({Kind::transfer, 9}), 1).outcome == Outcome::refused);
  CHECK(bench.work(bench.post({Kind::transfer, 1}), 1).outcome == Outcome::done);
  CHECK_FALSE(bench.log.handed_to);
  const auto wish = bench.post({Kind::transfer, 3});
  bench.engine.status_.transferring_to = 3;
  CHECK(bench.work(wish, 2).outcome == Outcome::waiting);
  CHECK(bench.log.handed_to == 3);
  bench.engine.status_ = {.role = Role::follower, .term = 4, .leader = 3};
  CHECK(bench.work(wish, 3).outcome == Outcome::done);
}

TEST_CASE(
    "learners are brought up to date one after the other, again when that was given up, and not while a change waits") {
  Bench bench;
  bench.engine.membership_.push_back({4, "10.0.0.4:7100", MemberRole::learner});
  bench.desk.work(0, bench.engine, bench.log);
  CHECK(bench.log.brought_up.empty());  // it lacks nothing
  bench.engine.status_.last_index = 9;
  bench.desk.work(1000, bench.engine, bench.log);
  CHECK(bench.log.brought_up == std::vector<NodeId>{4});
  bench.engine.catch_up_ = CatchUp::running;
  bench.desk.work(2000, bench.engine, bench.log);
  bench.engine.catch_up_ = CatchUp::finished;
  bench.desk.work(3000, bench.engine, bench.log);
  CHECK(bench.log.brought_up.size() == 1);
  bench.engine.catch_up_ = CatchUp::aborted;
  bench.desk.work(4000, bench.engine, bench.log);
  CHECK(bench.log.brought_up.size() == 2);
  bench.log.refusal = Error{ErrorCode::busy, "a catch-up is under way"};
  (void)bench.post({Kind::remove, 4});
  bench.desk.work(4001, bench.engine, bench.log);
  bench.desk.work(5000, bench.engine, bench.log);
  CHECK(bench.log.brought_up.size() == 2);
}
