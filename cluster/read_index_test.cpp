// SPDX-License-Identifier: Apache-2.0
#include "cluster/read_index.hpp"

#include <doctest/doctest.h>

namespace lockstep::read_index_test {

using namespace lockstep::cluster;
using namespace lockstep::consensus;
using consensus::Index;

/// Node 1 is the leader in term 3. The test supplies the voters' replies.
struct Fixture {
  explicit Fixture(NodeId voters) {
    for (NodeId id = 1; id <= voters; ++id) members.push_back({id, std::to_string(id), MemberRole::voter});
    status.role = Role::leader;
    status.settled = true;
    status.term = 3;
    status.commit_index = 10;
  }
  int poll_once() {
    now_ns += 100'000;
    return read_index.work(now_ns, status, members, executed, [this](NodeId voter, const TermBody& question) {
      asked.push_back(voter);
      last = question;
    });
  }
  void reply_and_poll(NodeId voter, const TermBody& question) {
    read_index.take_reply(voter, question);
    poll_once();
  }
  /// Submits a query and returns the number of the ReadIndex round (leadership check) that it waits for.
  std::uint64_t query() { return rounds.join(); }
  [[nodiscard]] bool passes(std::uint64_t round) const { return round <= rounds.passed(); }

  ReadRounds rounds;
  ReadIndex read_index{1, rounds};
  Membership members;
  Status status;
  Index executed = 10;
  std::int64_t now_ns = 0;
  std::vector<NodeId> asked;
  TermBody last;
};

TEST_CASE("a query starts a leadership check and is released when a quorum confirms the term") {
  Fixture fixture(5);
  CHECK(fixture.poll_once() == 0);
  CHECK(fixture.asked.empty());
  CHECK(fixture.read_index.deadline_ns() == INT64_MAX);
  const std::uint64_t query = fixture.query();
  fixture.poll_once();
  CHECK(fixture.asked == std::vector<NodeId>{2, 3, 4, 5});
  CHECK(fixture.last.term == 3);
  fixture.read_index.take_reply(2, fixture.last);
  fixture.reply_and_poll(2, fixture.last);  // A duplicate counts once.
  CHECK_FALSE(fixture.passes(query));
  fixture.reply_and_poll(5, fixture.last);
  CHECK(fixture.passes(query));
  CHECK(fixture.asked.size() == 4);
  CHECK(fixture.read_index.deadline_ns() == INT64_MAX);
}

TEST_CASE("queries that arrive during a leadership check all wait for the next check") {
  Fixture fixture(3);
  const std::uint64_t first = fixture.query();
  fixture.poll_once();
  const TermBody question = fixture.last;
  const std::uint64_t second = fixture.query();
  const std::uint64_t third = fixture.query();
  fixture.reply_and_poll(2, question);
  CHECK(fixture.passes(first));
  CHECK_FALSE(fixture.passes(second));
  fixture.poll_once();
  CHECK(fixture.last.round == question.round + 1);
  fixture.reply_and_poll(3, question);  // A late reply to the previous leadership check.
  CHECK_FALSE(fixture.passes(second));
  fixture.reply_and_poll(3, fixture.last);
  CHECK(fixture.passes(third));
}

TEST_CASE("a query waits for its read index to be executed, but not for later commits") {
  Fixture fixture(3);
  fixture.executed = 9;
  const std::uint64_t query = fixture.query();
  fixture.poll_once();
  fixture.status.commit_index = 12;
  fixture.read_index.take_reply(2, fixture.last);
  CHECK(fixture.poll_once() == 0);
  CHECK_FALSE(fixture.passes(query));
  CHECK(fixture.read_index.deadline_ns() == INT64_MAX);  // Waiting for batch 10 to execute needs no timer.
  fixture.executed = 10;
  fixture.poll_once();
  CHECK(fixture.passes(query));
}

TEST_CASE("queries wait while the node is deposed or has not yet applied an entry of its new term") {
  Fixture fixture(3);
  const std::uint64_t query = fixture.query();
  fixture.poll_once();
  const TermBody old = fixture.last;
  fixture.status.role = Role::follower;
  fixture.status.term = 4;
  fixture.reply_and_poll(2, old);
  CHECK_FALSE(fixture.passes(query));
  CHECK(fixture.read_index.deadline_ns() == INT64_MAX);
  fixture.status.role = Role::leader;
  fixture.status.term = 5;
  fixture.status.settled = false;
  fixture.poll_once();
  CHECK(fixture.asked.size() == 2);
  fixture.status.settled = true;
  fixture.poll_once();
  CHECK(fixture.last.term == 5);
  fixture.read_index.take_reply(2, old);
  fixture.reply_and_poll(3, {old.term, fixture.last.round});
  CHECK_FALSE(fixture.passes(query));
  fixture.reply_and_poll(3, fixture.last);
  CHECK(fixture.passes(query));  // The query from the old term may run once the new term is confirmed.
}

TEST_CASE("retries go only to voters that have not replied") {
  Fixture fixture(5);
  const std::uint64_t query = fixture.query();
  fixture.poll_once();
  fixture.reply_and_poll(3, fixture.last);
  CHECK(fixture.asked.size() == 4);
  fixture.asked.clear();
  fixture.now_ns = fixture.read_index.deadline_ns();
  fixture.poll_once();
  CHECK(fixture.asked == std::vector<NodeId>{2, 4, 5});
  fixture.reply_and_poll(4, fixture.last);
  CHECK(fixture.passes(query));
}

TEST_CASE("the quorum is computed from the current voters") {
  Fixture fixture(4);
  fixture.members[3].role = MemberRole::learner;
  const std::uint64_t query = fixture.query();
  fixture.poll_once();
  CHECK(fixture.asked == std::vector<NodeId>{2, 3});
  fixture.reply_and_poll(4, fixture.last);
  CHECK_FALSE(fixture.passes(query));
  fixture.members[3].role = MemberRole::voter;  // Two of four voters are not a quorum.
  fixture.poll_once();
  CHECK_FALSE(fixture.passes(query));
  fixture.members.erase(fixture.members.begin() + 2);  // Two of three voters are a quorum.
  fixture.poll_once();
  CHECK(fixture.passes(query));
}

}  // namespace lockstep::read_index_test
