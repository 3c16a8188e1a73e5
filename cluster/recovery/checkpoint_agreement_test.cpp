// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/checkpoint_agreement.hpp"

#include <doctest/doctest.h>

#include <algorithm>

namespace lockstep::checkpoint_agreement_test {

using namespace lockstep::cluster;

Checkpoint at(std::uint64_t batch, std::uint64_t root) {
  Checkpoint checkpoint;
  checkpoint.batch = batch;
  checkpoint.root = {root, 1};
  checkpoint.chain = {batch, 2};
  return checkpoint;
}

TEST_CASE("a state hash is agreed once two of three voters report it") {
  CheckpointAgreement agreement(1, {1, 2, 3});
  CHECK(agreement.note(1, at(10, 7)).kind == Agreement::pending);
  CHECK(agreement.note(2, at(10, 7)).kind == Agreement::agreed);
  CHECK(agreement.agreed_batch() == 10);
  CHECK(agreement.note(3, at(10, 7)).kind == Agreement::pending);  // Agreement is reported only once.
  CHECK(agreement.note(2, at(20, 8)).kind == Agreement::pending);
  CHECK(agreement.note(3, at(20, 8)).kind == Agreement::pending);  // This node (1) has not reported yet.
  CHECK(agreement.note(1, at(20, 8)).kind == Agreement::agreed);
}

TEST_CASE("when one member's state differs from the majority's, both it and its peers detect the mismatch") {
  CheckpointAgreement right(1, {1, 2, 3});
  CheckpointAgreement wrong(3, {1, 2, 3});
  (void)right.note(1, at(10, 7));
  CHECK(right.note(3, at(10, 99)).kind == Agreement::pending);
  const AgreementVerdict named = right.note(2, at(10, 7));
  CHECK(named.kind == Agreement::other_differs);
  CHECK(named.node == 3);
  CHECK(named.batch == 10);
  (void)wrong.note(3, at(10, 99));
  CHECK(wrong.note(1, at(10, 7)).kind == Agreement::pending);
  const AgreementVerdict own = wrong.note(2, at(10, 7));
  CHECK(own.kind == Agreement::self_differs);
  CHECK(own.majority == at(10, 7));
  CHECK(wrong.agreed_batch() == 0);
  CHECK(wrong.describe(10).find("node 3 (this one): batch 10") != std::string::npos);
  CHECK(std::ranges::count(wrong.describe(10), '\n') == 3);
}

TEST_CASE("a peer's state mismatch is remembered until its hash for a later batch matches the majority's") {
  CheckpointAgreement agreement(1, {1, 2, 3});
  const auto report_all = [&](std::uint64_t batch, std::uint64_t third) {
    for (const consensus::NodeId node : {3U, 1U, 2U}) (void)agreement.note(node, at(batch, node == 3 ? third : 7));
  };
  report_all(10, 99);
  CHECK(agreement.differing() == std::map<consensus::NodeId, std::uint64_t>{{3, 10}});
  report_all(30, 98);
  report_all(20, 7);  // A matching hash for an older batch does not clear the mismatch.
  CHECK(agreement.differing() == std::map<consensus::NodeId, std::uint64_t>{{3, 30}});
  report_all(40, 7);
  CHECK(agreement.differing().empty());
}

TEST_CASE("the verdict is undecided once no state hash can reach a majority") {
  CheckpointAgreement agreement(2, {1, 2, 3});
  CHECK(agreement.note(1, at(10, 1)).kind == Agreement::pending);
  CHECK(agreement.note(2, at(10, 2)).kind == Agreement::pending);  // Node 3 could still break the tie.
  CHECK(agreement.note(3, at(10, 3)).kind == Agreement::undecided);

  CheckpointAgreement left(1, {1, 2, 3});
  for (const consensus::NodeId node : {1U, 2U, 3U}) (void)left.note(node, at(10, node == 3 ? 99 : 7));
  CHECK(left.note(1, at(20, 1)).kind == Agreement::pending);
  // Nodes 1 and 2 disagree, and node 3 cannot break the tie, because it diverged at batch 10.
  CHECK(left.note(2, at(20, 2)).kind == Agreement::undecided);

  CheckpointAgreement halted(1, {1, 2, 3});
  halted.note_log_only(3, true);
  CHECK(halted.note(1, at(10, 1)).kind == Agreement::pending);
  // Nodes 1 and 2 disagree. Node 3 only stores the log, so it has no hash to break the tie.
  CHECK(halted.note(2, at(10, 2)).kind == Agreement::undecided);
  halted.note_log_only(3, false);
  CHECK(halted.note(1, at(20, 1)).kind == Agreement::pending);
  CHECK(halted.note(2, at(20, 2)).kind == Agreement::pending);
  CheckpointAgreement last(1, {1, 2, 3});
  for (const consensus::NodeId node : {2U, 3U}) last.note_log_only(node, true);
  CHECK(last.note(1, at(10, 1)).kind == Agreement::pending);

  CheckpointAgreement even(1, {1, 2});
  CHECK(even.note(1, at(10, 1)).kind == Agreement::pending);
  CHECK(even.note(2, at(10, 2)).kind == Agreement::undecided);
}

TEST_CASE("the only voter that is not fenced agrees with itself, unless a peer has reported other hashes") {
  CheckpointAgreement agreement(1, {1, 2, 3});
  (void)agreement.note(2, at(20, 8));
  for (const consensus::NodeId node : {2U, 3U}) {
    CHECK(agreement.note(1, at(node, 7)).kind == Agreement::pending);
    agreement.note_log_only(node, true);
    agreement.note_fenced(node);
  }
  CHECK(agreement.note(1, at(10, 7)).kind == Agreement::agreed);
  CHECK(agreement.note(1, at(20, 7)).kind == Agreement::undecided);
  agreement.note_log_only(2, false);
  CHECK(agreement.note(1, at(30, 7)).kind == Agreement::pending);
}

TEST_CASE("the return of a member that has diverged does not fence the only other one that executes") {
  CheckpointAgreement agreement(1, {1, 2, 3});
  for (const consensus::NodeId node : {1U, 2U, 3U}) (void)agreement.note(node, at(10, node == 3 ? 99 : 7));
  agreement.note_log_only(2, true);
  agreement.note_fenced(2);
  CHECK(agreement.note(1, at(20, 7)).kind == Agreement::pending);
  CHECK(agreement.note(3, at(20, 7)).kind == Agreement::agreed);
}

TEST_CASE("a mismatch in the state hash, effects hash or journal chain hash counts as divergence") {
  for (int field = 0; field < 3; ++field) {
    CheckpointAgreement agreement(1, {1, 2, 3});
    Checkpoint other = at(10, 7);
    (field == 0 ? other.root : field == 1 ? other.effects : other.chain).high ^= 1;
    (void)agreement.note(1, at(10, 7));
    (void)agreement.note(2, other);
    CHECK(agreement.note(3, other).kind == Agreement::self_differs);
  }
}

TEST_CASE("state hashes from non-voters do not count toward a majority, and old hashes are evicted") {
  CheckpointAgreement agreement(1, {1, 2, 3});
  CHECK(agreement.note(1, at(1, 7)).kind == Agreement::pending);
  CHECK(agreement.note(9, at(1, 7)).kind == Agreement::pending);
  CHECK(agreement.note(2, at(1, 7)).kind == Agreement::agreed);
  for (std::uint64_t batch = 2; batch < 2 + CheckpointAgreement::kept; ++batch) (void)agreement.note(1, at(batch, 7));
  CHECK(agreement.describe(1).empty());
  CHECK(agreement.note(3, at(1, 99)).kind == Agreement::pending);
}

TEST_CASE("a new voter set also applies to state hashes reported before the change") {
  CheckpointAgreement agreement(1, {1, 2, 3});
  (void)agreement.note(1, at(10, 7));
  (void)agreement.note(3, at(10, 8));
  agreement.set_voters({1, 2, 4, 5});
  CHECK(agreement.note(2, at(10, 7)).kind == Agreement::pending);  // The quorum is now 3 of 4.
  CHECK(agreement.note(4, at(10, 7)).kind == Agreement::other_differs);
  CHECK(agreement.agreed_batch() == 10);
}

TEST_CASE("a learner detects that its state differs, but its hash does not count toward a majority") {
  CheckpointAgreement learner(4, {1, 2, 3});
  (void)learner.note(4, at(10, 99));
  CHECK(learner.note(1, at(10, 7)).kind == Agreement::pending);
  CHECK(learner.note(2, at(10, 7)).kind == Agreement::self_differs);
  CheckpointAgreement voter(1, {1, 2, 3});
  (void)voter.note(1, at(10, 7));
  CHECK(voter.note(4, at(10, 7)).kind == Agreement::pending);  // Node 4 is a learner and does not count.
  CHECK(voter.note(2, at(10, 7)).kind == Agreement::agreed);
}

}  // namespace lockstep::checkpoint_agreement_test
