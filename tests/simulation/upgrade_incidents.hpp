// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Upgrades one group under load, and kills members in a random phase of each attempt. SimulatedMembers compares each
/// result with a migration of the whole state, and LinkedGroups checks the offices afterwards.

#include "server/upgrade/upgrade_agent.hpp"
#include "tests/simulation/linked_groups.hpp"

namespace lockstep::linked_groups {

inline const Application& next_program(bool has_transactions) {
  static const Application programs[] = {program<2>(false).as_release(2), program<2>(true).as_release(2)};
  return programs[has_transactions ? 1 : 0];
}

class UpgradeIncidents {
 public:
  /// LinkedGroups::before_step must restart the members that are down.
  UpgradeIncidents(LinkedGroups& linked, std::size_t group, Totals& totals)
      : linked_(linked), members_(linked.groups[group]), totals_(totals) {
    members_.install_release(next_program(linked.setup().has_transactions));
    members_.before_migrations([this](std::uint32_t member, const MigrationTask& task) {
      note_task(member, task);
      return Result<void>();
    });
  }
  ~UpgradeIncidents() { members_.before_migrations({}); }

  void run() {
    for (std::uint64_t attempt = 1; attempt <= 6 && !has_switched() && linked_.violation().empty(); ++attempt)
      run_attempt(attempt, /*kills=*/attempt <= 3);
    await("a member has no snapshot of the next release", [&] { return linked_.below(100) == 0 && has_saved(); });
    linked_.next_release = &next_program(linked_.setup().has_transactions);
    linked_.drain();
  }

 private:
  using Crash = SimulatedMembers::Crash;
  enum Phase : std::size_t { trial, catch_up, pause, switching, phase_count };
  static constexpr const char* kill_counts[phase_count] = {"kills_in_trial", "kills_in_catch_up", "kills_in_pause",
                                                           "kills_in_switch"};

  void await(const char* failure, const std::function<bool()>& holds) {
    if (!linked_.run_until(holds, 30s)) members_.oracle().report_violation(invariant::convergence, failure);
  }

  void run_attempt(std::uint64_t attempt, bool kills) {
    await("the members have not caught up", [&] { return members_.all_caught_up(); });
    if (has_switched() || !linked_.violation().empty()) return;
    const std::uint32_t leader = *members_.leader();
    const auto has_ended = [&, starts = members_.starts(leader)] {
      return !members_.is_up(leader) || members_.starts(leader) != starts ||
             !members_.at(leader).node().upgrades()->is_coordinating();
    };
    phase_.reset();
    tried_.clear();
    linked_.has_load = true;
    REQUIRE(members_.at(leader).node().upgrades()->request({.attempt = attempt, .release = 2}));
    const auto target = static_cast<Phase>(linked_.below(phase_count));
    const auto has_reached = [&] { return target == switching ? has_switched() : phase_ == target; };
    await("the upgrade makes no progress", [&] { return has_reached() || has_ended(); });
    if (kills && has_reached()) kill_some(target);
    await("the upgrade has not ended", has_ended);
    linked_.run_for(50ms);
  }

  void note_task(std::uint32_t member, const MigrationTask& task) {
    if (task.state == nullptr) return;
    linked_.has_load = linked_.below(4) != 0;  // Without load, some offices keep their earlier result.
    const bool is_first = tried_.insert(member).second;
    phase_ = is_first ? trial : catch_up;
    if (!task.is_final()) return;
    phase_ = pause;
    const MemorySnapshot::View view = must(task.state->view());
    totals_["actors_kept_in_pause"] += std::ssize(view.arenas) - std::ssize(view.pending);
    totals_["actors_migrated_in_pause"] += std::ssize(view.pending) - std::ssize(view.shards);
  }

  void kill_some(Phase phase) {
    const std::uint64_t victim = linked_.below(members_.size() + 1);  // The last value means all.
    const bool cuts_power = members_.durability() == Durability::fsync && linked_.below(2) == 0;
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      if (!members_.is_up(i) || (i != victim && victim != members_.size())) continue;
      members_.kill(i, cuts_power ? Crash::power_cut : Crash::process_crash);
      ++totals_[kill_counts[phase]];
    }
  }

  [[nodiscard]] bool has_switched() const {
    for (std::uint32_t i = 0; i != members_.size(); ++i)
      if (members_.is_up(i) && members_.release_of(i) == 2) return true;
    return false;
  }

  [[nodiscard]] bool has_saved() {
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      if (members_.is_retired(i)) continue;
      if (!members_.is_up(i) || members_.release_of(i) != 2) return false;
      const HardState state = must(load_hard_state(members_.at(i).disk(), "/node"));
      if (state.snapshot_index < state.activation_index) return false;
    }
    return true;
  }

  LinkedGroups& linked_;
  SimulatedMembers& members_;
  Totals& totals_;
  std::optional<Phase> phase_;     // Of the latest migration in this attempt.
  std::set<std::uint32_t> tried_;  // The members that have run their trial in this attempt.
};

}  // namespace lockstep::linked_groups
