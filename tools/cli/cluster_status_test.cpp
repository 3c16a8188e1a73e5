// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/cluster_status.hpp"

#include <doctest/doctest.h>
#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>

using namespace lockstep;
using nlohmann::json;

namespace {

struct Says {
  std::uint64_t node = 1;
  std::string role = "follower";
  std::uint64_t term = 3;
  std::uint64_t leader = 1;
  std::uint64_t last = 100;
};

json page_of(const Says& says) {
  json members = json::array();
  for (std::uint64_t node = 1; node <= 4; ++node) {
    json entry{
        {"node", node}, {"address", fmt::format("10.0.0.{}:7100", node)}, {"role", node == 4 ? "learner" : "voter"}};
    if (says.role == "leader" && node != says.node) {
      entry["durable_batch"] = 100 - 10 * node;
      entry["catch_up"] = node == 4 ? "finished" : "none";
    }
    members.push_back(entry);
  }
  return {{"schema", "lockstep.status/1"},
          {"failed", false},
          {"cluster",
           {{"node", says.node},
            {"peers", fmt::format("10.0.0.{}:7100", says.node)},
            {"role", says.role},
            {"build", "15066fc4bb66"},
            {"term", says.term},
            {"leader", says.leader},
            {"last_batch", says.last},
            {"durable_batch", says.last},
            {"committed_batch", says.last - 1},
            {"applied_batch", says.last - 2},
            {"members", members}}}};
}

ClusterRow row_of(const Says& says) {
  auto row = read_cluster_row(fmt::format("127.0.0.1:900{}", says.node), page_of(says).dump());
  REQUIRE(row);
  return *row;
}

ClusterRow silent(const std::string& admin) {
  ClusterRow row;
  row.admin = admin;
  row.error = Error{ErrorCode::incomplete, "no connection"};
  return row;
}

HashSide side(const std::string& name, std::uint64_t root) {
  HashSide one{.name = name, .checkpoints = {}, .closing = {}, .error = {}, .lost = {}, .origin = {}};
  Checkpoint checkpoint;
  checkpoint.batch = 64;
  checkpoint.root.low = root;
  one.checkpoints.push_back(checkpoint);
  return one;
}

const ClusterRow& node_in(const ClusterPicture& picture, std::uint64_t node) {
  return *std::ranges::find(picture.rows, node, &ClusterRow::node);
}

}  // namespace

TEST_CASE("a majority that answers, one of them leading and of one state, is well") {
  const auto picture =
      make_picture({row_of({.node = 1, .role = "leader"}), row_of({.node = 2, .last = 80}), silent("127.0.0.1:9003")},
                   {side("a", 7), side("b", 7)});
  CHECK(picture.verdict == ExitCode::equal);
  CHECK(picture.leader == 1);
  CHECK(picture.voters == 3);
  CHECK(picture.replying == 2);
  CHECK(picture.roots.batch == 64);
  REQUIRE(picture.rows.size() == 5);  // one that does not answer is not known to be node 3
  CHECK(node_in(picture, 1).lag == 0);
  CHECK(node_in(picture, 1).build == "15066fc4bb66");
  CHECK(node_in(picture, 2).lag == 20);
  CHECK(node_in(picture, 3).error);
  CHECK(node_in(picture, 4).role == "learner");
  CHECK(picture.rows.back().error->message == "no connection");
}

TEST_CASE("a member that has just started is what it says, and as far as it says") {
  json page = page_of({.node = 2, .last = 95});
  page["cluster"]["members"] = json::array();
  auto started = read_cluster_row("127.0.0.1:9002", page.dump());
  REQUIRE(started);
  CHECK(started->role == "follower");
  const auto picture = make_picture({row_of({.node = 1, .role = "leader"}), *started}, {});
  CHECK(node_in(picture, 2).lag == 5);
}

TEST_CASE("one voter of three is no majority, and a learner does not count as a voter") {
  CHECK(make_picture({row_of({.node = 1, .role = "leader"})}, {}).verdict == ExitCode::incomplete);
  const auto picture = make_picture({row_of({.node = 1, .role = "leader"}), row_of({.node = 4})}, {});
  CHECK(picture.verdict == ExitCode::incomplete);
  CHECK(picture.reason.find("1 of 3 voters") == 0);
  CHECK(node_in(picture, 4).role == "learner");
  CHECK(std::ranges::find(node_in(picture, 4).notes, "has caught up: it may be promoted") !=
        node_in(picture, 4).notes.end());
}

TEST_CASE("one voter asked at two addresses is one voter") {
  CHECK(make_picture({row_of({.node = 1, .role = "leader"}), row_of({.node = 1, .role = "leader"})}, {}).replying == 1);
}

TEST_CASE("members without a leader are not well") {
  const auto picture =
      make_picture({row_of({.node = 1, .role = "candidate", .leader = 0}), row_of({.node = 2, .leader = 0})}, {});
  CHECK(picture.verdict == ExitCode::incomplete);
  CHECK(picture.reason == "nobody that answers leads");
}

