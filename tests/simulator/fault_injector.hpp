// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Injects seeded network, disk, clock and crash faults into a cluster. A disk is corrupted only while
/// all other members hold all committed entries. With Durability::write, only one member at a time loses unsynced
/// writes. See also SimulatedOperator.

#include <cstdint>
#include <functional>
#include <random>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "journal/testing/memory_disk.hpp"
#include "tests/simulator/simulated_members.hpp"

namespace lockstep::testing {

// Helpers that corrupt a journal segment file. Each returns a description of the change for failure reports.

/// Returns the paths of non-empty segments, oldest first.
std::vector<std::string> used_segments(const MemoryDisk& disk);

/// Returns the length without trailing zero bytes.
std::size_t used_bytes(std::span<const std::byte> bytes);

std::string flip_a_bit(MemoryDisk& disk, const std::string& path, std::mt19937_64& random);

/// Overwrites one to eight 512-byte sectors after the segment header with random data.
std::string overwrite_sectors(MemoryDisk& disk, const std::string& path, std::mt19937_64& random);

std::string remove_segment(MemoryDisk& disk, const std::string& path);

struct FaultStats {
  std::uint64_t crashes = 0;
  std::uint64_t failures = 0;  ///< Disk errors that stopped a member.
  std::uint64_t corrupt = 0;   ///< Number of times a member was started with a corrupt disk.
};

struct FaultKinds {
  bool kills = true;
  bool network = true;
  bool disks = true;
  bool clocks = true;    ///< Includes pauses.
  bool volumes = false;  ///< A volume fails without a reboot.
};

class FaultInjector {
 public:
  /// Calls `before_crash` with a member's index just before killing it, so that clients can read its last replies.
  FaultInjector(SimulatedMembers& members, std::uint64_t seed, std::function<void(std::uint32_t)> before_crash,
                const FaultKinds& kinds = {})
      : members_(members), kinds_(kinds), random_(seed), before_crash_(std::move(before_crash)) {}

  /// Occasionally injects a fault, and kills members that have failed. Call before each SimulatedMembers::step().
  void step();
  /// Removes all faults and starts the members that are down.
  void stop();

  /// Returns the kinds of the faults that have been injected and not removed since. Kills do not last.
  [[nodiscard]] const FaultKinds& lasting() const { return lasting_; }
  [[nodiscard]] const FaultStats& stats() const { return stats_; }

 private:
  using Crash = SimulatedMembers::Crash;
  using Pace = SimulatedMembers::Pace;
  static constexpr FaultKinds none{false, false, false, false, false};
  static constexpr std::int64_t second_ns = 1'000'000'000;

  std::uint64_t below(std::uint64_t bound) { return random_() % bound; }
  /// Picks a random member, biased toward the leader.
  std::uint32_t target();
  void crash_member(std::uint32_t member);
  void crash_all_processes();

  void inject_fault();
  void fail_volume(std::uint32_t member);
  void start_all();
  void start(std::uint32_t member);

  void inject_network_fault(std::uint32_t member, std::uint32_t other);
  void inject_connection_fault();
  void inject_disk_fault(std::uint32_t member);
  void inject_clock_fault(std::uint32_t member);

  /// Corrupts the stopped member's journal at random, then starts the member, which must repair it from peers.
  void start_corrupt(std::uint32_t member);

  SimulatedMembers& members_;
  FaultKinds kinds_;
  std::mt19937_64 random_;
  std::function<void(std::uint32_t)> before_crash_;
  FaultStats stats_;
  FaultKinds lasting_ = none;
};

}  // namespace lockstep::testing
