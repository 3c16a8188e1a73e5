// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include "cluster/consensus/testing/engine_group.hpp"
#include "cluster/consensus/testing/lone_engine.hpp"

namespace lockstep::raft_engine_test {

using namespace lockstep::consensus;
using namespace lockstep::consensus::testing;
using consensus::Index;
using consensus::Message;
using consensus::unknown_recovery_target;

void start_all(EngineGroup& group, NodeId count) {
  for (NodeId id = 1; id <= count; ++id) group.add(id, bootstrap_state(voters(count)));
}

/// Returns a new group of `count` voters, which node 1 leads.
EngineGroup elected_group(NodeId count) {
  EngineGroup group({});
  start_all(group, count);
  group.elect(1);
  return group;
}

Snapshot snapshot_at(Index index, Term term, const Membership& members) {
  return {{index, term, 1, members}, std::vector<std::byte>(3, std::byte{7})};
}

TEST_CASE("a new leader appends a no-op entry and is ready for requests after applying it") {
  EngineGroup group = elected_group(3);
  CHECK(group[1].status().last_index == 2);
  CHECK(group[1].status().settled);
  // Once elected, node 2 appends a no-op entry even though it has no uncommitted entries.
  for (const NodeId id : {NodeId{2}, NodeId{3}}) group.restart(id);
  group.elect(2);
  CHECK(group[2].status().last_index == 3);
  CHECK(group[2].status().settled);
  CHECK(!group[1].status().settled);
}

TEST_CASE("an entry stored by a quorum of followers commits before the leader has stored it") {
  EngineGroup group = elected_group(3);
  group.hold_disk(1, true);
  REQUIRE(group.submit(1, 5) == Index{3});
  CHECK(group[1].status().durable_index == 2);
  CHECK(group[1].status().commit_index == 3);
  CHECK(group[1].status().applied_index == 3);
}

/// Fixture: the newly elected leader of three voters, after its initial no-op entry has become durable.
struct Elected {
  Elected() { leader.persisted(begun.appends.at(0).ticket); }
  LoneEngine leader{bootstrap_state(voters(3))};
  const Update begun = leader.elect(2);
  const Term term = leader.status().term;
};

TEST_CASE_FIXTURE(Elected, "hint() sends the commit index to an idle follower") {
  leader.receive(2, AppendReply{term, 0, 2});
  REQUIRE(leader.status().commit_index == 2);
  Update update;
  leader->hint(leader.now_ms(), update);
  CHECK(sent<AppendRequest>(update, 2) == AppendRequest{term, 2, term, 2, {}});
  CHECK(update.messages.size() == 1);  // Nothing is sent to node 3, which has not acknowledged any entry yet.
}

TEST_CASE("a busy leader whose driver sends the entries makes few requests, but one for each heartbeat of each peer") {
  RaftOptions options = options_of(1, {});
  options.in_flight_entries = 0;
  LoneEngine leader(options, bootstrap_state(voters(3)));
  leader.persisted(leader.elect(2).appends.at(0).ticket);
  leader.receive(2, AppendReply{leader.status().term, 0, 2});  // Node 3 stays silent, so libraft probes it.

  constexpr std::uint32_t heartbeats = 8;
  std::uint32_t requests[4] = {};
  for (std::uint32_t ms = 0; ms != heartbeats * options.heartbeat_ms; ++ms) {
    leader.pass(1);
    for (const Message& message : leader.submit(1).messages) ++requests[message.peer];
  }
  CHECK(requests[2] == 3 * heartbeats);
  CHECK(requests[3] == heartbeats);
}

TEST_CASE_FIXTURE(Elected, "a slow follower receives the commit index after it catches up") {
  CHECK(leader.receive(2, AppendReply{term, 0, 2}).messages.empty());  // Commits the entry.
  REQUIRE(leader.status().commit_index == 2);
  const Update hinted = leader.receive(3, AppendReply{term, 0, 2});
  CHECK(sent<AppendRequest>(hinted, 3) == AppendRequest{term, 2, term, 2, {}});
  CHECK(hinted.messages.size() == 1);
  CHECK(leader.receive(3, AppendReply{term, 0, 2}).messages.empty());  // The commit index is sent only once.
}

TEST_CASE_FIXTURE(Elected, "the commit index is not sent separately to a follower that still lacks entries") {
  leader.receive(2, AppendReply{term, 0, 2});
  leader.submit(1);
  const Update reply = leader.receive(3, AppendReply{term, 0, 2});
  for (const Message& message : reply.messages) {
    const auto* const request = std::get_if<AppendRequest>(&message.body);
    CHECK((request == nullptr || !request->entries.empty()));
  }
}

TEST_CASE("malformed messages are rejected without changing state") {
  LoneEngine follower(bootstrap_state(voters(3)));
  Update update;
  Membership twice = voters(2);
  twice[1].id = 1;
  const std::vector<Message> messages{
      {2, AppendRequest{0, 0, 0, 0, {}}},
      {2, AppendRequest{2, 5, 0, 0, {}}},
      {2, AppendRequest{2, 1, 1, 0, batch_entries(3, 1)}},
      {2, AppendRequest{2, 1, 1, 0, {membership_entry(2, {})}}},
      {2, AppendRequest{2, 1, 1, 0, {membership_entry(2, twice)}}},
      {2, AppendReply{2, 4, 4}},
      {2, VoteRequest{3, 4, 0, false, false}},
      {2, InstallRequest{2, snapshot_at(9, 3, voters(3))}},
      {1, VoteReply{1, true, false}},
      {0, VoteReply{1, true, false}},
  };
  for (const Message& message : messages) {
    const auto rejected = follower->receive(0, message, update);
    CHECK(rejected.error().code == ErrorCode::corrupt);
  }
  CHECK(follower.status().term == 1);
  CHECK(update.messages.empty());
  CHECK(!update.vote);
}

TEST_CASE("a request from a stale leader gets a reply with the current term and no uninitialised fields") {
  StoredState state = bootstrap_state(voters(3));
  state.vote.term = 6;
  LoneEngine follower(state);
  CHECK(sent<AppendReply>(follower.receive(2, AppendRequest{5, 4, 3, 4, {}}), 2) == AppendReply{6, 4, 3});
  CHECK(sent<AppendReply>(follower.receive(2, InstallRequest{5, snapshot_at(4, 3, voters(3))}), 2) ==
        AppendReply{6, 0, 0});
}

TEST_CASE("a second leader in a term or a conflict with a committed entry is fatal") {
  Update update;
  LoneEngine leader(bootstrap_state(voters(3)));
  leader.elect(2);
  CHECK(leader->receive(leader.now_ms(), {3, AppendRequest{leader.status().term, 1, 1, 1, {}}}, update).error().code ==
        ErrorCode::diverged);
  CHECK(leader->timeout(leader.now_ms(), update).error().code == ErrorCode::diverged);

  LoneEngine follower(bootstrap_state(voters(3)));
  follower.receive(2, AppendRequest{2, 1, 1, 3, batch_entries(2, 2)});
  CHECK(follower->receive(0, {3, AppendRequest{3, 2, 3, 2, {}}}, update).error().code == ErrorCode::diverged);
}

TEST_CASE("a follower ignores a second snapshot while installing the first") {
  LoneEngine follower(bootstrap_state(voters(3)));
  const Membership four = [] {
    Membership members = voters(3);
    members.push_back({4, "node-4", MemberRole::learner});
    return members;
  }();
  const Snapshot snapshot{{50, 2, 40, four}, std::vector<std::byte>(9, std::byte{1})};
  const Update install = follower.receive(2, InstallRequest{3, snapshot});
  CHECK(install.install == snapshot);
  CHECK(follower.status().installing);
  CHECK(follower.status().commit_index == 1);
  const Update second = follower.receive(2, InstallRequest{3, {{60, 3, 40, four}, {}}});
  CHECK(!second.install);
  Update update;
  REQUIRE(follower->installed(0, update));
  CHECK(sent<AppendReply>(update, 2) == AppendReply{3, 0, 50});
  CHECK(follower->membership() == four);
  CHECK(follower.status().applied_index == 50);
  CHECK(follower.status().commit_index == 50);
  const Update entries = follower.receive(2, AppendRequest{3, 50, 2, 51, batch_entries(3, 2)});
  CHECK(entries.appends.at(0).first_index == 51);
  follower.persisted(entries.appends.at(0).ticket);
  follower.applied(51);
  CHECK(follower->mark(51)->membership == four);
}

TEST_CASE_FIXTURE(Elected, "a leader sends its snapshot to a follower that needs compacted entries") {
  const Update submitted = leader.submit(8);
  leader.persisted(submitted.appends.at(0).ticket);
  leader.receive(2, AppendReply{term, 0, 10});
  REQUIRE(leader.status().commit_index == 10);
  leader.applied(10);
  const Snapshot snapshot{*leader->mark(10), std::vector<std::byte>(5, std::byte{3})};
  Update update;
  REQUIRE(leader->snapshot_taken(leader.now_ms(), snapshot, 2, update));
  const Update offered = leader.receive(3, AppendReply{term, 1, 0});
  CHECK(sent<InstallRequest>(offered, 3) == InstallRequest{term, snapshot});
}

TEST_CASE("a membership change must alter one member, promote only a caught-up learner and leave no follower alone") {
  EngineGroup group = elected_group(3);
  Membership members = voters(3);
  members.push_back({4, "node-4", MemberRole::voter});
  CHECK(group.change(1, members).error().code == ErrorCode::usage);
  CHECK(group.change(1, voters(5)).error().code == ErrorCode::usage);
  CHECK(group.change(2, voters(2)).error().code == ErrorCode::busy);
  members.back().role = MemberRole::learner;
  REQUIRE(group.change(1, members));
  members.back().role = MemberRole::voter;
  CHECK(group.change(1, members).error().code == ErrorCode::busy);
  group.add(4, {});
  group.pass(500);
  REQUIRE(group.change(1, members));
  CHECK(group[4].membership() == members);
  CHECK(group[1].progress(4)->match_index == group[1].status().last_index);

  EngineGroup pair({});
  start_all(pair, 2);
  pair.elect(1);
  CHECK(pair.change(1, {voters(2)[1]}).error().code == ErrorCode::usage);
  REQUIRE(pair.change(1, voters(1)));
  CHECK(pair[1].status().commit_index == pair[1].status().last_index);
}

TEST_CASE("a membership change that alters no member or two members is rejected") {
  EngineGroup group = elected_group(5);
  Membership replaced = voters(5);
  replaced.back() = {6, "node-6", MemberRole::learner};
  Membership demoted = voters(5);
  demoted[3].role = demoted[4].role = MemberRole::learner;
  for (const Membership& next : {voters(5), voters(3), replaced, demoted})
    check_error(group.change(1, next), ErrorCode::usage, "exactly one member");
  CHECK(group[1].membership() == voters(5));
}

TEST_CASE("after a promotion, only the removal of the new voter is accepted until it has stored the entry") {
  EngineGroup group({});
  Membership members = voters(4);
  members.back().role = MemberRole::learner;
  for (NodeId id = 1; id <= 4; ++id) group.add(id, bootstrap_state(members));
  group.elect(1);
  group.pass(500);
  group.cut(1, 4);
  const Index promotion = must(group.change(1, voters(4)));
  REQUIRE(group[1].status().commit_index == promotion);
  Membership without_third = voters(4);
  without_third.erase(without_third.begin() + 2);
  check_error(group.change(1, without_third), ErrorCode::busy, "has not yet stored the entry");
  SUBCASE("the voter returns") {
    group.heal(1, 4);
    group.pass(500);
    CHECK(group.change(1, without_third));
  }
  SUBCASE("the voter is removed") {
    CHECK(group.change(1, voters(3)));
  }
}

TEST_CASE("catch_up() rejects a voter and a node that is not a member") {
  LoneEngine engine(bootstrap_state(voters(3)));
  engine.elect(2);
  Update update;
  for (NodeId id = 1; id <= 4; ++id)
    check_error(engine->catch_up(engine.now_ms(), id, update), ErrorCode::usage, "not a non-voting peer");
}

TEST_CASE("only the new leader accepts submissions after a leadership transfer") {
  EngineGroup group = elected_group(3);
  REQUIRE(group.transfer(1, 3));
  CHECK(group.leads(3));
  CHECK(group.submit(1, 1).error().code == ErrorCode::busy);
  REQUIRE(group.submit(3, 1));
}

TEST_CASE("a node barred from leading votes but does not campaign") {
  EngineGroup group({});
  start_all(group, 3);
  group[1].may_lead(false);
  group[2].may_lead(false);
  group.cut(1, 3);
  group.cut(2, 3);
  group.pass(3000);
  CHECK(!group.has_leader());
  CHECK(group[1].status().term == 1);
  group.heal(1, 3);
  group.pass(1000);
  CHECK(group.leads(3));
  group[1].may_lead(true);
  group.cut(1, 3);
  group.pass(3000);
  CHECK(group.leads(1));
}

TEST_CASE("a node that lost log entries votes only for candidates whose logs cover the lost range") {
  StoredState state = bootstrap_state(voters(3));
  state.vote.term = 4;
  for (const Entry& entry : batch_entries(4, 2)) state.entries.push_back(entry);
  state.recovery_target_index = 5;
  LoneEngine node(state);
  CHECK(node.status().recovering);
  CHECK(!sent<VoteReply>(node.receive(2, VoteRequest{5, 4, 4, true, false}), 2).granted);
  CHECK(!sent<VoteReply>(node.receive(2, VoteRequest{5, 4, 4, false, false}), 2).granted);
  CHECK(sent<VoteReply>(node.receive(3, VoteRequest{5, 5, 4, false, false}), 3).granted);
  for (int i = 0; i < 5; ++i) CHECK(node.timeout().messages.empty());
  const Update entries = node.receive(3, AppendRequest{5, 3, 4, 5, batch_entries(4, 2)});
  CHECK(node.status().recovering);
  node.persisted(entries.appends.at(0).ticket);
  CHECK(!node.status().recovering);
}

TEST_CASE("a node that lost log entries needs to recover only up to the current leader's last index") {
  StoredState state = bootstrap_state(voters(3));
  state.vote.term = 4;
  for (const Entry& entry : batch_entries(4, 2)) state.entries.push_back(entry);
  state.recovery_target_index = 1000;
  LoneEngine node(state);
  node.receive(3, AppendRequest{4, 3, 4, 3, {}});
  CHECK(node.status().recovering);
  node->limit_recovery_target(3, 3);
  CHECK(node.status().recovering);
  node->limit_recovery_target(4, 4);
  CHECK(node.status().recovering);
  node->limit_recovery_target(4, 7);
  const Update entry = node.receive(3, AppendRequest{4, 3, 4, 4, batch_entries(4, 1)});
  node.persisted(entry.appends.at(0).ticket);
  CHECK_FALSE(node.status().recovering);
}

TEST_CASE("a node that rejoins with an empty disk does not vote for candidates that may lack entries it acknowledged") {
  // The node was a voter before losing its disk, so the first log entry lists it as one.
  StoredState empty;
  empty.recovery_target_index = unknown_recovery_target;
  LoneEngine node(empty, {}, 3);
  const Update first = node.receive(1, AppendRequest{5, 0, 0, 9, bootstrap_state(voters(3)).entries});
  node.persisted(first.appends.at(0).ticket);
  const auto votes = [&] {
    node.pass(10'000);
    return sent<VoteReply>(node.receive(2, VoteRequest{6, 7, 4, false, false}), 2).granted;
  };
  CHECK_FALSE(votes());
  node->limit_recovery_target(5, 9);
  CHECK_FALSE(votes());
}

TEST_CASE("a node that lost log entries finishes recovering once it stores a committed entry of a newer term") {
  StoredState state = bootstrap_state(voters(3));
  state.vote.term = 4;
  state.recovery_target_index = 9;
  LoneEngine node(state);
  const Update entries = node.receive(3, AppendRequest{5, 1, 1, 2, {no_op_entry(5)}});
  CHECK(node.status().recovering);
  node.persisted(entries.appends.at(0).ticket);
  CHECK(!node.status().recovering);
}

TEST_CASE("start() rejects inconsistent stored state") {
  const auto error_of = [](StoredState state) {
    Update update;
    return (*make_raft_engine(options_of(1, {})))->start(0, std::move(state), update).error().code;
  };
  StoredState no_members = bootstrap_state(voters(3));
  no_members.entries = batch_entries(1, 1);
  CHECK(error_of(no_members) == ErrorCode::corrupt);
  StoredState gap = bootstrap_state(voters(3));
  gap.snapshot = snapshot_at(4, 1, voters(3));
  gap.first_index = 6;
  CHECK(error_of(gap) == ErrorCode::corrupt);
  StoredState future = bootstrap_state(voters(3));
  future.entries.push_back(no_op_entry(2));
  CHECK(error_of(future) == ErrorCode::corrupt);
  StoredState recovering = bootstrap_state(voters(1));
  recovering.recovery_target_index = 3;
  CHECK(error_of(recovering) == ErrorCode::ambiguous);
  recovering.recovery_target_index = unknown_recovery_target;
  CHECK(error_of(recovering) == ErrorCode::ambiguous);
  StoredState duplicate = bootstrap_state(voters(3));
  duplicate.entries.front().membership.back().id = 1;
  CHECK(error_of(duplicate) == ErrorCode::corrupt);
  StoredState no_voters = bootstrap_state(voters(3));
  no_voters.snapshot = snapshot_at(1, 1, {});
  CHECK(error_of(no_voters) == ErrorCode::corrupt);
  StoredState other_term = bootstrap_state(voters(3));
  other_term.vote.term = 2;
  other_term.snapshot = snapshot_at(1, 2, voters(3));
  CHECK(error_of(other_term) == ErrorCode::corrupt);
  CHECK(!make_raft_engine({}));
}

TEST_CASE("a sole voter that may have lost unsynced entries starts and leads") {
  StoredState state = bootstrap_state(voters(1));
  state.lost_unsynced = true;
  state.recovery_target_index = unknown_recovery_target;
  EngineGroup group({});
  group.add(1, state);
  group.elect(1);
  const Index index = must(group.submit(1, 7));
  CHECK(group[1].status().commit_index == index);
}

TEST_CASE("a sole voter takes the batches that it has committed itself in one step") {
  LoneEngine engine(bootstrap_state(voters(1)));
  const Update started = engine.timeout();
  engine.persisted(started.appends.back().ticket);
  engine.applied(engine.status().commit_index);
  const Index before = engine.status().last_index;

  const Descriptor last{.batch = before + 1000, .digest = {}};
  CHECK(engine.submit_committed(1000, last).empty());
  CHECK(engine.status().commit_index == last.batch);
  CHECK(engine.status().durable_index == last.batch);
  CHECK(engine.status().last_term == engine.status().term);
  CHECK(engine->entry(last.batch)->descriptor == last);

  for (const Index applied : {before + 500, last.batch}) {
    engine.applied(applied);
    CHECK(engine.status().applied_index == applied);
  }
  CHECK(engine->mark(last.batch));
  CHECK(engine.submit(1).appends.front().first_index == last.batch + 1);
}

TEST_CASE("the engine is deterministic") {
  const auto run = [] {
    EngineGroup group({});
    start_all(group, 3);
    group.pass(2000);
    std::vector<Term> seen;
    for (NodeId id = 1; id <= 3; ++id)
      seen.insert(seen.end(), {group[id].status().term, group[id].status().leader, group[id].status().deadline_ms});
    return seen;
  };
  CHECK(run() == run());
}

}  // namespace lockstep::raft_engine_test
