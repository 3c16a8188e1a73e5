// SPDX-License-Identifier: Apache-2.0
// Runs a scenario for each RaftRules workaround, both enabled and disabled. If the disabled case stops reproducing the
// bug, libraft has fixed it and the workaround can be removed.
#include <doctest/doctest.h>

#include <cstdlib>

#include "cluster/consensus/raft_library.hpp"
#include "cluster/consensus/testing/engine_group.hpp"
#include "cluster/consensus/testing/lone_engine.hpp"

namespace lockstep::raft_rules_test {

using namespace lockstep::consensus;
using namespace lockstep::consensus::testing;
using consensus::Index;
using consensus::Message;

RaftRules with(bool RaftRules::* rule, bool enabled) {
  RaftRules rules;
  rules.*rule = enabled;
  return rules;
}

std::vector<NodeId> ids(std::initializer_list<NodeId> each) {
  return each;
}

StoredState stored(const Membership& members, std::size_t batches, Term term) {
  StoredState state = bootstrap_state(members);
  state.vote.term = term;
  for (Entry& entry : batch_entries(1, batches)) state.entries.push_back(entry);
  return state;
}

/// Replaces libraft's allocator, so that a test can choose the low 16 bits of the address that the first allocation
/// after give_next() returns.
class ChosenAddress {
 public:
  explicit ChosenAddress(std::size_t low_bits) : offset_(low_bits) {
    block_ = static_cast<std::byte*>(std::aligned_alloc(block_bytes, block_bytes));
    heap_ = {this, allocate, release, allocate_zeroed, reallocate, nullptr, nullptr};
    raft_heap_set(&heap_);
  }
  ChosenAddress(const ChosenAddress&) = delete;
  ChosenAddress& operator=(const ChosenAddress&) = delete;
  ~ChosenAddress() {
    raft_heap_set_default();
    std::free(block_);
  }
  void give_next() { armed_ = true; }
  [[nodiscard]] bool given() const { return given_; }

 private:
  static constexpr std::size_t block_bytes = 65536;

  static void* allocate(void* self, std::size_t bytes) {
    auto& heap = *static_cast<ChosenAddress*>(self);
    if (!heap.armed_) return std::malloc(bytes);
    heap.armed_ = false;
    heap.given_ = true;
    return heap.block_ + heap.offset_;
  }
  static void release(void* self, void* memory) {
    auto& heap = *static_cast<ChosenAddress*>(self);
    if (memory != heap.block_ + heap.offset_) std::free(memory);
  }
  static void* allocate_zeroed(void* /*self*/, std::size_t count, std::size_t bytes) {
    return std::calloc(count, bytes);
  }
  static void* reallocate(void* /*self*/, void* memory, std::size_t bytes) { return std::realloc(memory, bytes); }

  std::size_t offset_;
  std::byte* block_;
  raft_heap heap_;
  bool armed_ = false;
  bool given_ = false;
};

TEST_CASE("clamp_in_flight: a follower does not acknowledge entries that were replaced while being written") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    LoneEngine follower(bootstrap_state(voters(3)), with(&RaftRules::clamp_in_flight, enabled));
    const Update first = follower.receive(2, AppendRequest{2, 1, 1, 1, batch_entries(2, 3)});
    const Update second = follower.receive(3, AppendRequest{3, 2, 2, 1, batch_entries(3, 2)});
    REQUIRE(second.appends.at(0).first_index == 3);
    const Update done = follower.persisted(first.appends.at(0).ticket);
    CHECK(sent<AppendReply>(done, 3).last_index == (enabled ? 2 : 4));  // Entries 3 and 4 are not durable yet.
  }
}

TEST_CASE("monotonic_commit: a delayed AppendRequest does not lower the commit index") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    LoneEngine follower(bootstrap_state(voters(3)), with(&RaftRules::monotonic_commit, enabled));
    follower.receive(2, AppendRequest{2, 1, 1, 6, batch_entries(2, 5)});
    REQUIRE(follower.status().commit_index == 6);
    follower.receive(2, AppendRequest{2, 2, 2, 10, {}});
    CHECK(follower.status().commit_index == (enabled ? 6 : 2));
  }
}

