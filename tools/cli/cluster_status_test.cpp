// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/cluster_status.hpp"

#include <doctest/doctest.h>
#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>

#include "base/testing/results.hpp"
#include "base/text.hpp"
#include "tools/cli/diagnosis.hpp"

namespace lockstep::cluster_status_test {

using nlohmann::json;

struct MemberState {
  std::uint64_t node = 1;
  std::string role = "follower";
  std::uint64_t term = 3;
  std::uint64_t leader = 1;
  std::uint64_t last = 100;
};

json page_of(const MemberState& state) {
  json members = json::array();
  for (std::uint64_t node = 1; node <= 4; ++node) {
    json entry{
        {"node", node}, {"address", fmt::format("10.0.0.{}:7100", node)}, {"role", node == 4 ? "learner" : "voter"}};
    if (state.role == "leader" && node != state.node) {
      entry["durable_batch"] = 100 - 10 * node;
      entry["catch_up"] = node == 4 ? "finished" : "none";
    }
    members.push_back(entry);
  }
  return {{"schema", "lockstep.status/1"},
          {"failed", false},
          {"cluster",
           {{"node", state.node},
            {"peers", fmt::format("10.0.0.{}:7100", state.node)},
            {"role", state.role},
            {"build", "15066fc4bb66"},
            {"term", state.term},
            {"leader", state.leader},
            {"last_batch", state.last},
            {"durable_batch", state.last},
            {"committed_batch", state.last - 1},
            {"applied_batch", state.last - 2},
            {"members", members}}}};
}

Result<ClusterRow> read_cluster_row(const std::string& admin, const std::string& body) {
  return make_cluster_row(admin, LOCKSTEP_TRY(decode_status(body)));
}

ClusterRow row_of(const MemberState& state) {
  return must(read_cluster_row(fmt::format("127.0.0.1:900{}", state.node), page_of(state).dump()));
}

ClusterRow unreachable_row(const std::string& admin) {
  ClusterRow row;
  row.admin = admin;
  row.error = Error{ErrorCode::incomplete, "no connection"};
  return row;
}

HashSource source(const std::string& name, std::uint64_t root) {
  HashSource one{.name = name, .checkpoints = {}, .closing = {}, .error = {}, .lost = {}, .origin = {}};
  Checkpoint checkpoint;
  checkpoint.batch = 64;
  checkpoint.root.low = root;
  one.checkpoints.push_back(checkpoint);
  return one;
}

const ClusterRow& node_in(const ClusterReport& summary, std::uint64_t node) {
  return *std::ranges::find(summary.rows, node, &ClusterRow::node);
}

TEST_CASE("a cluster with a quorum, a leader and equal states is healthy") {
  const auto summary = make_cluster_report(
      {row_of({.node = 1, .role = "leader"}), row_of({.node = 2, .last = 80}), unreachable_row("127.0.0.1:9003")},
      {source("a", 7), source("b", 7)});
  CHECK(summary.verdict == ExitCode::success);
  CHECK(summary.leader == 1);
  CHECK(summary.voters == 3);
  CHECK(summary.reachable == 2);
  CHECK(summary.roots.batch == 64);
  REQUIRE(summary.rows.size() == 5);  // Four members, plus an unreachable address that could be node 3 or 4.
  CHECK(node_in(summary, 1).lag == 0);
  CHECK(node_in(summary, 1).build == "15066fc4bb66");
  CHECK(node_in(summary, 2).lag == 20);
  CHECK(node_in(summary, 3).error);
  CHECK(node_in(summary, 4).role == "learner");
  CHECK(summary.rows.back().error->message == "no connection");
}

TEST_CASE("a member that has just started is shown with the role and durable index that it reports") {
  json page = page_of({.node = 2, .last = 95});
  page["cluster"]["members"] = json::array();
  auto started = must(read_cluster_row("127.0.0.1:9002", page.dump()));
  CHECK(started.role == "follower");
  const auto summary = make_cluster_report({row_of({.node = 1, .role = "leader"}), started}, {});
  CHECK(node_in(summary, 2).lag == 5);
}

TEST_CASE("a learner does not count toward the quorum") {
  CHECK(make_cluster_report({row_of({.node = 1, .role = "leader"})}, {}).verdict == ExitCode::incomplete);
  const auto summary = make_cluster_report({row_of({.node = 1, .role = "leader"}), row_of({.node = 4})}, {});
  CHECK(summary.verdict == ExitCode::incomplete);
  CHECK(summary.reason.find("1 of 3 voters") == 0);
  CHECK(node_in(summary, 4).role == "learner");
  CHECK(std::ranges::find(node_in(summary, 4).notes, "caught up; ready for promotion") !=
        node_in(summary, 4).notes.end());
}

TEST_CASE("a voter queried twice counts once") {
  CHECK(make_cluster_report({row_of({.node = 1, .role = "leader"}), row_of({.node = 1, .role = "leader"})}, {})
            .reachable == 1);
}

TEST_CASE("a cluster without a leader is unhealthy") {
  const auto summary = make_cluster_report(
      {row_of({.node = 1, .role = "candidate", .leader = 0}), row_of({.node = 2, .leader = 0})}, {});
  CHECK(summary.verdict == ExitCode::incomplete);
  CHECK(summary.reason == "no reachable leader");
}

TEST_CASE("the leader with the highest term is reported") {
  const auto summary = make_cluster_report(
      {row_of({.node = 1, .role = "leader", .term = 3}), row_of({.node = 2, .role = "leader", .term = 4, .leader = 2})},
      {});
  CHECK(summary.leader == 2);
}

TEST_CASE("different state hashes at the same batch are reported as a divergence") {
  const auto summary =
      make_cluster_report({row_of({.node = 1, .role = "leader"}), row_of({.node = 2}), row_of({.node = 3})},
                          {source("a", 7), source("b", 7), source("c", 8)});
  CHECK(summary.verdict == ExitCode::different);
  CHECK(summary.reason.find("different at 64") != std::string::npos);
}

TEST_CASE("if one address is unreachable and one member is missing, they are shown as the same node") {
  const auto leader = row_of({.node = 1, .role = "leader"});
  const auto summary =
      make_cluster_report({leader, row_of({.node = 2}), row_of({.node = 4}), unreachable_row("c:1")}, {});
  REQUIRE(summary.rows.size() == 4);
  CHECK(node_in(summary, 3).admin == "c:1");
  CHECK(node_in(summary, 3).address == "10.0.0.3:7100");
}

TEST_CASE("a cluster with no reachable member is unhealthy") {
  const auto summary = make_cluster_report({unreachable_row("a:1"), unreachable_row("b:1")}, {});
  CHECK(summary.verdict == ExitCode::incomplete);
  CHECK(summary.reason == "no reachable node knows the membership");
}

TEST_CASE("a response that is not a member status is rejected") {
  CHECK_FALSE(read_cluster_row("a", "<html>"));
  CHECK_FALSE(read_cluster_row("a", R"({"schema":"lockstep.status/1"})"));
  CHECK_FALSE(read_cluster_row("a", R"({"schema":"lockstep.status/2","cluster":{}})"));
  CHECK_FALSE(read_cluster_row("a", R"({"schema":"lockstep.status/1","cluster":{"node":-1,"members":[7,{}]}})"));
  CHECK(must(read_cluster_row("a", R"({"schema":"lockstep.status/1","cluster":{"members":[{}]}})")).node == 0);
}

TEST_CASE("cluster status reports a member's fatal error and full disk") {
  json page = page_of({.node = 2});
  page["failed"] = true;
  page["failure"] = "the disk is gone";
  page["cluster"]["disk_full"] = true;
  const auto row = must(read_cluster_row("a", page.dump()));
  REQUIRE(row.notes.size() == 2);
  CHECK(row.notes[0] == "FAILED: the disk is gone");
}

TEST_CASE("the advice is to fix the cause first while a reachable member is not fenced, even without a leader") {
  ClusterRow fenced = row_of({.node = 2, .leader = 0});
  fenced.fenced_at = 64;
  const ClusterRow candidate = row_of({.node = 1, .role = "candidate", .leader = 0});
  CHECK(make_cluster_report({candidate, fenced}, {}).reason.contains("first fix the cause"));
  CHECK(make_cluster_report({unreachable_row("127.0.0.1:9001"), fenced}, {}).reason.contains("to serve again"));
}

TEST_CASE("a member whose state differs is shown with the command that fixes it and the peer that noticed") {
  const auto note_of = [](const ClusterRow& row, std::string_view part) {
    return std::ranges::any_of(row.notes, [&](const std::string& note) { return note.contains(part); });
  };
  json fenced = page_of({.node = 2});
  fenced["data"] = "/var/lib/bank";
  fenced["fenced"] = {{"at_batch", 64}, {"reason", "diverged from the majority at batch 64"}};
  json leader = page_of({.node = 1, .role = "leader"});
  leader["cluster"]["members"][1]["diverged_at"] = 64;
  const auto summary = make_cluster_report({read_cluster_row("127.0.0.1:9001", leader.dump()).value(),
                                            read_cluster_row("127.0.0.1:9002", fenced.dump()).value()},
                                           {});
  CHECK(note_of(node_in(summary, 2), "FENCED: the member diverged from the majority at batch 64"));
  CHECK(summary.reason.contains("recover unfence --admin 127.0.0.1:9001 127.0.0.1:9002"));
  CHECK(note_of(node_in(summary, 2), "node 1 reports that this member diverged"));
  CHECK(node_in(summary, 1).notes.empty());
  CHECK(summary.verdict == ExitCode::different);
  CHECK(summary.reason.find("node 2 diverged at batch 64") != std::string::npos);
}

TEST_CASE("a leader that is stalled, stuck or deposed does not make the cluster healthy") {
  json page = page_of({.role = "leader"});
  MemberState follower{.node = 2};
  std::string reason = "no reachable leader";
  SUBCASE("stalled") {
    page["not_ready"] = "the disk has stalled";
    reason = "the leader, node 1, is not ready: the disk has stalled";
  }
  SUBCASE("stuck") {
    page["cluster"]["stale"] = true;
  }
  SUBCASE("deposed") {
    follower.term = 4;
    follower.leader = 3;
  }
  const auto summary = make_cluster_report({must(read_cluster_row("a", page.dump())), row_of(follower)}, {});
  CHECK(summary.verdict == ExitCode::incomplete);
  CHECK(summary.reason == reason);
}

TEST_CASE("a member that lost acknowledged batches makes the cluster unhealthy") {
  std::vector<ClusterRow> rows{row_of({.role = "leader"}), row_of({.node = 2}), row_of({.node = 3})};
  CHECK(make_cluster_report(rows, {}).verdict == ExitCode::success);
  rows[2].has_lost_data = true;
  const ClusterReport summary = make_cluster_report(rows, {});
  CHECK(summary.verdict == ExitCode::incomplete);
  CHECK(summary.reason.find("node 3 has lost acknowledged batches") != std::string::npos);
}

TEST_CASE("a member repairing its journal reports the missing batches and does not count toward the quorum") {
  json page{{"schema", "lockstep.status/1"},
            {"failed", false},
            {"cluster",
             {{"node", 2},
              {"role", "repairing"},
              {"repairing",
               {{"gaps", 2},
                {"first_batch", 17},
                {"last_batch", 19},
                {"fetched_batches", 1},
                {"activity", "fetching batches"}}}}}};
  const auto repairing = must(read_cluster_row("127.0.0.1:9002", page.dump()));
  CHECK_FALSE(repairing.has_lost_data);  // Batches under repair do not count as data loss.
  REQUIRE(repairing.notes.size() == 1);
  CHECK(repairing.notes[0].find("batches 17 to 19") != std::string::npos);
  CHECK(repairing.notes[0].find("2 gaps") != std::string::npos);
  page["cluster"]["repairing"] = {{"gaps", 0}, {"activity", "opening the journal"}};
  CHECK(read_cluster_row("127.0.0.1:9002", page.dump())->notes[0] == "repairing its journal: opening the journal");
  const ClusterReport summary = make_cluster_report({row_of({.node = 1, .role = "leader"}), repairing}, {});
  CHECK(summary.reachable == 1);
  CHECK(summary.verdict == ExitCode::incomplete);
}

/// Returns the report on a leader, the follower 2 with `changes` to its status, and two healthy members.
ClusterReport report_with(const json& changes) {
  json page = page_of({.node = 2});
  page.merge_patch(changes);
  return make_cluster_report(
      {row_of({.node = 1, .role = "leader"}), must(read_cluster_row("127.0.0.1:9002", page.dump())),
       row_of({.node = 3}), row_of({.node = 4})},
      {});
}

std::string kinds_of(const std::vector<Fault>& faults) {
  return join(faults, " ", [](const Fault& fault) { return fault.kind; });
}

TEST_CASE("a member is serving, catching up or needs an operator, and only the last is a fault") {
  const std::pair<const char*, std::string> cases[] = {
      {"{}", "serving"},
      {R"({"replaying": {"seq": 1}, "not_ready": "x"})", "catching up: replaying"},
      {R"({"journal_corrupt": true})", "catching up: repairing"},
      {R"({"cluster": {"recovering": true}})", "catching up: recovering"},
      {R"({"cluster": {"installing": true}})", "catching up: fetching snapshot"},
      {R"({"cluster": {"leader": 0}, "not_ready": "x"})", "catching up: no leader"},
      {R"({"not_ready": "x"})", "catching up: behind"},
      {R"({"failed": true})", "needs an operator: failed"},
      {R"({"fenced": {"at_batch": 3}, "cluster": {"installing": true}})", "needs an operator: fenced"},
      {R"({"halted": {"invocation": "3.0.1"}})", "needs an operator: halted"},
      {R"({"disk_full": true})", "needs an operator: disk full"},
      {R"({"memory_full": true})", "needs an operator: memory full"},
      {R"({"cluster": {"stale": true}})", "needs an operator: stalled"},
      {R"({"cluster": {"members": [{"node": 1}]}})", "needs an operator: not a member"},
      {R"({"cluster": {"resumed_after_batch": 7}})", "needs an operator: lost writes"},
      {R"({"journal_corrupt": true, "cluster": {"peers": ""}})", "needs an operator: corrupt journal"},
      {R"({"clock": {"alarm": true}})", "needs an operator: wrong clock"},
  };
  for (const auto& [changes, expected] : cases) {
    const ClusterReport report = report_with(json::parse(changes));
    const Symptoms& conditions = node_in(report, 2).conditions;
    CHECK(state_text(conditions) == expected);
    CHECK(kinds_of(diagnose(report, {})) ==
          (expected.starts_with("needs") ? lockstep::row_of(conditions.begin()->condition).name : ""));
  }
}

json conditions(std::initializer_list<Condition> list) {
  Symptoms symptoms;
  for (const Condition condition : list) symptoms.add(condition, "evidence");
  json changes;
  add_conditions(symptoms, changes);
  return changes;
}

TEST_CASE("--strict, --quorum and `recover` follow each row of the condition table") {
  for (const ConditionRow& row : condition_table()) {
    CAPTURE(row.name);
    json leader = page_of({.node = 1, .role = "leader"});
    if (row.is_replicated) leader.merge_patch(conditions({row.condition}));
    json follower = page_of({.node = 2});
    follower.merge_patch(conditions({row.condition}));
    const ClusterReport report = make_cluster_report(
        {must(read_cluster_row("127.0.0.1:9001", leader.dump())),
         must(read_cluster_row("127.0.0.1:9002", follower.dump())), row_of({.node = 3}), row_of({.node = 4})},
        {});

    for (const Check check : {strict_check, quorum_check}) {
      ClusterReport checked = report;
      require_of_members(checked, check);
      CHECK((checked.verdict != ExitCode::success) == (row.fails(check) && row.condition != Condition::learner));
    }

    const std::vector<Fault> faults = diagnose(report, {});
    CHECK(kinds_of(faults) == (row.fails(recover_check) ? row.name : ""));
    CHECK(remark_on(report, {}).size() == (row.fails(recover_check) ? 1 : 2));  // One is about the learner.
  }
}

/// Returns the faults of a cluster whose leader and whose follower 2 have `changes`, and whose voter 3 may be down.
std::vector<Fault> faults_with(const json& leader_changes, const json& follower_changes, bool is_third_down) {
  json leader = page_of({.node = 1, .role = "leader"});
  leader.update(leader_changes);
  json follower = page_of({.node = 2});
  follower.update(follower_changes);
  return diagnose(make_cluster_report(
                      {must(read_cluster_row("127.0.0.1:9001", leader.dump())),
                       must(read_cluster_row("127.0.0.1:9002", follower.dump())),
                       is_third_down ? unreachable_row("127.0.0.1:9003") : row_of({.node = 3}), row_of({.node = 4})},
                      {}),
                  {});
}

TEST_CASE("`recover` names what blocks a repair") {
  const json healthy = conditions({});
  const json halted = conditions({Condition::halted});

  CHECK(faults_with(healthy, halted, false).at(0).blockers.empty());
  CHECK(faults_with(healthy, halted, true).at(1).blockers ==
        std::vector<std::string>{"node 3 does not answer, and the remedy may need it"});
  CHECK(faults_with(conditions({Condition::disk_full}), halted, false).at(0).blockers.at(0).starts_with("node 1"));

  // A more serious condition does not hide the obstacle, even on the same member.
  for (const json& both : {conditions({Condition::halted, Condition::disk_full}),
                           conditions({Condition::halted, Condition::memory_full, Condition::stalled})})
    CHECK(faults_with(healthy, both, false).at(0).blockers.at(0).starts_with("node 2 cannot take part"));
}

TEST_CASE("`recover` says that a snapshot needs a leader, if no member serves") {
  for (const Condition condition : {Condition::corrupt_journal, Condition::snapshot_failed}) {
    json page = page_of({.node = 1, .leader = 0});
    page.update(conditions({condition}));
    const ClusterReport report = make_cluster_report({must(read_cluster_row("127.0.0.1:9001", page.dump()))}, {});

    const std::vector<Fault> faults = diagnose(report, {});
    const auto fault = std::ranges::find(faults, lockstep::row_of(condition).name, &Fault::kind);
    REQUIRE(fault != faults.end());
    CHECK(fault->blockers.at(0) == "the remedy needs a leader, and no member serves");
  }
}

TEST_CASE("members whose files are gone do not count toward the quorum, and none of them is the survivor") {
  const json gone = conditions({Condition::files_gone});
  json leaderless = page_of({.node = 3, .leader = 0});
  std::vector<ClusterRow> rows{must(read_cluster_row("127.0.0.1:9003", leaderless.dump()))};
  for (const std::uint64_t node : {1U, 2U}) {
    json page = page_of({.node = node, .leader = 0});
    page.update(gone);
    rows.push_back(must(read_cluster_row(fmt::format("127.0.0.1:900{}", node), page.dump())));
  }

  const std::vector<Fault> faults = diagnose(make_cluster_report(rows, {}), {});
  REQUIRE(kinds_of(faults).starts_with("no_quorum files_gone files_gone"));
  CHECK(faults[0].remedies.at(1).contains("on the host of node 3"));
  CHECK(faults[1].remedies.at(0).starts_with("do not stop the node"));

  rows[0] = row_of({.node = 3, .leader = 0, .last = 10});  // Its log lacks what the others have executed.
  const std::vector<Fault> lagging = diagnose(make_cluster_report(rows, {}), {});
  REQUIRE(kinds_of(lagging) == "unreachable files_gone files_gone");
  CHECK(lagging[1].remedies.at(1).contains("restore FILE"));

  rows[0] = unreachable_row("127.0.0.1:9003");
  for (const Fault& fault : diagnose(make_cluster_report(rows, {}), {})) CHECK_FALSE(fault.risk.starts_with("nothing"));
}

TEST_CASE("`recover` keeps the newest state if one member's files are gone and another is down") {
  json erased = page_of({.node = 1, .leader = 0});
  erased.update(conditions({Condition::files_gone}));
  erased["cluster"]["last_term"] = 3;
  json deposed = page_of({.node = 3, .leader = 0, .last = 500});
  deposed["cluster"].update({{"last_term", 2}, {"committed_batch", 10}, {"applied_batch", 10}});

  const std::vector<Fault> faults = diagnose(
      make_cluster_report(
          {must(read_cluster_row("127.0.0.1:9001", erased.dump())), unreachable_row("127.0.0.1:9002"),
           must(read_cluster_row("127.0.0.1:9003", deposed.dump())), row_of({.node = 4, .leader = 0, .last = 10})},
          {}),
      {});
  REQUIRE(kinds_of(faults) == "unreachable files_gone");
  CHECK(faults[0].risk.starts_with("acknowledged writes"));
  CHECK(faults[1].remedies.at(1).contains("restore FILE"));
}

TEST_CASE("`recover` continues from the newest log, also if that is only in memory and has not been executed") {
  struct Case {
    std::uint64_t last_term, last_batch;  // Of the member whose files are gone. The other's log ends at 2 and 20.
    const char* halt;
    bool is_third_up;
    std::string_view remedy;
  };
  for (const Case& each : {Case{2, 21, nullptr, false, "restore FILE --journal"},
                           {3, 20, nullptr, false, "restore FILE --journal"},
                           {2, 20, nullptr, false, "force-reconfigure"},
                           {1, 30, nullptr, false, "force-reconfigure"},
                           {2, 30, "21.0.1", false, "force-reconfigure"},
                           {2, 30, "22.0.1", false, "restore FILE --journal"},
                           {2, 21, nullptr, true, ""}}) {
    CAPTURE(each.last_term);
    CAPTURE(each.last_batch);
    const auto member = [](std::uint64_t node, std::uint64_t last_term, std::uint64_t last_batch) {
      ClusterRow row = row_of({.node = node, .leader = 0, .last = last_batch});
      row.status.cluster.last_term = last_term;
      row.committed_batch = row.applied_batch = 18;
      return row;
    };
    ClusterRow erased = member(1, each.last_term, each.last_batch);
    erased.conditions.add(Condition::files_gone, "the data directory was deleted");
    if (each.halt != nullptr) erased.status.halted = {.invocation = each.halt};
    const ClusterRow third = each.is_third_up ? member(3, 2, 20) : unreachable_row("127.0.0.1:9003");

    std::string advice;
    for (const Fault& fault : diagnose(make_cluster_report({erased, member(2, 2, 20), third}, {}), {}))
      advice += join(fault.remedies, "\n");
    for (const std::string_view remedy : {"restore FILE --journal", "force-reconfigure"})
      CHECK(advice.contains(remedy) == (remedy == each.remedy));
  }
}

TEST_CASE("two leaders of separate clusters are a fault, but a deposed leader is not") {
  const auto report_with = [](std::uint64_t term, bool is_alone) {
    std::vector<ClusterRow> rows{row_of({.node = 1, .role = "leader"}),
                                 row_of({.node = 2, .role = "leader", .term = term, .leader = 2}), row_of({.node = 3})};
    rows[0].status.cluster.accepts_requests = rows[1].status.cluster.accepts_requests = true;
    if (is_alone) rows[1].members = {rows[1].members[1]};
    return make_cluster_report(rows, {});
  };

  for (const ClusterReport& split : {report_with(2, true), report_with(3, false), report_with(4, true)}) {
    CHECK(split.verdict == ExitCode::different);
    CHECK(kinds_of(diagnose(split, {})) == "separate_clusters");
  }
  CHECK_FALSE(report_with(2, false).rival_leaders);
}

TEST_CASE("a silent member is not dispensable while the cluster waits for the repair of another") {
  for (const Condition repair : {Condition::repairing, Condition::recovering}) {
    json repaired = page_of({.node = 2, .leader = 0});
    repaired.update(conditions({repair}));

    const std::vector<ClusterRow> rows{unreachable_row("127.0.0.1:9001"),
                                       must(read_cluster_row("127.0.0.1:9002", repaired.dump())),
                                       row_of({.node = 3, .leader = 0})};
    CHECK(diagnose(make_cluster_report(rows, {}), {}).at(0).risk.starts_with("acknowledged writes"));
  }
}

TEST_CASE("a silent member may have the only right state while another is fenced") {
  const json healthy = conditions({});
  const auto mentions = [](const Fault& fault, std::string_view text) {
    return std::ranges::any_of(fault.remedies, [&](const std::string& remedy) { return remedy.contains(text); });
  };

  const Fault harmless = faults_with(healthy, healthy, true).at(0);
  CHECK(harmless.risk.starts_with("nothing"));
  CHECK(harmless.remedies.at(2).contains("cluster add"));
  CHECK(harmless.remedies.at(3).starts_with("only after that has succeeded"));

  const std::vector<Fault> faults = faults_with(healthy, conditions({Condition::fenced}), true);
  REQUIRE(kinds_of(faults) == "unreachable fenced");
  for (const Fault& fault : faults) {
    CHECK(fault.risk.starts_with("the only right state, which node 3 may have"));
    CHECK_FALSE(mentions(fault, "cluster remove"));
  }
  CHECK(faults[1].risk.contains("do not kill a member that still serves"));
}

TEST_CASE("a forced reconfiguration is suggested only without a quorum, and for the longest log") {
  json lost = page_of({.node = 2, .leader = 0, .last = 10});
  lost["cluster"]["lost_batches"] = true;
  const ClusterRow erased = must(read_cluster_row("127.0.0.1:9002", lost.dump()));
  const auto faults = diagnose(
      make_cluster_report({erased, row_of({.node = 3, .leader = 0}), row_of({.node = 4, .leader = 0, .last = 50})}, {}),
      {});
  REQUIRE(kinds_of(faults) == "no_quorum");
  CHECK(faults[0].remedies[1].contains("on the host of node 3"));
  CHECK(faults[0].risk.ends_with("batch 100"));

  // This host cannot reach the leader, but a member follows it.
  CHECK(kinds_of(diagnose(make_cluster_report({row_of({.node = 2})}, {}), {})) ==
        "unreachable unreachable unreachable");
}

TEST_CASE("the survivor of a lost quorum has the most recent log, whatever it knows to be committed") {
  const auto row_with = [](std::uint64_t node, std::uint64_t term, std::uint64_t last, std::uint64_t committed) {
    json page = page_of({.node = node, .leader = 0, .last = last});
    page["cluster"]["last_term"] = term;
    page["cluster"]["committed_batch"] = committed;
    return must(read_cluster_row(fmt::format("127.0.0.1:900{}", node), page.dump()));
  };
  const ClusterRow restarted = row_with(3, /*term=*/3, /*last=*/60, /*committed=*/0);

  for (const ClusterRow& other : {row_with(4, 2, 90, 50), row_with(4, 3, 55, 55)}) {
    const auto faults = diagnose(make_cluster_report({restarted, other}, {}), {});
    REQUIRE(kinds_of(faults) == "no_quorum");
    CHECK(faults[0].remedies[1].contains("on the host of node 3"));
  }

  const ClusterRow without_term = row_with(4, 0, 90, 90);
  CHECK(diagnose(make_cluster_report({restarted, without_term}, {}), {}).at(0).remedies[1].contains("host of node 4"));
}

TEST_CASE("voters that only the leader reaches are counted apart") {
  json page = page_of({.role = "leader"});
  for (json& member : page["cluster"]["members"]) member["connected"] = true;

  const ClusterReport report = make_cluster_report({must(read_cluster_row("127.0.0.1:9001", page.dump()))}, {});
  CHECK(report.reachable == 1);
  CHECK(report.connected == 3);
}

}  // namespace lockstep::cluster_status_test
