// SPDX-License-Identifier: Apache-2.0
#include "cluster/status_publisher.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <string>

namespace lockstep::member_metrics_test {

using namespace lockstep::cluster;
using consensus::MemberRole;

MemberFacts leader_of_three() {
  MemberFacts facts{.self = 1, .status = {}, .accepts_requests = true, .members = {}, .leaders_total = 2};
  facts.status.role = consensus::Role::leader;
  facts.status.term = 7;
  facts.status.leader = 1;
  facts.status.last_index = 100;
  facts.status.durable_index = 99;
  facts.status.commit_index = 98;
  facts.status.applied_index = 97;
  facts.members = {
      {{.id = 1, .address = "a:1", .role = MemberRole::voter}, std::nullopt, true},
      {{.id = 2, .address = "b:1", .role = MemberRole::voter}, consensus::PeerProgress{.match_index = 90}, true},
      {{.id = 3, .address = "c:1", .role = MemberRole::learner},
       consensus::PeerProgress{.match_index = 101},
       false,
       64}};
  return facts;
}

/// Returns the value of the only sample with this name and label, or -1 if there is none.
double value_of(const MemberFacts& facts, const std::string& name, const std::string& label = "") {
  std::vector<Sample> all;
  add_member_samples(facts, all);
  double value = -1;
  for (const Sample& sample : all) {
    if (sample.name != name || (sample.labels.empty() ? "" : sample.labels[0].second) != label) continue;
    CHECK(value == -1);
    value = sample.value;
  }
  return value;
}

TEST_CASE("a leader reports log indexes, peer lag and connectivity") {
  const MemberFacts facts = leader_of_three();
  CHECK(value_of(facts, "lockstep_cluster_role", "leader") == 1);
  CHECK(value_of(facts, "lockstep_cluster_role", "follower") == 0);
  CHECK(value_of(facts, "lockstep_cluster_accepts_requests") == 1);
  CHECK(value_of(facts, "lockstep_cluster_term") == 7);
  CHECK(value_of(facts, "lockstep_cluster_leader") == 1);
  CHECK(value_of(facts, "lockstep_cluster_leaders_total") == 2);
  CHECK(value_of(facts, "lockstep_cluster_batch_last") == 100);
  CHECK(value_of(facts, "lockstep_cluster_batch_durable") == 99);
  CHECK(value_of(facts, "lockstep_cluster_batch_committed") == 98);
  CHECK(value_of(facts, "lockstep_cluster_batch_applied") == 97);
  CHECK(value_of(facts, "lockstep_cluster_voters") == 2);
  CHECK(value_of(facts, "lockstep_cluster_peer_connected", "1") == -1);
  CHECK(value_of(facts, "lockstep_cluster_peer_connected", "2") == 1);
  CHECK(value_of(facts, "lockstep_cluster_peer_connected", "3") == 0);
  CHECK(value_of(facts, "lockstep_cluster_peer_lag_batches", "2") == 10);
  CHECK(value_of(facts, "lockstep_cluster_peer_lag_batches", "3") == 0);  // Negative lag is clamped.
  CHECK(value_of(facts, "lockstep_cluster_peer_diverged", "2") == 0);
  CHECK(value_of(facts, "lockstep_cluster_peer_diverged", "3") == 1);
  CHECK(value_of(facts, "lockstep_cluster_fenced") == 0);
}

TEST_CASE("a follower does not report peer lag") {
  MemberFacts facts = leader_of_three();
  facts.status.role = consensus::Role::follower;
  for (MemberView& each : facts.members) each.progress.reset();
  CHECK(value_of(facts, "lockstep_cluster_peer_lag_batches", "2") == -1);
  CHECK(value_of(facts, "lockstep_cluster_peer_connected", "2") == 1);
}

TEST_CASE("samples with the same name are adjacent, as Prometheus requires") {
  std::vector<Sample> all;
  add_member_samples(leader_of_three(), all);
  std::vector<std::string> names;
  for (const Sample& sample : all)
    if (names.empty() || names.back() != sample.name) names.push_back(sample.name);
  std::ranges::sort(names);
  CHECK(std::ranges::adjacent_find(names) == names.end());
}

}  // namespace lockstep::member_metrics_test