TEST_CASE("votes_for_candidates_only: handling of a late vote reply does not depend on heap addresses") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    std::vector<Term> terms;
    for (const std::size_t offset : {std::size_t{0x0040}, std::size_t{0x0140}}) {
      ChosenAddress address(offset);
      LoneEngine follower(bootstrap_state(voters(3)), with(&RaftRules::votes_for_candidates_only, enabled));
      // libraft's next allocation is its copy of the leader's network address. Control where in the heap that copy
      // goes, because without the workaround the pointer's value affects how the vote reply is handled.
      address.give_next();
      follower.receive(2, AppendRequest{2, 1, 1, 1, {}});
      REQUIRE(address.given());
      follower.receive(3, VoteReply{9, false, false});
      terms.push_back(follower.status().term);
    }
    CHECK((terms[0] == terms[1]) == enabled);
  }
}

TEST_CASE("membership_first: truncation undoes a membership change that was not the first entry of its AppendRequest") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    LoneEngine follower(bootstrap_state(voters(3)), with(&RaftRules::membership_first, enabled));
    std::vector<Entry> entries = batch_entries(2, 2);
    Membership four = voters(3);
    four.push_back({4, "node-4", MemberRole::learner});
    entries.push_back(membership_entry(2, four));
    follower.receive(2, AppendRequest{2, 1, 1, 1, entries});
    REQUIRE(follower->membership() == four);
    follower.receive(3, AppendRequest{3, 2, 2, 1, batch_entries(3, 1)});
    CHECK(follower.status().last_index == 3);
    CHECK((follower->membership() == voters(3)) == enabled);
  }
}

TEST_CASE("reply_to_stale_pre_votes: an election succeeds when the node with the newer log has the older term") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    EngineGroup group(with(&RaftRules::reply_to_stale_pre_votes, enabled));
    StoredState newer_log = stored(voters(3), 0, 3);
    newer_log.entries.push_back(batch_entries(3, 1).front());
    StoredState newer_term = stored(voters(3), 0, 7);
    newer_term.vote.voted_for = 2;
    group.add(1, newer_log);
    group.add(2, newer_term);
    group.pass(enabled ? 5'000 : 120'000);
    CHECK(group.has_leader() == enabled);
  }
}

TEST_CASE("settled_changes_only: membership changes wait for a commit in the leader's term") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    EngineGroup group(with(&RaftRules::settled_changes_only, enabled));
    Membership before = voters(4);
    before.push_back({5, "node-5", MemberRole::learner});
    for (NodeId id = 1; id <= 5; ++id) group.add(id, bootstrap_state(before));
    group.elect(1);
    // Node 1 promotes node 5. Only node 5 receives the entry.
    for (const NodeId other : ids({2, 3, 4})) group.cut(1, other);
    REQUIRE(group.change(1, voters(5)));
    // Nodes 2, 3 and 4 elect node 2, but its appends are dropped.
    for (const NodeId other : ids({2, 3, 4})) group.cut(other, 5);
    for (const NodeId other : ids({3, 4})) group.restart(other);
    group.lose([](NodeId from, const Message& message) {
      return from == 2 && std::holds_alternative<AppendRequest>(message.body);
    });
    group.elect(2);
    Membership without_one{before.begin() + 1, before.end()};
    CHECK(group.change(2, without_one).has_value() != enabled);
    // Node 3 now receives appends. Nodes 2 and 3 are a quorum of {2, 3, 4}.
    group.lose({});
    group.cut(2, 4);
    group.cut(3, 4);
    REQUIRE(group.submit(2, 77));
    group.pass(40);
    // Nodes 1, 4 and 5 are a quorum of the five voters, and share no node with the quorum {2, 3}.
    group.heal(1, 4);
    group.heal(4, 5);
    for (const NodeId each : ids({1, 4, 5})) group.restart(each);
    group.elect(1);
    REQUIRE(group.submit(1, 88));
    CHECK(group.diverged() != enabled);
  }
}

TEST_CASE("sole_voter_new_term: a restarted sole voter does not diverge from its learner") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    EngineGroup group(with(&RaftRules::sole_voter_new_term, enabled));
    const Membership members{{1, "node-1", MemberRole::voter}, {2, "node-2", MemberRole::learner}};
    for (NodeId id = 1; id <= 2; ++id) group.add(id, bootstrap_state(members));
    group.restart(1);  // Start node 1 again: node 2 did not exist yet to receive its first messages.
    group.pass(200);
    REQUIRE(group.submit(1, 1));
    group.hold_disk(1, true);
    REQUIRE(group.submit(1, 2));
    group.hold_disk(1, false);
    group.restart(1);
    REQUIRE(group.submit(1, 3));
    group.pass(200);
    REQUIRE(group.submit(1, 4));
    group.pass(200);
    CHECK(group[1].status().commit_index == group[2].status().commit_index);
    CHECK(group.diverged() != enabled);
  }
}

