// SPDX-License-Identifier: Apache-2.0
#pragma once

/// What has to hold when a simulated cluster is left in peace: within a bound every request is answered, every member
/// has executed all there is, and what clients were told, what members hold and what they recorded is one history. One
/// thread.

#include "tests/simulation/test_clients.hpp"

namespace lockstep::testing {

/// Opens whoever wants it anew, as a process does with its node; returns how many did.
inline std::uint64_t reopen_who_wants(SimulatedMembers& members, TestClients& test_clients) {
  std::uint64_t reopened = 0;
  for (std::uint32_t i = 0; i < members.size(); ++i) {
    if (!members.wants_reopening(i)) continue;
    test_clients.member_dies(i);
    members.reopen(i);
    ++reopened;
  }
  return reopened;
}

/// Complains to the members' oracle. Simulated time within which all has to be well: 20 s each for the clients and for
/// the members.
inline void check_in_peace(SimulatedMembers& members, TestClients& test_clients) {
  ClusterOracle& oracle = members.oracle();
  if (!members.wait(
          [&] { return reopen_who_wants(members, test_clients), test_clients.finish(), test_clients.all_replied(); }))
    return oracle.complain(promise::convergence, "requests are not answered");
  if (!members.wait([&] { return reopen_who_wants(members, test_clients), members.are_level(); }))
    return oracle.complain(promise::convergence, "not every member has executed all there is");
  if (const std::string told = test_clients.complaint(); !told.empty()) oracle.complain(promise::exactly_once, told);
  for (const SimulatedClient* client : test_clients.depositors()) {
    for (std::uint32_t member = 0; member < members.size(); ++member) {
      if (members.is_retired(member)) continue;
      const auto balance = balance_at(members, member, client->account());
      if (!balance) return oracle.complain(promise::convergence, fmt::format("node {} answers no query", member + 1));
      // Each answered deposit of 1 ran once; of what is unknown, each at most once.
      const auto deposits = static_cast<std::uint64_t>(*balance);
      if (deposits < client->replied() || deposits > client->sent())
        oracle.complain(promise::exactly_once, fmt::format("node {}: of {} deposits sent and {} answered, {} have run",
                                                           member + 1, client->sent(), client->replied(), deposits));
    }
  }
  if (const std::string fault = test_clients.register_fault(); !fault.empty())
    oracle.complain(promise::linearizable, fault);
  members.compare();
}

}  // namespace lockstep::testing
