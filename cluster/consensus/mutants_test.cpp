// SPDX-License-Identifier: Apache-2.0
// Mutation tests: each scripted scenario must pass with a correct engine and fail with deliberately buggy ones. Random
// simulation rarely hits these event orders. tests/simulation injects bugs into the code around the engine.
#include <doctest/doctest.h>

#include <string>

#include "base/testing/results.hpp"
#include "cluster/consensus/testing/engine_group.hpp"

namespace lockstep::mutants_test {

using namespace lockstep::consensus;
using namespace lockstep::consensus::testing;
using consensus::Message;

/// Creates a three-node cluster, wrapping each engine with `wrap` if set.
EngineGroup three(const WrapEngine& wrap) {
  EngineGroup group({}, wrap);
  for (NodeId id = 1; id <= 3; ++id) group.add(id, bootstrap_state(voters(3)));
  return group;
}

void isolate(EngineGroup& group, NodeId id) {
  for (NodeId other = 1; other <= 3; ++other) group.cut(id, other);
}
void join(EngineGroup& group, NodeId id) {
  for (NodeId other = 1; other <= 3; ++other) group.heal(id, other);
}
/// Drops all AppendRequests sent by `from`.
void lose_entries_of(EngineGroup& group, NodeId from) {
  group.lose([from](NodeId sender, const Message& message) {
    return sender == from && std::holds_alternative<AppendRequest>(message.body);
  });
}

/// Returns true if node `id` wins an election. Restarts `voter` first, because a node that still follows a leader
/// rejects vote requests.
bool campaign(EngineGroup& group, NodeId id, NodeId voter) {
  group.restart(voter);
  return group.campaign(id);
}
void elect(EngineGroup& group, NodeId id, NodeId voter) {
  REQUIRE(campaign(group, id, voter));
}

/// Node 3 votes for node 1, restarts, and gets a vote request from node 2 in the same term.
bool two_votes(EngineGroup group) {
  isolate(group, 2);
  lose_entries_of(group, 1);
  group.elect(1);
  isolate(group, 1);
  group.heal(2, 3);
  group.restart(3);
  group.campaign(2);
  return group.has_two_leaders();
}

/// Nodes 2 and 3 receive an entry and crash before it is durable.
bool lost_by_followers(EngineGroup group) {
  group.elect(1);
  group.hold_disk(2, true);
  group.hold_disk(3, true);
  REQUIRE(group.submit(1, 77));
  isolate(group, 1);
  for (const NodeId each : {2U, 3U}) {
    group.hold_disk(each, false);
    group.restart(each);
  }
  group.elect(2);
  return group.diverged();
}

/// An isolated leader appends an entry while the majority elects a new leader.
bool alone(EngineGroup group) {
  group.elect(1);
  isolate(group, 1);
  REQUIRE(group.submit(1, 77));
  elect(group, 2, 3);
  return group.diverged();
}

/// Node 2 receives an uncommitted entry and loses it in a restart.
bool uncommitted_at_a_follower(EngineGroup group) {
  group.elect(1);
  group.cut(1, 3);
  group.hold_disk(2, true);
  REQUIRE(group.submit(1, 77));
  isolate(group, 1);
  group.hold_disk(2, false);
  elect(group, 3, 2);
  return group.diverged();
}

/// Node 3 lacks a committed entry and requests node 2's vote.
bool shorter_log(EngineGroup group) {
  group.elect(1);
  isolate(group, 3);
  REQUIRE(group.submit(1, 77));
  isolate(group, 1);
  group.heal(2, 3);
  if (!campaign(group, 3, 2)) elect(group, 2, 3);
  return group.diverged();
}

/// Node 1 rejoins with a conflicting log suffix and receives only heartbeats.
bool conflicting_suffix(EngineGroup group) {
  group.elect(1);
  isolate(group, 1);
  REQUIRE(group.submit(1, 77));
  REQUIRE(group.submit(1, 78));
  lose_entries_of(group, 2);
  elect(group, 2, 3);
  group.lose({});
  group.cut(2, 3);
  group.shorten(1, 0);
  group.heal(1, 2);
  group.pass(100);
  const bool misled = group[2].status().commit_index > 2;
  isolate(group, 2);
  group.shorten(1, SIZE_MAX);
  group.heal(1, 3);
  if (!campaign(group, 1, 3)) elect(group, 3, 1);
  return misled && group.diverged();
}

/// Gives node 1 an uncommitted entry at an index where the new leader has committed another one. Heartbeats then tell
/// node 1 that this index is committed. Returns true if the nodes diverge.
bool conflicting_suffix_below_commit(EngineGroup group) {
  group.elect(1);
  isolate(group, 1);
  REQUIRE(group.submit(1, 77));
  elect(group, 2, 3);
  group.shorten(1, 0);
  join(group, 1);
  group.pass(100);
  return group.diverged();
}

/// Node 1 replicates an old-term entry to node 3, while node 2 has a newer-term entry at that index. See D. Ongaro, J.
/// Ousterhout, In Search of an Understandable Consensus Algorithm, 2014, figure 8.
bool figure_eight(EngineGroup group) {
  group.elect(1);
  isolate(group, 1);
  REQUIRE(group.submit(1, 77));
  lose_entries_of(group, 2);
  elect(group, 2, 3);
  isolate(group, 2);
  group.lose({});
  group.heal(1, 3);
  group.shorten(3, 1);
  bool reached = false;
  group.lose([&](NodeId from, const Message& message) {
    const auto* const request = std::get_if<AppendRequest>(&message.body);
    if (from != 1 || request == nullptr) return false;
    reached = reached || (request->previous_index == 2 && !request->entries.empty());
    return reached && request->previous_index >= 3;  // Drop the no-op entry that starts node 1's term.
  });
  group.restart(1);
  elect(group, 1, 3);
  group.pass(100);
  CHECK(reached);
  isolate(group, 1);
  group.lose({});
  group.shorten(3, SIZE_MAX);
  group.heal(2, 3);
  elect(group, 2, 3);
  return group.diverged();
}

/// The first of two entries reaches a quorum. Returns true if the leader wrongly leaves that entry uncommitted.
bool one_of_two(EngineGroup group) {
  group.elect(1);
  group.lose([](NodeId, const Message& message) { return std::holds_alternative<AppendReply>(message.body); });
  const auto first = must(group.submit(1, 77));
  group.lose({});
  for (const NodeId each : {2U, 3U}) group.shorten(each, 0);
  REQUIRE(group.submit(1, 78));
  group.pass(100);
  return group[1].status().commit_index < first;
}

struct Script {
  std::string name;
  bool (*finds)(EngineGroup);
  std::initializer_list<std::string_view> mutants;
};

const Script scripts[] = {
    {"two votes in one term",
     two_votes,
     {"forgets its vote at a restart", "stores no vote", "replies before the vote is durable",
      "counts rejections as votes"}},
    {"acknowledged and lost", lost_by_followers, {"acknowledges entries before they are durable"}},
    {"isolated leader", alone, {"commits without a quorum", "commits entries before they are durable"}},
    {"sent to a minority", uncommitted_at_a_follower, {"commits on receipt as a follower"}},
    {"a shorter log", shorter_log, {"votes for an outdated log"}},
    {"conflicting suffix", conflicting_suffix, {"acknowledges unmatched entries"}},
    {"conflicting suffix below the commit index", conflicting_suffix_below_commit, {"commits unmatched entries"}},
    {"one of two entries", one_of_two, {"commits all of its log or nothing"}},
    {"figure 8", figure_eight, {"commits old-term entries by counting replicas"}},
};

TEST_CASE("each scenario fails with its injected Raft bugs and passes with a correct engine") {
  for (const Script& script : scripts) {
    CAPTURE(script.name);
    CHECK_FALSE(script.finds(three({})));
    for (const std::string_view name : script.mutants) {
      CAPTURE(name);
      CHECK(script.finds(three(engine_mutant(name).wrap)));
    }
  }
}

}  // namespace lockstep::mutants_test
