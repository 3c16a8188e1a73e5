// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include "cluster/consensus/testing/engine_group.hpp"
#include "cluster/consensus/testing/lone_engine.hpp"

namespace lockstep::early_election_test {

using namespace lockstep::consensus;
using namespace lockstep::consensus::testing;

/// Far below the election timeout.
constexpr std::uint64_t early_ms = 50;

/// Node 1 leads.
struct Voters : EngineGroup {
  explicit Voters(NodeId its_count) : EngineGroup({}), count(its_count) {
    for (NodeId id = 1; id <= count; ++id) add(id, bootstrap_state(voters(count)));
    elect(1);
    term = (*this)[1].status().term;
  }
  void isolate_leader() {
    for (NodeId id = 2; id <= count; ++id) cut(1, id);
  }
  void report_leader_gone(NodeId id) { (*this)[id].leader_gone(now_ms(), 1); }

  NodeId count;
  Term term = 0;
};

TEST_CASE("the followers of a leader that is gone elect one successor, in whatever order they learn it") {
  for (const NodeId first : {2U, 3U}) {
    for (const NodeId lagging : {0U, 2U, 3U}) {
      CAPTURE(first);
      CAPTURE(lagging);
      Voters group(3);
      group.cut(1, lagging);
      REQUIRE(group.submit(1, 7));
      group.isolate_leader();

      group.report_leader_gone(first);
      group.pass(early_ms);
      CHECK(group[first].status().term == group.term);

      group.report_leader_gone(5 - first);
      group.pass(early_ms);
      REQUIRE(group.leads(2) != group.leads(3));
      const NodeId successor = group.leads(2) ? 2 : 3;
      CHECK(successor != lagging);
      CHECK(group[successor].status().term == group.term + 1);
    }
  }
}

TEST_CASE("a minority that takes its leader for gone changes no term, and follows it again") {
  Voters group(5);
  for (const NodeId id : {2U, 3U}) {
    group.cut(1, id);
    group.report_leader_gone(id);
  }
  group.pass(1000);

  for (const NodeId id : {2U, 3U}) group.heal(1, id);
  group.pass(early_ms);
  for (NodeId id = 1; id <= 5; ++id) {
    CHECK(group[id].status().leader == 1);
    CHECK(group[id].status().term == group.term);
  }
}

TEST_CASE("a follower that may not lead only votes in an early election") {
  Voters group(3);
  group[2].may_lead(false);
  group.isolate_leader();
  group.report_leader_gone(2);
  group.report_leader_gone(3);

  group.pass(early_ms);
  CHECK(group.leads(3));
}

TEST_CASE("the loss of another follower starts no election") {
  Voters group(3);
  group[2].leader_gone(group.now_ms(), 3);
  group[1].leader_gone(group.now_ms(), 3);
  CHECK(group[2].status().leader == 1);
  CHECK(group.leads(1));
}

TEST_CASE("of two early pre-votes that cross, only that of the lower ID is granted") {
  LoneEngine two(bootstrap_state(voters(3)), {}, 2);
  LoneEngine three(bootstrap_state(voters(3)), {}, 3);
  const auto start_pre_vote = [](LoneEngine& engine) {
    const Status& status = engine.status();
    engine.receive(1, AppendRequest{status.term, status.last_index, status.last_term, 0, {}});
    engine->leader_gone(engine.now_ms(), 1);
    return engine.timeout();
  };
  const auto from_two = sent<VoteRequest>(start_pre_vote(two), 3);
  const auto from_three = sent<VoteRequest>(start_pre_vote(three), 2);

  CHECK(two.receive(3, from_three).messages.empty());
  CHECK(sent<VoteReply>(three.receive(2, from_two), 2).granted);
  CHECK(three.status().deadline_ms >= RaftOptions().election_timeout_ms);

  const Term term = three.status().term;
  three.receive(1, VoteReply{term + 1, true, true});
  CHECK(three.status().term == term);
}

}  // namespace lockstep::early_election_test
