// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/read_index.hpp"

#include <doctest/doctest.h>

using namespace lockstep;
using namespace lockstep::cluster;
using namespace lockstep::consensus;

namespace {

/// Node 1 leads in term 3, of as many voters as the test wants; who is asked, and what they say, is the test's.
struct Fixture {
  explicit Fixture(NodeId voters) {
    for (NodeId id = 1; id <= voters; ++id) members.push_back({id, std::to_string(id), MemberRole::voter});
    status.role = Role::leader;
    status.settled = true;
    status.term = 3;
    status.commit_index = 10;
  }
  int turn() {
    now_ns += 100'000;
    return read_index.work(now_ns, status, members, executed, [this](NodeId voter, const TermBody& question) {
      asked.push_back(voter);
      last = question;
    });
  }
  /// A query comes; true once it may be answered.
  std::uint64_t query() { return rounds.join(); }
  [[nodiscard]] bool passes(std::uint64_t round) const { return round <= rounds.passed; }

  ReadRounds rounds;
  ReadIndex read_index{1, rounds};
  Membership members;
  Status status;
  Index executed = 10;
  std::int64_t now_ns = 0;
  std::vector<NodeId> asked;
  TermBody last;
};

}  // namespace

TEST_CASE("a query passes when a majority is still in the leader's term, and nobody is asked without one") {
  Fixture fixture(5);
  CHECK(fixture.turn() == 0);
  CHECK(fixture.asked.empty());
  CHECK(fixture.read_index.deadline_ns() == INT64_MAX);
  const std::uint64_t query = fixture.query();
  fixture.turn();
  CHECK(fixture.asked == std::vector<NodeId>{2, 3, 4, 5});
  CHECK(fixture.last.term == 3);
  fixture.read_index.take_reply(2, fixture.last);
  fixture.read_index.take_reply(2, fixture.last);  // twice is once
  fixture.turn();
  CHECK_FALSE(fixture.passes(query));
  fixture.read_index.take_reply(5, fixture.last);
  fixture.turn();
  CHECK(fixture.passes(query));
  CHECK(fixture.asked.size() == 4);
  CHECK(fixture.read_index.deadline_ns() == INT64_MAX);
}

TEST_CASE("a query that comes while a round is under way waits for the next, with all others that do") {
  Fixture fixture(3);
  const std::uint64_t first = fixture.query();
  fixture.turn();
  const TermBody question = fixture.last;
  const std::uint64_t second = fixture.query();
  const std::uint64_t third = fixture.query();
  fixture.read_index.take_reply(2, question);
  fixture.turn();
  CHECK(fixture.passes(first));
  CHECK_FALSE(fixture.passes(second));
  fixture.turn();
  CHECK(fixture.last.round == question.round + 1);
  fixture.read_index.take_reply(3, question);  // late, and of the round before
  fixture.turn();
  CHECK_FALSE(fixture.passes(second));
  fixture.read_index.take_reply(3, fixture.last);
  fixture.turn();
  CHECK(fixture.passes(third));
}

TEST_CASE("a query waits until what was committed when its round began is executed, and for nothing later") {
  Fixture fixture(3);
  fixture.executed = 9;
  const std::uint64_t query = fixture.query();
  fixture.turn();
  fixture.status.commit_index = 12;
  fixture.read_index.take_reply(2, fixture.last);
  CHECK(fixture.turn() == 0);
  CHECK_FALSE(fixture.passes(query));
  CHECK(fixture.read_index.deadline_ns() == INT64_MAX);  // executors wake it
  fixture.executed = 10;
  fixture.turn();
  CHECK(fixture.passes(query));
}

TEST_CASE("nothing passes in a term that is over, nor before a leader has applied an entry of its own") {
  Fixture fixture(3);
  const std::uint64_t query = fixture.query();
  fixture.turn();
  const TermBody old = fixture.last;
  fixture.status.role = Role::follower;
  fixture.status.term = 4;
  fixture.read_index.take_reply(2, old);
  fixture.turn();
  CHECK_FALSE(fixture.passes(query));
  CHECK(fixture.read_index.deadline_ns() == INT64_MAX);
  fixture.status.role = Role::leader;
  fixture.status.term = 5;
  fixture.status.settled = false;
  fixture.turn();
  CHECK(fixture.asked.size() == 2);
  fixture.status.settled = true;
  fixture.turn();
  CHECK(fixture.last.term == 5);
  fixture.read_index.take_reply(2, old);
  fixture.read_index.take_reply(3, {old.term, fixture.last.round});
  fixture.turn();
  CHECK_FALSE(fixture.passes(query));
  fixture.read_index.take_reply(3, fixture.last);
  fixture.turn();
  CHECK(fixture.passes(query));  // it came before that round, too
}

TEST_CASE("who has not answered is asked again after a while, and only he") {
  Fixture fixture(5);
  const std::uint64_t query = fixture.query();
  fixture.turn();
  fixture.read_index.take_reply(3, fixture.last);
  fixture.turn();
  CHECK(fixture.asked.size() == 4);
  fixture.asked.clear();
  fixture.now_ns = fixture.read_index.deadline_ns();
  fixture.turn();
  CHECK(fixture.asked == std::vector<NodeId>{2, 4, 5});
  fixture.read_index.take_reply(4, fixture.last);
  fixture.turn();
  CHECK(fixture.passes(query));
}

TEST_CASE("only voters count, as they are when the answers are counted") {
  Fixture fixture(4);
  fixture.members[3].role = MemberRole::learner;
  const std::uint64_t query = fixture.query();
  fixture.turn();
  CHECK(fixture.asked == std::vector<NodeId>{2, 3});
  fixture.read_index.take_reply(4, fixture.last);
  fixture.turn();
  CHECK_FALSE(fixture.passes(query));
  fixture.members[3].role = MemberRole::voter;  // promoted meanwhile: two of four are no majority
  fixture.turn();
  CHECK_FALSE(fixture.passes(query));
  fixture.members.erase(fixture.members.begin() + 2);  // and another removed
  fixture.turn();
  CHECK(fixture.passes(query));
}
