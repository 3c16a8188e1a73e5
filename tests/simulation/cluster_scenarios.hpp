// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Courses of events that are not left to chance: each takes several things in one order that random seeds miss. A
/// cluster of sound nodes survives them, whatever the seed; they complain to the members' oracle. One thread.

#include "tests/simulation/biased_branch.hpp"
#include "tests/simulation/cluster_checks.hpp"

namespace lockstep::testing {

namespace scenarios {

inline constexpr std::int64_t ms_ns = 1'000'000;

inline void cut_off(SimulatedMembers& members, std::uint32_t member) {
  for (std::uint32_t other = 0; other < members.size(); ++other)
    members.fabric().cut(member, other), members.fabric().cut(other, member);
}
/// Others than `first` and `second`, of three.
inline std::uint32_t third(std::uint32_t first, std::uint32_t second) {
  return 3 - first - second;
}
/// A cluster at work, and who leads it; nobody when it does not come that far.
inline std::optional<std::uint32_t> set_to_work(SimulatedMembers& members, TestClients& test_clients) {
  members.wait([&] { return test_clients.act(), test_clients.replied() > 20; });
  return members.leader();
}

/// A leader's journal has stopped with batches on their way to it; another is elected, and only the first, whose
/// batches are thereby to be taken back, hears of its first one. What was on its way becomes durable, and so many calls
/// behind it; then power goes: if the second took anything for acknowledged that is not on the first one's disk, it has
/// never been anywhere but with itself.
inline void truncation_while_writes_are_in_flight(SimulatedMembers& members, TestClients& test_clients,
                                                  std::uint64_t seed) {
  const auto first = set_to_work(members, test_clients);
  if (!first) return members.oracle().complain(promise::convergence, "nobody leads");
  members.at(*first).disk().hold_files(".jnl");
  cut_off(members, *first);
  std::optional<std::uint32_t> second;
  members.wait([&] {
    test_clients.act();
    for (std::uint32_t i = 0; i < members.size(); ++i)
      if (i != *first && members.status(i)->role == consensus::Role::leader) second = i;
    return second.has_value();
  });
  if (!second) return members.oracle().complain(promise::convergence, "nobody is elected in the first one's place");
  members.fabric().heal();
  cut_off(members, third(*first, *second));
  // With connections that have to be made again at worst, and some heartbeats.
  members.wait([&] { return members.status(*first)->leader == *second + 1; }, 3000 * ms_ns);
  members.wait([] { return false; }, 100 * ms_ns);
  members.complete_only(*first, 2 + seed % 6);
  members.at(*first).disk().hold_files("");
  members.wait([] { return false; }, 20 * ms_ns);
  for (const std::uint32_t each : {*second, *first}) test_clients.member_dies(each), members.kill(each);
  members.fabric().heal();
  members.start(*first);
  members.wait([&] { return members.leader().has_value(); }, 5000 * ms_ns);
  const std::uint64_t before = test_clients.replied();
  members.wait([&] { return test_clients.act(), test_clients.replied() > before + 20; }, 2000 * ms_ns);
  members.start(*second);
}

/// Followers whose disks have stopped lose power; then the leader is cut off.
inline void followers_lose_what_they_were_sent(SimulatedMembers& members, TestClients& test_clients,
                                               std::uint64_t /*seed*/) {
  const auto leader = set_to_work(members, test_clients);
  if (!leader) return members.oracle().complain(promise::convergence, "nobody leads");
  for (std::uint32_t i = 0; i < members.size(); ++i)
    if (i != *leader) members.set_disk(i, SimulatedMembers::Pace::stopped);
  members.wait([&] { return test_clients.act(), false; }, 100 * ms_ns);
  for (std::uint32_t i = 0; i < members.size(); ++i)
    if (i != *leader) members.kill(i);
  cut_off(members, *leader);
  for (std::uint32_t i = 0; i < members.size(); ++i)
    if (i != *leader) members.start(i);
  members.wait([&] { return test_clients.act(), members.leader() && members.leader() != leader; }, 5000 * ms_ns);
  const std::uint64_t before = test_clients.replied();
  members.wait([&] { return test_clients.act(), test_clients.replied() > before + 20; }, 2000 * ms_ns);
  members.fabric().heal();
}

/// Whoever leads is cut off from the others, again and again, and not from clients, and its time passes at half the
/// speed: for a moment two lead.
inline void leaders_are_cut_off(SimulatedMembers& members, TestClients& test_clients, std::uint64_t /*seed*/) {
  for (int times = 0; times < 10; ++times) {
    const auto leader = set_to_work(members, test_clients);
    if (!leader) return members.oracle().complain(promise::convergence, "nobody leads");
    members.set_clock(*leader, 0, -500'000);
    cut_off(members, *leader);
    members.wait([&] { return test_clients.act(), members.leader() && members.leader() != leader; }, 5000 * ms_ns);
    members.wait([&] { return test_clients.act(), false; }, 200 * ms_ns);
    members.fabric().heal();
    members.right_clock(*leader);
  }
}

}  // namespace scenarios

}  // namespace lockstep::testing
