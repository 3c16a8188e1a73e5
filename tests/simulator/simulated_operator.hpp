// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Performs random, reproducible maintenance operations on a simulated cluster while FaultInjector injects faults. The
/// operator replaces members, transfers leadership and shuts members down cleanly. It also erases disks and restores
/// old copies of them, but only if all other members can detect and repair the loss. FaultInjector restarts the members
/// that the operator stops.

#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <optional>
#include <random>
#include <vector>

#include "cluster/membership/membership_changer.hpp"
#include "tests/simulator/simulated_members.hpp"

namespace lockstep::testing {

struct OperatorStats {
  std::uint64_t changes = 0;  ///< Committed membership changes.
  std::uint64_t shutdowns = 0;
  std::uint64_t lost_disks = 0;
};

class SimulatedOperator {
 public:
  /// Calls `before_stop` with a member's index just before the member's process ends.
  SimulatedOperator(SimulatedMembers& members, std::uint64_t seed, std::function<void(std::uint32_t)> before_stop)
      : members_(members), random_(~seed), before_stop_(std::move(before_stop)) {}

  /// Advances the maintenance tasks in progress, and occasionally starts a new one. Call before each
  /// SimulatedMembers::step().
  void step();
  /// Like step(), but starts no task and restarts stopped members. Returns true once all tasks are complete.
  [[nodiscard]] bool finish();
  /// Stops the members that have been removed from the cluster.
  void retire_removed();
  /// Deletes the old copies of disks.
  void forget_copies() { backups_.clear(); }

  [[nodiscard]] bool is_changing_members() const {
    return !requests_.empty() && requests_.front().kind != Kind::transfer;
  }
  /// Returns true during a shutdown or a transfer of leadership.
  [[nodiscard]] bool is_commanding() const {
    return !stopping_.empty() || (!requests_.empty() && !is_changing_members());
  }
  [[nodiscard]] const OperatorStats& stats() const { return stats_; }

 private:
  using Kind = cluster::MembershipRequest::Kind;
  using Process = SimulatedMembers::Process;
  struct Backup {
    MemoryDisk disk;
    consensus::Index last_index = 1;
  };

  void start_task();
  void plan_replacement(std::uint32_t member);
  void back_up(std::uint32_t member);
  void lose_disk(std::uint32_t member);
  void continue_shutdowns();
  void continue_requests();
  void post_request();

  SimulatedMembers& members_;
  std::mt19937_64 random_;
  std::function<void(std::uint32_t)> before_stop_;
  std::vector<Process> stopping_;
  std::deque<cluster::MembershipRequest> requests_;
  std::optional<Process> asked_;        ///< The process that is handling requests_.front().
  std::vector<std::uint32_t> removed_;  ///< Removed members keep running until finish().
  std::map<std::uint32_t, Backup> backups_;
  OperatorStats stats_;
};

}  // namespace lockstep::testing
