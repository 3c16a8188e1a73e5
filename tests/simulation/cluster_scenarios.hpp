// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Scripted fault sequences that random simulation rarely produces. A correct cluster passes them with any seed.
/// ClusterOracle records any violated invariant.

#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulation/nondeterministic_branch.hpp"

namespace lockstep::testing {

namespace scenarios {

inline constexpr std::int64_t ms_ns = 1'000'000;

/// Returns the member of a three-member cluster that is neither `first` nor `second`.
inline std::uint32_t third(std::uint32_t first, std::uint32_t second) {
  return 3 - first - second;
}
/// Runs some client traffic and returns the leader, if any.
inline std::optional<std::uint32_t> warm_up(SimulatedMembers& members, TestClients& test_clients) {
  test_clients.run_until([&] { return test_clients.replied() > 20; });
  return members.leader();
}

/// Tests that a follower does not acknowledge a new entry when the disk completes an older write at the same index.
/// Leader A's disk stalls with writes in flight. B is elected and replicates only to A, replacing those entries. Some
/// old writes complete, then A and B lose power. If A acknowledged B's entries too early, committed entries are lost.
inline void truncation_while_writes_are_in_flight(SimulatedMembers& members, TestClients& test_clients,
                                                  std::uint64_t seed) {
  const auto first = warm_up(members, test_clients);
  if (!first) return members.oracle().report_violation(invariant::convergence, "no leader was elected");
  members.at(*first).disk().hold_files(".jnl");
  members.isolate(*first);
  std::optional<std::uint32_t> second;
  members.wait([&] {
    test_clients.act();
    for (std::uint32_t i = 0; i < members.size(); ++i)
      if (i != *first && members.status(i)->role == consensus::Role::leader) second = i;
    return second.has_value();
  });
  if (!second) return members.oracle().report_violation(invariant::convergence, "no new leader was elected");
  members.fabric().heal();
  members.isolate(third(*first, *second));
  // Allow time to reconnect and exchange a few heartbeats.
  members.wait([&] { return members.status(*first)->leader == *second + 1; }, 3000 * ms_ns);
  members.wait([] { return false; }, 100 * ms_ns);
  members.complete_only(*first, 2 + seed % 6);
  members.at(*first).disk().hold_files("");
  members.wait([] { return false; }, 20 * ms_ns);
  for (const std::uint32_t each : {*second, *first}) {
    test_clients.kill(each);
  }
  members.fabric().heal();
  members.start(*first);
  members.wait([&] { return members.leader().has_value(); }, 5000 * ms_ns);
  test_clients.await_replies(20, 2000 * ms_ns);
  members.start(*second);
}

/// Stalls the followers' disks, cuts their power, then isolates the leader.
inline void followers_lose_what_they_were_sent(SimulatedMembers& members, TestClients& test_clients,
                                               std::uint64_t /*seed*/) {
  const auto leader = warm_up(members, test_clients);
  if (!leader) return members.oracle().report_violation(invariant::convergence, "no leader was elected");
  for (std::uint32_t i = 0; i < members.size(); ++i)
    if (i != *leader) members.set_disk(i, SimulatedMembers::Pace::stopped);
  test_clients.run_for(100 * ms_ns);
  for (std::uint32_t i = 0; i < members.size(); ++i)
    if (i != *leader) members.kill(i);
  members.isolate(*leader);
  for (std::uint32_t i = 0; i < members.size(); ++i)
    if (i != *leader) members.start(i);
  test_clients.run_until([&] { return members.leader() && members.leader() != leader; }, 5000 * ms_ns);
  test_clients.await_replies(20, 2000 * ms_ns);
  members.fabric().heal();
}

/// For Durability::write. The leader commits with one follower, which then loses power. The leader is cut off, so the
/// two members that lack those batches could elect each other.
inline void the_only_copy_is_cut_off(SimulatedMembers& members, TestClients& test_clients, std::uint64_t /*seed*/) {
  const auto leader = warm_up(members, test_clients);
  if (!leader) return members.oracle().report_violation(invariant::convergence, "no leader was elected");
  const std::uint32_t follower = (*leader + 1) % members.size();
  members.isolate(third(*leader, follower));
  test_clients.run_for(100 * ms_ns);
  members.kill(follower);
  members.fabric().heal();
  members.isolate(*leader);
  members.start(follower);
  test_clients.run_for(5000 * ms_ns);
  members.fabric().heal();
}

/// Resets connections while a follower has many committed batches that it has not stored. The leader then sends those
/// again, and the first request ends below the follower's commit index.
inline void a_stream_restarts_below_the_commit_index(SimulatedMembers& members, TestClients& test_clients,
                                                     std::uint64_t /*seed*/) {
  const auto leader = warm_up(members, test_clients);
  if (!leader) return members.oracle().report_violation(invariant::convergence, "no leader was elected");
  const std::uint32_t follower = (*leader + 1) % members.size();
  members.set_disk(follower, SimulatedMembers::Pace::stopped);
  members.fabric().set_link(*leader, follower, {.bytes_per_second = 2'000'000});
  for (int times = 0; times < 4; ++times) {
    test_clients.run_for(300 * ms_ns);
    members.fabric().reset_one();
  }
  members.set_disk(follower, SimulatedMembers::Pace::normal);
  members.fabric().reset_links();
}

/// Repeatedly isolates the leader from its peers but not from clients. Its clock runs at half speed, so it still acts
/// as leader for a short time after a new one is elected.
inline void leaders_are_cut_off(SimulatedMembers& members, TestClients& test_clients, std::uint64_t /*seed*/) {
  for (int times = 0; times < 10; ++times) {
    const auto leader = warm_up(members, test_clients);
    if (!leader) return members.oracle().report_violation(invariant::convergence, "no leader was elected");
    members.set_clock(*leader, 0, -500'000);
    members.isolate(*leader);
    test_clients.run_until([&] { return members.leader() && members.leader() != leader; }, 5000 * ms_ns);
    test_clients.run_for(200 * ms_ns);
    members.fabric().heal();
    members.reset_clock(*leader);
  }
}

}  // namespace scenarios

}  // namespace lockstep::testing
