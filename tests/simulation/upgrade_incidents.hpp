// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Upgrades one group twice, and kills members in a random phase of the first attempts. Release 2 has an upgraded()
/// handler, and release 3 follows while actors may still wait for it. SimulatedMembers compares each result with a
/// migration of the whole state, and LinkedGroups checks the offices afterwards.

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
  UpgradeIncidents(LinkedGroups& linked, std::size_t group, Totals& totals)
      : linked_(linked), group_(group), members_(linked.groups[group]), totals_(totals) {
    members_.before_migrations([this](std::uint32_t member, const MigrationTask& task) {
      note_task(member, task);
      return Result<void>();
    });
  }
  ~UpgradeIncidents() { members_.before_migrations({}); }

  void begin() {
    linked_.send_transfer(group_, "kiosks");
    install(2);
    next_attempt_at_ = linked_.now() + 50ms;
  }

  /// `may_kill` is false while no fault should strike.
  void step(bool may_kill) {
    if (release_ == 0) return;
    if (coordinator_) return follow_attempt(may_kill);
    if (!has_switched()) return request();
    if (release_ == 3) return;

    if (interruption_ && !interrupt_handlers(may_kill)) return;
    if (members_.leader() && has_saved(2)) install(3);
  }

  /// Returns true during an attempt, even a refused one, and while members run different releases.
  [[nodiscard]] bool is_active() const { return coordinator_ || (has_switched() && !has_switched(/*on_all=*/true)); }
  [[nodiscard]] bool is_finished() {
    return release_ == 0 || (release_ == 3 && !coordinator_ && has_saved(3) && waiting_actors() == 0);
  }
  [[nodiscard]] const std::string& last_error() const { return last_error_; }

 private:
  using Crash = SimulatedMembers::Crash;
  enum Phase : std::size_t { trial, catch_up, pause, switching, phase_count };
  static constexpr const char* kill_counts[phase_count] = {"kills_in_trial", "kills_in_catch_up", "kills_in_pause",
                                                           "kills_in_switch"};

  [[nodiscard]] std::int64_t waiting_actors() { return linked_.leader_metric(group_, "lockstep_actors_waiting"); }

  void install(std::uint32_t release) {
    release_ = release;
    kills_left_ = 3;
    linked_.next_release = &later_program(release, linked_.setup().has_transactions);
    members_.install_release(*linked_.next_release);
    if (release == 2 && linked_.below(2) == 0) interruption_ = linked_.below(kiosks().size());
  }

  void request() {
    const std::optional<std::uint32_t> leader = members_.leader();
    if (!leader || linked_.now() < next_attempt_at_) return;

    const auto requested =
        members_.at(*leader).node().upgrades()->request({.attempt = ++attempts_, .release = release_});
    members_.trace("the operator asks node {} for release {}", *leader + 1, release_);
    if (!requested) last_error_ = requested.error().message;
    coordinator_ = members_.process_of(*leader);
    phase_.reset();
    tried_.clear();

    // The first attempt of release 3 races with the handlers of release 2.
    const bool is_eager = release_ == 3 && kills_left_ == 3;
    target_ = is_eager ? switching : static_cast<Phase>(linked_.below(phase_count));
  }

  void follow_attempt(bool may_kill) {
    const bool has_reached = target_ == switching ? has_switched() : target_ && phase_ == target_;
    if (has_reached && may_kill && kills_left_ != 0) {
      --kills_left_;
      kill_some(kill_counts[*std::exchange(target_, std::nullopt)]);
    }

    if (members_.is_running(*coordinator_)) {
      const UpgradeAgent& agent = *members_.at(coordinator_->member).node().upgrades();
      if (agent.is_coordinating()) return;
      last_error_ = agent.status().progress.reason;
    }
    members_.trace("the attempt has ended: {}", last_error_);
    coordinator_.reset();
    linked_.is_load_paused = false;
    next_attempt_at_ = linked_.now() + 1ms * (50 + linked_.below(200));
  }

  /// Sends requests to kiosks, and kills members while actors wait for upgraded(). Returns true once that is done.
  bool interrupt_handlers(bool may_kill) {
    const std::optional<std::uint32_t> leader = members_.leader();
    if (!leader || members_.release_of(*leader) != 2) return false;
    for (; kiosk_requests_ != 10; ++kiosk_requests_)
      linked_.send_transfer(group_, kiosks()[linked_.below(kiosks().size())], "note");

    const std::int64_t waiting = waiting_actors();
    if (std::cmp_greater(waiting, *interruption_)) return false;
    if (waiting != 0 && may_kill) kill_some("kills_among_waiting_actors");
    interruption_.reset();
    return true;
  }

  void note_task(std::uint32_t member, const MigrationTask& task) {
    if (task.state == nullptr) return;
    // Without load, some offices keep their earlier result.
    linked_.is_load_paused = coordinator_ && linked_.below(4) == 0;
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
      if (!members_.is_up(i) || members_.may_fail(i) || (i != victim && victim != members_.size())) continue;
      members_.kill(i, cuts_power ? Crash::power_cut : Crash::process_crash);
      ++totals_[count];
    }
  }

  [[nodiscard]] bool has_switched(bool on_all = false) const {
    std::uint32_t switched = 0;
    std::uint32_t all = 0;
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      if (members_.is_retired(i)) continue;
      ++all;
      // A member without data starts with the newest release.
      const auto status = members_.is_up(i) ? members_.status(i) : std::nullopt;
      if (status && status->applied_index != 0 && members_.release_of(i) == release_) ++switched;
    }
    return on_all ? switched == all : switched != 0;
  }

  [[nodiscard]] bool has_saved(std::uint32_t release) {
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      if (members_.is_retired(i)) continue;
      if (!members_.is_up(i) || members_.release_of(i) != release) return false;
      const auto state = load_hard_state(members_.at(i).disk(), "/node");
      if (!state || state->snapshot_index < state->activation_index) return false;
    }
    return true;
  }

  LinkedGroups& linked_;
  std::size_t group_;
  SimulatedMembers& members_;
  Totals& totals_;

  std::uint32_t release_ = 0;  // The target of the latest upgrade.
  std::uint32_t attempts_ = 0;
  int kills_left_ = 0;
  client::Instant next_attempt_at_;
  std::string last_error_;

  // The attempt in progress.
  std::optional<SimulatedMembers::Process> coordinator_;
  std::optional<Phase> phase_;     // Of the latest migration.
  std::optional<Phase> target_;    // The phase in which members are killed.
  std::set<std::uint32_t> tried_;  // The members that have run their trial.

  std::optional<std::uint64_t> interruption_;  // Members are killed once this many actors wait for upgraded().
  int kiosk_requests_ = 0;
};

}  // namespace lockstep::linked_groups
