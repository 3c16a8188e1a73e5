// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/judge.hpp"

#include <doctest/doctest.h>

#include <algorithm>

namespace lockstep::judge_test {

using Kind = CrashVerdict::Kind;

Skip skip_in(std::uint64_t batch, std::uint64_t last_batch = 0) {
  return {.invocation = {batch, 0, 1},
          .last_batch = std::max(batch, last_batch),
          .delivery = 5,
          .stated_scope = SkipScope::requests};
}

/// Three members that have crashed once in batch 10.
struct Cluster {
  Cluster() {
    const CrashReport crashed{.handled_batch = 15,
                              .first_unseen = 10,
                              .crashed_batch = 10,
                              .proposal = skip_in(10),
                              .is_waiting = 1,
                              .asks_for_retry = 1,
                              .is_automatic = 1};
    for (std::uint64_t id = 1; id <= 3; ++id) evidence.members.push_back({id, true, crashed});
  }

  CrashReport& node(std::size_t id) { return evidence.members[id - 1].report.value(); }
  void disconnect(std::size_t id) { evidence.members[id - 1].report.reset(); }
  void halt_all() {
    for (auto& member : evidence.members) {
      if (!member.report) continue;
      member.report->asks_for_retry = 0;
      member.report->has_crashed_twice = 1;
    }
  }

  /// The order of the members must not matter.
  CrashVerdict verdict() {
    ClusterEvidence reversed = evidence;
    std::ranges::reverse(reversed.members);
    CHECK(judge(reversed) == judge(evidence));
    return judge(evidence);
  }

  ClusterEvidence evidence{.members = {}, .verdict_batch = 8, .membership_batch = 1, .last_batch = 15};
};

TEST_CASE_FIXTURE(Cluster,
                  "a crash of all members is skipped up to the end of the log, the earliest invocation first") {
  CHECK(verdict() == CrashVerdict{Kind::skip, skip_in(10, 15)});

  node(1).proposal = node(2).proposal = skip_in(11);
  CHECK(verdict() == CrashVerdict{Kind::skip, skip_in(10, 15)});

  node(1).first_unseen = 11;
  CHECK(verdict() == CrashVerdict{Kind::skip, skip_in(11, 15)});
}

TEST_CASE_FIXTURE(Cluster, "a crash that must not be skipped is retried once") {
  SUBCASE("a member has no evidence") {
    node(3).first_unseen = no_unseen_batch;
  }
  SUBCASE("the membership has changed since") {
    evidence.membership_batch = 11;
  }
  SUBCASE("a member wants an operator to decide") {
    node(3).is_automatic = 0;
  }
  SUBCASE("a member has executed the batch") {
    node(3) = {.first_unseen = 11, .executed_batch = 10};
  }
  SUBCASE("no member has a skip to propose") {
    node(1).proposal = node(2).proposal = node(3).proposal = {};
  }
  CHECK(verdict().kind == Kind::retry);

  halt_all();
  CHECK(verdict().kind == Kind::none);
}

TEST_CASE_FIXTURE(Cluster, "a retry waits for a member that may still crash or report") {
  SUBCASE("it is down") {
    disconnect(3);
  }
  SUBCASE("it has not reached the batch") {
    node(3) = {.first_unseen = 10, .executed_batch = 9, .is_automatic = 1};
  }
  SUBCASE("it has not handled the last verdict") {
    evidence.verdict_batch = 15;
    node(3).handled_batch = 14;
  }
  SUBCASE("it does not have the batch as committed") {
    node(3).handled_batch = 9;
  }
  CHECK(verdict().kind == Kind::none);

  evidence.is_overdue = true;
  CHECK(verdict().kind == Kind::retry);
}

TEST_CASE_FIXTURE(Cluster, "no report counts after a later verdict") {
  evidence.verdict_batch = 16;
  evidence.is_overdue = true;
  CHECK(verdict().kind == Kind::none);
}

TEST_CASE_FIXTURE(Cluster, "the crash of a minority or of the only voter is skipped only after a retry") {
  SUBCASE("two members are fenced") {
    node(2) = node(3) = {.handled_batch = 15, .first_unseen = 2, .is_waiting = 1, .is_automatic = 1};
  }
  SUBCASE("two members are learners") {
    evidence.members[1].is_voter = evidence.members[2].is_voter = false;
  }
  CHECK(verdict().kind == Kind::retry);

  node(1).has_crashed_twice = 1;
  CHECK(verdict().kind == Kind::skip);
}

TEST_CASE_FIXTURE(Cluster, "a member is excused only if a majority lost contact with it before the batch") {
  disconnect(3);
  node(1).absences = node(2).absences = {node_set_of(3), 10};
  CHECK(verdict().kind == Kind::skip);

  SUBCASE("one member had contact") {
    node(2).absences = {};
  }
  SUBCASE("one member had the batch by then") {
    node(2).absences.since_batch = 11;
  }
  SUBCASE("no majority reports") {
    disconnect(2);
    node(1).absences.nodes |= node_set_of(2);
    halt_all();
  }
  CHECK(verdict().kind == Kind::none);
}

TEST_CASE_FIXTURE(Cluster, "an operator's skip comes first, and needs no automatic skips") {
  node(3).is_automatic = 0;
  node(2).proposal = skip_in(11);
  node(2).proposal.has_operator = 1;
  CHECK(verdict().skip.invocation.batch == 11);
  CHECK(verdict().skip.last_batch == 15);
}

TEST_CASE_FIXTURE(Cluster, "a confirmed skip is a break only if a member may have released the batch") {
  halt_all();
  node(1).proposal.has_operator = 1;
  node(1).confirmed_batch = UINT64_MAX;
  CHECK((verdict().skip.scope() == SkipScope::requests && !verdict().needs_break));

  node(3).first_unseen = 11;
  CHECK((verdict().kind == Kind::skip && verdict().needs_break));
}

TEST_CASE_FIXTURE(Cluster, "a confirmed skip needs only a majority, of which none has executed the batch") {
  halt_all();
  disconnect(3);
  node(1).proposal.has_operator = 1;
  CHECK(verdict().kind == Kind::none);

  node(1).confirmed_batch = UINT64_MAX;
  CHECK(verdict().skip.scope() == SkipScope::invocation);  // Node 3 may have acknowledged the later requests.
  CHECK(verdict().needs_break);

  node(2).first_unseen = 11;
  CHECK(verdict().skip.scope() == SkipScope::invocation);

  evidence.last_batch = 9;
  CHECK(verdict().kind == Kind::none);
  evidence.last_batch = 15;

  node(2).executed_batch = 10;
  CHECK(verdict().kind == Kind::none);

  disconnect(2);
  CHECK(verdict().kind == Kind::none);
}

}  // namespace lockstep::judge_test