TEST_CASE("snapshot_within_durable: a snapshot never extends past the durable log") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    const RaftRules rules = with(&RaftRules::snapshot_within_durable, enabled);
    LoneEngine follower(bootstrap_state(voters(3)), rules);
    const Update durable = follower.receive(2, AppendRequest{2, 1, 1, 1, batch_entries(2, 4)});
    follower.persisted(durable.appends.at(0).ticket);
    const Update in_flight = follower.receive(2, AppendRequest{2, 5, 2, 10, batch_entries(2, 5)});
    follower.applied(10);
    const auto mark = follower->mark(10);
    CHECK(mark.has_value() != enabled);
    if (enabled) {
      CHECK(mark.error().code == ErrorCode::busy);
      follower.persisted(in_flight.appends.at(0).ticket);
      CHECK(follower->mark(10));
      continue;
    }
    StoredState state = bootstrap_state(voters(3));
    state.vote.term = 2;
    for (const Entry& entry : batch_entries(2, 4)) state.entries.push_back(entry);
    state.snapshot = Snapshot{*mark, {}};
    LoneEngine restarted(state, rules);
    CHECK(restarted.status().commit_index == 10);
    const Update vote = restarted.receive(3, VoteRequest{3, 6, 2, false, false});
    CHECK(sent<VoteReply>(vote, 3).granted);  // The bug: a candidate that lacks committed entries gets the vote.
    Update unused;
    CHECK((*make_raft_engine(options_of(1, {})))->start(0, state, unused).error().code == ErrorCode::corrupt);
  }
}

TEST_CASE("anchor_at_snapshot: an append that starts before the snapshot is accepted") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    LoneEngine follower(bootstrap_state(voters(3)), with(&RaftRules::anchor_at_snapshot, enabled));
    const Update entries = follower.receive(2, AppendRequest{2, 1, 1, 20, batch_entries(2, 19)});
    follower.persisted(entries.appends.at(0).ticket);
    follower.applied(20);
    Update unused;
    REQUIRE(follower->snapshot_taken(0, {*follower->mark(20), {}}, 2, unused));
    const Update again = follower.receive(2, AppendRequest{2, 10, 2, 20, batch_entries(2, 12)});
    if (enabled) {
      REQUIRE(again.appends.size() == 1);
      CHECK(again.appends[0].first_index == 21);
      CHECK(again.appends[0].entries.size() == 2);
    } else {
      CHECK(sent<AppendReply>(again, 2).rejected_index == 10);
    }
  }
}

TEST_CASE("drop_stale_rejections: a delayed rejection does not stall replication") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    LoneEngine leader(stored(voters(3), 4, 1), with(&RaftRules::drop_stale_rejections, enabled));
    const Update begun = leader.elect(3);
    leader.persisted(begun.appends.at(0).ticket);
    const Term term = leader.status().term;
    for (const NodeId peer : ids({2, 3})) leader.receive(peer, AppendReply{term, 0, 6});
    // Node 2 stops replying until the leader falls back to probing for the end of its log. Then a delayed rejection
    // arrives.
    for (const std::uint64_t until_ms = leader.now_ms() + 600; leader.now_ms() < until_ms; leader.timeout())
      leader.receive(3, AppendReply{term, 0, 6});
    leader.receive(2, AppendReply{term, 6, 1});
    leader.submit(1);
    std::size_t entries = 0;
    for (int heartbeat = 0; heartbeat < 200; ++heartbeat) {
      const Update update = leader.timeout();
      for (const Message& message : update.messages) {
        const auto* const request = std::get_if<AppendRequest>(&message.body);
        if (request == nullptr) continue;
        if (message.peer == 2) entries += request->entries.size();
        leader.receive(message.peer, AppendReply{term, 0, message.peer == 2 ? request->previous_index : 6});
      }
    }
    CHECK((entries > 0) == enabled);
  }
}

TEST_CASE("vote_before_promotion: a learner votes once per term and only without an active leader") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    Membership members = voters(3);
    members[0].role = MemberRole::learner;
    LoneEngine learner(stored(members, 2, 1), with(&RaftRules::vote_before_promotion, enabled));
    learner.receive(2, AppendRequest{2, 3, 1, 3, {}});
    CHECK(!sent<VoteReply>(learner.receive(3, VoteRequest{3, 9, 2, false, false}), 3).granted);
    learner.pass(400);
    CHECK(!sent<VoteReply>(learner.receive(3, VoteRequest{3, 2, 1, true, false}), 3).granted);  // Log too short.
    CHECK(sent<VoteReply>(learner.receive(3, VoteRequest{3, 9, 2, true, false}), 3).granted == enabled);
    const Update vote = learner.receive(3, VoteRequest{3, 9, 2, false, false});
    CHECK(sent<VoteReply>(vote, 3).granted == enabled);
    if (!enabled) continue;
    CHECK(vote.vote == HardVote{3, 3});
    CHECK(!sent<VoteReply>(learner.receive(2, VoteRequest{3, 9, 2, false, false}), 2).granted);
    CHECK(sent<VoteReply>(learner.receive(3, VoteRequest{3, 9, 2, false, false}), 3).granted);
  }
}

