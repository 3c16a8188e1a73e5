// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Final checks for a simulated cluster after faults stop: all requests complete, all members catch up, and replies,
/// states and journals agree.

#include <functional>

#include "base/testing/results.hpp"
#include "base/testing/seeds.hpp"
#include "journal/disk/posix_disk.hpp"
#include "server/admin/unfence_api.hpp"
#include "tests/simulation/test_clients.hpp"

namespace lockstep::testing {

/// Calls `run` with `known_seed` and the following seeds, until it returns true to report that its scenario occurred.
/// Any change to the simulation can move a scenario to other seeds. Update `known_seed` then, to keep the test short.
inline void require_scenario(std::uint64_t known_seed, const std::function<bool(std::uint64_t)>& run) {
  constexpr std::uint64_t max_seeds = 300;
  for (std::uint64_t seed = known_seed; seed != known_seed + max_seeds; ++seed) {
    CAPTURE(seed);
    if (!run(seed)) continue;
    WARN_MESSAGE(seed == known_seed, "the scenario has moved to this seed");
    return;
  }
  FAIL("the scenario did not occur in ", max_seeds, " seeds from ", known_seed);
}

/// Returns a member's disk whose data directory is a copy of `directory` on this host.
inline MemoryDisk node_disk_from(const std::string& directory) {
  PosixDisk host;
  MemoryDisk disk;
  REQUIRE(disk.make_directory("/node"));
  for (const std::string& name : must(host.list(directory))) {
    const auto file = must(OwnedFile::open(host, directory + "/" + name, OpenMode::read));
    std::vector<std::byte> bytes(must(host.size(file.id())));
    REQUIRE(host.read(file.id(), 0, bytes));
    disk.put("/node/" + name, std::move(bytes));
  }
  return disk;
}

/// Returns what `recover unfence --admin` uses to reach the members.
inline Unfencer unfencer_of(SimulatedMembers& members) {
  return {members.size(), [&members](std::size_t address, const UnfenceParameters& parameters) -> Result<std::string> {
            const auto member = static_cast<std::uint32_t>(address);
            const ClusterHandler handler =
                members.is_up(member) ? members.at(member).node().admin_handlers().cluster : nullptr;
            if (!handler) return fail(ErrorCode::incomplete, "the member is down");
            return handler("unfence", parameters, admin_operator.name);
          }};
}

/// Restarts each node that is waiting for a restart after a repair or snapshot install. Returns the number restarted.
inline std::uint64_t reopen_pending(SimulatedMembers& members, TestClients& test_clients) {
  std::uint64_t reopened = 0;
  for (std::uint32_t i = 0; i < members.size(); ++i) {
    if (!members.wants_reopening(i)) continue;
    test_clients.on_member_crash(i);
    members.reopen(i);
    ++reopened;
  }
  return reopened;
}

/// Waits for all replies, then for all members to catch up (20 simulated seconds each). Records any violation.
inline void check_convergence(SimulatedMembers& members, TestClients& test_clients) {
  ClusterOracle& oracle = members.oracle();
  if (!members.wait(
          [&] { return reopen_pending(members, test_clients), test_clients.finish(), test_clients.all_replied(); }))
    return oracle.report_violation(invariant::convergence, "some requests never received a reply");
  if (!members.wait([&] {
        reopen_pending(members, test_clients);
        return members.all_caught_up();
      }))
    return oracle.report_violation(invariant::convergence, "some members did not apply the whole log");
  if (const std::string client_violation = test_clients.violation(); !client_violation.empty())
    oracle.report_violation(invariant::exactly_once, client_violation);
  for (const SimulatedClient* client : test_clients.depositors()) {
    for (std::uint32_t member = 0; member < members.size(); ++member) {
      if (members.is_retired(member)) continue;
      const auto balance = balance_at(members, member, client->account());
      if (!balance)
        return oracle.report_violation(invariant::convergence,
                                       fmt::format("node {} did not reply to a query", member + 1));
      // Each deposit adds 1. Acknowledged deposits execute exactly once, others at most once.
      const auto deposits = static_cast<std::uint64_t>(*balance);
      if (deposits < client->replied() || deposits > client->sent())
        oracle.report_violation(invariant::exactly_once,
                                fmt::format("node {}: {} deposits sent, {} acknowledged, but {} executed", member + 1,
                                            client->sent(), client->replied(), deposits));
    }
  }
  if (const std::string fault = test_clients.register_fault(); !fault.empty())
    oracle.report_violation(invariant::linearizable, fault);
  members.compare();
}

/// Like check_convergence(), but ends the test case if any invariant is violated.
inline void require_convergence(SimulatedMembers& members, TestClients& test_clients) {
  check_convergence(members, test_clients);
  REQUIRE_MESSAGE(members.violation().empty(), members.describe());
}

}  // namespace lockstep::testing
