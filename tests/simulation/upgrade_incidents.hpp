// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Upgrades one group twice under load, and kills members in a random phase of each attempt. Release 2 has an
/// upgraded() handler, and release 3 follows while actors may still wait for it. SimulatedMembers compares each result
/// with a migration of the whole state, and LinkedGroups checks the offices afterwards.

#include "server/upgrade/upgrade_agent.hpp"
#include "tests/simulation/linked_groups.hpp"

namespace lockstep::linked_groups {

/// Release 3 has the code of release 2.
inline const Application& later_program(std::uint32_t release, bool has_transactions) {
  static const Application programs[2][2] = {{program<2>(false).as_release(2), program<2>(true).as_release(2)},
                                             {program<2>(false).as_release(3), program<2>(true).as_release(3)}};
  return programs[release - 2][has_transactions ? 1 : 0];
}

class UpgradeIncidents {
 public:
  /// LinkedGroups::before_step must restart the members that are down.
  UpgradeIncidents(LinkedGroups& linked, std::size_t group, Totals& totals)
      : linked_(linked), group_(group), members_(linked.groups[group]), totals_(totals) {
    members_.before_migrations([this](std::uint32_t member, const MigrationTask& task) {
      note_task(member, task);
      return Result<void>();
    });
  }
  ~UpgradeIncidents() { members_.before_migrations({}); }

  void run() {
    linked_.send_transfer(group_, "kiosks");
    linked_.run_for(50ms);
    upgrade_to(2);
    if (linked_.below(2) == 0) interrupt_handlers();
    upgrade_to(3);

    await("a member has no snapshot of the last release", [&] { return linked_.below(100) == 0 && has_saved(3); });
    await("an actor still waits for upgraded()", [&] { return members_.all_caught_up() && waiting_actors() == 0; });
    totals_["upgraded_offices"] += linked_.drain()["upgraded_offices"];
  }

 private:
  using Crash = SimulatedMembers::Crash;
  enum Phase : std::size_t { trial, catch_up, pause, switching, phase_count };
  static constexpr const char* kill_counts[phase_count] = {"kills_in_trial", "kills_in_catch_up", "kills_in_pause",
                                                           "kills_in_switch"};

  void await(const char* failure, const std::function<bool()>& holds) {
    if (!linked_.run_until(holds, 30s)) members_.oracle().report_violation(invariant::convergence, failure);
  }

  [[nodiscard]] std::int64_t waiting_actors() { return linked_.leader_metric(group_, "lockstep_actors_waiting"); }

  void upgrade_to(std::uint32_t release) {
    release_ = release;
    linked_.next_release = &later_program(release, linked_.setup().has_transactions);
    members_.install_release(*linked_.next_release);
    for (std::uint64_t attempt = 1; attempt <= 6 && !has_switched() && linked_.violation().empty(); ++attempt)
      run_attempt(attempt, /*kills=*/attempt <= 3);
  }

  /// Sends requests to kiosks, and then kills members while actors wait for upgraded().
  void interrupt_handlers() {
    await("no member leads", [&] { return members_.leader().has_value(); });
    for (int i = 0; i != 10; ++i) linked_.send_transfer(group_, kiosks()[linked_.below(kiosks().size())], "note");
    const auto target = static_cast<std::int64_t>(linked_.below(kiosks().size()));
    await("upgraded() makes no progress", [&] { return waiting_actors() <= target; });
    if (waiting_actors() != 0) kill_some("kills_among_waiting_actors");
  }

  void run_attempt(std::uint64_t attempt, bool kills) {
    const bool is_eager = release_ == 3 && attempt == 1;  // Members do not catch up while actors wait.
    const auto is_ready = [&] { return is_eager ? members_.leader() && has_saved(2) : members_.all_caught_up(); };
    await("the members have not caught up", is_ready);
    if (has_switched() || !linked_.violation().empty()) return;
    const std::uint32_t leader = *members_.leader();
    const auto has_ended = [&, starts = members_.starts(leader)] {
      return !members_.is_up(leader) || members_.starts(leader) != starts ||
             !members_.at(leader).node().upgrades()->is_coordinating();
    };
    phase_.reset();
    tried_.clear();
    linked_.has_load = true;
    REQUIRE(members_.at(leader).node().upgrades()->request({.attempt = 10 * release_ + attempt, .release = release_}));
    const Phase target = is_eager ? switching : static_cast<Phase>(linked_.below(phase_count));
    const auto has_reached = [&] { return target == switching ? has_switched() : phase_ == target; };
    await("the upgrade makes no progress", [&] { return has_reached() || has_ended(); });
    if (kills && has_reached()) kill_some(kill_counts[target]);
    await("the upgrade has not ended", has_ended);
    if (!has_switched()) linked_.run_for(50ms);
  }

  void note_task(std::uint32_t member, const MigrationTask& task) {
    if (task.state == nullptr) return;
    linked_.has_load = linked_.below(4) != 0;  // Without load, some offices keep their earlier result.
    const bool is_first = tried_.insert(member).second;
    phase_ = is_first ? trial : catch_up;
    if (!task.is_final()) return;
    phase_ = pause;
    if (release_ == 3 && waiting_actors() != 0) ++totals_["upgrades_of_waiting_actors"];
    const MemorySnapshot::View view = must(task.state->view());
    totals_["actors_kept_in_pause"] += std::ssize(view.arenas) - std::ssize(view.pending);
    totals_["actors_migrated_in_pause"] += std::ssize(view.pending) - std::ssize(view.shards);
  }

  void kill_some(const char* count) {
    const std::uint64_t victim = linked_.below(members_.size() + 1);  // The last value means all.
    const bool cuts_power = members_.durability() == Durability::fsync && linked_.below(2) == 0;
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      if (!members_.is_up(i) || (i != victim && victim != members_.size())) continue;
      members_.kill(i, cuts_power ? Crash::power_cut : Crash::process_crash);
      ++totals_[count];
    }
  }

  [[nodiscard]] bool has_switched() const {
    for (std::uint32_t i = 0; i != members_.size(); ++i)
      if (members_.is_up(i) && members_.release_of(i) == release_) return true;
    return false;
  }

  [[nodiscard]] bool has_saved(std::uint32_t release) {
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      if (members_.is_retired(i)) continue;
      if (!members_.is_up(i) || members_.release_of(i) != release) return false;
      const HardState state = must(load_hard_state(members_.at(i).disk(), "/node"));
      if (state.snapshot_index < state.activation_index) return false;
    }
    return true;
  }

  LinkedGroups& linked_;
  std::size_t group_;
  SimulatedMembers& members_;
  Totals& totals_;
  std::uint32_t release_ = 0;      // The target of the latest upgrade.
  std::optional<Phase> phase_;     // Of the latest migration in this attempt.
  std::set<std::uint32_t> tried_;  // The members that have run their trial in this attempt.
};

}  // namespace lockstep::linked_groups