TEST_CASE("ack_before_rejection: a lagging follower acknowledges its committed prefix") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    LoneEngine follower(bootstrap_state(voters(3)), with(&RaftRules::ack_before_rejection, enabled));
    const Update entries = follower.receive(2, AppendRequest{2, 1, 1, 15, batch_entries(2, 19)});
    follower.persisted(entries.appends.at(0).ticket);
    const Update rejected = follower.receive(2, AppendRequest{2, 50, 2, 50, {}});
    REQUIRE(rejected.messages.size() == (enabled ? 2U : 1U));
    CHECK(std::get<AppendReply>(rejected.messages.back().body).rejected_index == 50);
    if (enabled) CHECK(std::get<AppendReply>(rejected.messages.front().body) == AppendReply{2, 0, 15});
  }
}

TEST_CASE("rejections_of_newer_snapshots: a lost InstallRequest is retried at once with the newer snapshot") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    LoneEngine leader(stored(voters(3), 30, 1), with(&RaftRules::rejections_of_newer_snapshots, enabled));
    const Update elected = leader.elect(2);
    const Index last = leader.status().last_index;
    leader.persisted(elected.appends.at(0).ticket);
    leader.receive(2, AppendReply{leader.status().term, 0, last});
    leader.applied(last);
    const auto take = [&](Index index) {
      Update unused;
      REQUIRE(leader->snapshot_taken(leader.now_ms(), {*leader->mark(index), {}}, 2, unused));
    };
    const auto reject = [&](Index rejected) {
      return leader.receive(3, AppendReply{leader.status().term, rejected, 1});
    };
    take(20);
    REQUIRE(sent<InstallRequest>(reject(sent<AppendRequest>(elected, 3).previous_index), 3).snapshot.mark.index == 20);
    take(25);
    const Update rejected = reject(25);
    if (enabled)
      CHECK(sent<InstallRequest>(rejected, 3).snapshot.mark.index == 25);
    else
      CHECK(rejected.messages.empty());
  }
}

TEST_CASE("step_down_on_lost_entries: a follower that lost acknowledged entries receives them again") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    EngineGroup group(with(&RaftRules::step_down_on_lost_entries, enabled));
    for (NodeId id = 1; id <= 3; ++id) group.add(id, bootstrap_state(voters(3)));
    group.elect(1);
    for (const std::uint64_t batch : {5U, 6U, 7U}) REQUIRE(group.submit(1, batch));
    const Status before = group[1].status();
    REQUIRE(group[2].status().last_index == 5);
    StoredState corrupt = bootstrap_state(voters(3));
    corrupt.vote.term = before.term;
    corrupt.recovery_target_index = before.last_index;
    group.add(2, corrupt);
    group.pass(5'000);
    CHECK((group[2].status().last_index >= before.last_index) == enabled);
    CHECK(group[2].status().recovering != enabled);
    CHECK((group[1].status().term == before.term) != enabled);
    CHECK(group.has_leader());
    CHECK(!group.diverged());
  }
}

TEST_CASE("step_down_on_lost_entries: occasional append rejections do not make the leader step down") {
  LoneEngine leader(stored(voters(3), 4, 1));
  const Update begun = leader.elect(3);
  leader.persisted(begun.appends.at(0).ticket);
  const Term term = leader.status().term;
  for (int i = 0; i < 50; ++i) {
    for (const NodeId peer : ids({2, 3})) leader.receive(peer, AppendReply{term, 0, 6});
    leader.receive(2, AppendReply{term, 6, 1});
    leader.pass(20);
  }
  CHECK(leader.status().role == Role::leader);
  CHECK(leader.status().term == term);
}

TEST_CASE("campaign_once_durable: the target of a leadership transfer campaigns once its log is durable") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    LoneEngine transfer_target(bootstrap_state(voters(3)), with(&RaftRules::campaign_once_durable, enabled));
    const Update entries = transfer_target.receive(2, AppendRequest{2, 1, 1, 1, batch_entries(2, 3)});
    transfer_target.receive(2, ElectNow{2, 4, 2});
    CHECK(transfer_target.status().role == Role::follower);
    const Update durable = transfer_target.persisted(entries.appends.at(0).ticket);
    CHECK((transfer_target.status().role == Role::candidate) == enabled);
    if (enabled) CHECK(sent<VoteRequest>(durable, 3).disrupt_leader);
  }
}

