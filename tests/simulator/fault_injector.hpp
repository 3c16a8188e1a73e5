// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Injects seeded network, disk, clock and crash faults into a cluster. A disk is corrupted only while
/// all other members hold all committed entries. See also SimulatedOperator.

#include <cstdint>
#include <functional>
#include <random>
#include <utility>

#include "tests/simulator/simulated_members.hpp"

namespace lockstep::testing {

struct FaultStats {
  std::uint64_t crashes = 0;
  std::uint64_t failures = 0;  ///< Disk errors that stopped a member.
  std::uint64_t corrupt = 0;   ///< Number of times a member was started with a corrupt disk.
};

class FaultInjector {
 public:
  /// Calls `before_crash` with a member's index just before killing it, so that clients can read its last replies.
  FaultInjector(SimulatedMembers& members, std::uint64_t seed, std::function<void(std::uint32_t)> before_crash)
      : members_(members), random_(seed), before_crash_(std::move(before_crash)) {}

  /// Occasionally injects a fault, and kills members that have failed. Call before each SimulatedMembers::step().
  void step();
  /// Removes all faults and starts the members that are down.
  void stop();

  [[nodiscard]] const FaultStats& stats() const { return stats_; }

 private:
  using Crash = SimulatedMembers::Crash;
  using Pace = SimulatedMembers::Pace;
  static constexpr std::int64_t second_ns = 1'000'000'000;

  std::uint64_t below(std::uint64_t bound) { return random_() % bound; }
  /// Picks a random member, biased toward the leader.
  std::uint32_t target();
  void crash_member(std::uint32_t member);

  void inject_fault();
  void start_all();
  void start(std::uint32_t member);

  void inject_network_fault(std::uint32_t member, std::uint32_t other);
  void inject_connection_fault();
  void inject_disk_fault(std::uint32_t member);
  void inject_clock_fault(std::uint32_t member);

  /// Corrupts the stopped member's journal at random, then starts the member, which must repair it from peers.
  void start_corrupt(std::uint32_t member);

  SimulatedMembers& members_;
  std::mt19937_64 random_;
  std::function<void(std::uint32_t)> before_crash_;
  FaultStats stats_;
};

}  // namespace lockstep::testing