TEST_CASE("the newest term's leader is believed") {
  const auto picture = make_picture(
      {row_of({.node = 1, .role = "leader", .term = 3}), row_of({.node = 2, .role = "leader", .term = 4, .leader = 2})},
      {});
  CHECK(picture.leader == 2);
}

TEST_CASE("different roots of one batch are a difference, whatever else is well") {
  const auto picture = make_picture({row_of({.node = 1, .role = "leader"}), row_of({.node = 2}), row_of({.node = 3})},
                                    {side("a", 7), side("b", 7), side("c", 8)});
  CHECK(picture.verdict == ExitCode::different);
  CHECK(picture.reason.find("different at 64") != std::string::npos);
}

TEST_CASE("the one address that does not answer is the one member that is missing") {
  const auto leader = row_of({.node = 1, .role = "leader"});
  const auto picture = make_picture({leader, row_of({.node = 2}), row_of({.node = 4}), silent("c:1")}, {});
  REQUIRE(picture.rows.size() == 4);
  CHECK(node_in(picture, 3).admin == "c:1");
  CHECK(node_in(picture, 3).address == "10.0.0.3:7100");
}

TEST_CASE("where nobody answers nothing is well") {
  const auto picture = make_picture({silent("a:1"), silent("b:1")}, {});
  CHECK(picture.verdict == ExitCode::incomplete);
  CHECK(picture.reason == "nobody answers that knows the members");
}

TEST_CASE("what is not the page of a cluster's member is no row") {
  CHECK_FALSE(read_cluster_row("a", "<html>"));
  CHECK_FALSE(read_cluster_row("a", R"({"schema":"lockstep.status/1"})"));
  CHECK_FALSE(read_cluster_row("a", R"({"schema":"lockstep.status/2","cluster":{}})"));
  const auto odd = read_cluster_row("a", R"({"schema":"lockstep.status/1","cluster":{"node":-1,"members":[7,{}]}})");
  REQUIRE(odd);
  CHECK(odd->node == 0);
}

TEST_CASE("a member that failed, or lacks space, says so in its row") {
  json page = page_of({.node = 2});
  page["failed"] = true;
  page["failure"] = "the disk is gone";
  page["cluster"]["lacks_space"] = true;
  const auto row = read_cluster_row("a", page.dump());
  REQUIRE(row);
  REQUIRE(row->notes.size() == 2);
  CHECK(row->notes[0] == "FAILED: the disk is gone");
}

TEST_CASE("a member that is fenced says so and how to mend it, and the others that they saw it differ") {
  const auto note_of = [](const ClusterRow& row, std::string_view part) {
    return std::ranges::any_of(row.notes, [&](const std::string& note) { return note.contains(part); });
  };
  json fenced = page_of({.node = 2});
  fenced["data"] = "/var/lib/bank";
  fenced["fenced"] = {{"at_batch", 64}};
  json leader = page_of({.node = 1, .role = "leader"});
  leader["cluster"]["members"][1]["differs_at"] = 64;
  const auto picture = make_picture({read_cluster_row("127.0.0.1:9001", leader.dump()).value(),
                                     read_cluster_row("127.0.0.1:9002", fenced.dump()).value()},
                                    {});
  CHECK(note_of(node_in(picture, 2), "FENCED: its state was not the majority's at batch 64"));
  CHECK(note_of(node_in(picture, 2), "lockstep cluster unfence --data /var/lib/bank"));
  CHECK(note_of(node_in(picture, 2), "node 1 saw it come to another state"));
  CHECK(node_in(picture, 1).notes.empty());
  CHECK(picture.verdict == ExitCode::different);
  CHECK(picture.reason.find("node 2 came to another state") != std::string::npos);
}

TEST_CASE("a cluster is not well with a member that has less than it acknowledged, although all answer") {
  std::vector<ClusterRow> rows{row_of({.role = "leader"}), row_of({.node = 2}), row_of({.node = 3})};
  CHECK(make_picture(rows, {}).verdict == ExitCode::equal);
  rows[2].has_lost = true;
  const ClusterPicture picture = make_picture(rows, {});
  CHECK(picture.verdict == ExitCode::incomplete);
  CHECK(picture.reason.find("node 3 has lost what it acknowledged") != std::string::npos);
}

TEST_CASE("a member that mends its journal says what it lacks, and is no voter meanwhile") {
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
                {"doing", "fetches batches"}}}}}};
  const auto repairing = read_cluster_row("127.0.0.1:9002", page.dump());
  REQUIRE(repairing);
  CHECK(repairing->is_mended);  // so it has lost nothing for good
  REQUIRE(repairing->notes.size() == 1);
  CHECK(repairing->notes[0].find("batches 17 to 19") != std::string::npos);
  CHECK(repairing->notes[0].find("2 holes") != std::string::npos);
  page["cluster"]["repairing"] = {{"gaps", 0}, {"doing", "opens the journal"}};
  CHECK(read_cluster_row("127.0.0.1:9002", page.dump())->notes[0] == "repairing its journal: opens the journal");
  const ClusterPicture picture = make_picture({row_of({.node = 1, .role = "leader"}), *repairing}, {});
  CHECK(picture.replying == 1);
  CHECK(picture.verdict == ExitCode::incomplete);
}