TEST_CASE("campaign_once_durable: an expired leadership transfer does not start an election") {
  LoneEngine transfer_target(bootstrap_state(voters(3)));
  const Update entries = transfer_target.receive(2, AppendRequest{2, 1, 1, 1, batch_entries(2, 3)});
  transfer_target.receive(2, ElectNow{2, 4, 2});
  transfer_target.pass(200);
  transfer_target.persisted(entries.appends.at(0).ticket);
  CHECK(transfer_target.status().role == Role::follower);
}

TEST_CASE("settle_earlier_change: truncating a membership change keeps the previous change") {
  Membership four = voters(3);
  four.push_back({4, "node-4", MemberRole::learner});
  Membership five = four;
  five.push_back({5, "node-5", MemberRole::learner});
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    LoneEngine follower(bootstrap_state(voters(3)), with(&RaftRules::settle_earlier_change, enabled));
    const Update first = follower.receive(2, AppendRequest{2, 1, 1, 1, {membership_entry(2, four)}});
    follower.persisted(first.appends.at(0).ticket);
    const Update second = follower.receive(2, AppendRequest{2, 2, 2, 2, {membership_entry(2, five)}});
    follower.persisted(second.appends.at(0).ticket);
    follower.applied(2);
    CHECK(follower->membership() == five);
    follower.receive(3, AppendRequest{3, 2, 2, 2, batch_entries(3, 1)});
    CHECK(follower->membership() == (enabled ? four : voters(3)));
  }
}

TEST_CASE("pre_vote_each_term: an isolated candidate does not increase its term") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    LoneEngine cut_off(bootstrap_state(voters(3)), with(&RaftRules::pre_vote_each_term, enabled));
    cut_off.timeout();
    cut_off.receive(2, VoteReply{cut_off.status().term + 1, true, true});
    const Term term = cut_off.status().term;
    REQUIRE(cut_off.status().role == Role::candidate);
    for (int i = 0; i < 5; ++i) cut_off.timeout();
    CHECK((cut_off.status().term == term) == enabled);
    if (!enabled) continue;
    cut_off.receive(2, VoteReply{term + 1, true, true});
    CHECK(cut_off.status().term == term + 1);
  }
}

VoteRequest vote_request(Term term, Index last_index, Term last_term) {
  VoteRequest request;
  request.term = term;
  request.last_index = last_index;
  request.last_term = last_term;
  return request;
}

TEST_CASE("unanimity_after_loss: the vote of a node that lost unsynced entries counts only if all voters agree") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    StoredState state = stored(voters(3), 2, 1);
    state.recovery_target_index = consensus::unknown_recovery_target;
    state.lost_unsynced = true;
    LoneEngine voter(state, with(&RaftRules::unanimity_after_loss, enabled));
    const Update answer = voter.receive(2, vote_request(2, 3, 1));
    const VoteReply vote = sent<VoteReply>(answer, 2);
    CHECK(vote.granted);
    CHECK(vote.needs_unanimity == enabled);

    LoneEngine candidate(state, with(&RaftRules::unanimity_after_loss, enabled));
    candidate.timeout();
    for (const NodeId peer : ids({2, 3})) candidate.receive(peer, VoteReply{2, true, true, vote.needs_unanimity});
    candidate.receive(2, vote);
    CHECK((candidate.status().role == Role::candidate) == enabled);
    candidate.receive(3, vote);
    CHECK(candidate.status().role == Role::leader);
    CHECK(candidate.status().resumed_after_index == (enabled ? 3 : 0));
  }
}

TEST_CASE("vote_while_storing: a follower that cannot store its entries votes once its leader is silent") {
  for (const bool enabled : {true, false}) {
    CAPTURE(enabled);
    LoneEngine follower(bootstrap_state(voters(3)), with(&RaftRules::vote_while_storing, enabled));
    follower.receive(2, AppendRequest{2, 1, 1, 1, batch_entries(2, 3)});
    CHECK_FALSE(sent<VoteReply>(follower.receive(3, vote_request(3, 4, 2)), 3).granted);
    follower.timeout();
    CHECK(sent<VoteReply>(follower.receive(3, vote_request(3, 4, 2)), 3).granted == enabled);
  }
}

}  // namespace lockstep::raft_rules_test
