// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Backs one group up with an agent that is sometimes killed. Once the faults have stopped, the backup must reach the
/// group's end, and replay to what the clients were told.

#include "tests/simulation/linked_groups.hpp"
#include "tests/simulator/simulated_backup.hpp"

namespace lockstep::linked_groups {

class BackupIncidents {
 public:
  BackupIncidents(LinkedGroups& linked, std::size_t group, Totals& totals)
      : linked_(linked),
        group_(group),
        members_(linked.groups[group]),
        totals_(totals),
        backup_(members_, linked.below(UINT64_MAX), 1, {.merged_logs = 12}, scratch_) {}
  ~BackupIncidents() {
    backup_.kill(0);
    std::filesystem::remove_all(scratch_);
  }

  void step() {
    if (is_over_) return;
    // The operator gives the agent the address of a new member.
    const bool is_outdated = backup_.conditions().member_links.size() != members_.size();
    if (is_outdated || (linked_.has_load && linked_.below(4000) == 0)) backup_.kill(0);
    if (backup_.agent(0) == nullptr && linked_.below(300) == 0) start_agent();

    backup_.step();
    if (backup_.agent(0) != nullptr && backup_.agent(0)->outcome()) note_end();
  }

  [[nodiscard]] bool is_active() const { return backup_.is_transferring(); }

  /// Call once the group is quiet.
  void check() {
    ToldResults told = linked_.results[group_].told;  // A timer may add results after the end of the backup.
    const std::uint64_t last_index = members_.oracle().committed_index();
    const auto has_ended = [&] { return is_over_ || (linked_.below(100) == 0 && restorable_batch() >= last_index); };
    if (!linked_.run_until(has_ended, 10s)) violate(invariant::backup_completes, listing().ranges_text());
    if (std::exchange(is_over_, true) || !linked_.violation().empty()) return;
    backup_.kill(0);

    // A replay from an earlier snapshot would run the nondeterministic request again.
    if (linked_.has_unreplayable_range[group_] || linked_.may_have_undone(group_)) return;
    const std::string data = scratch_ + "/data";
    if (const auto extracted = listing().extract({}, data); !extracted)
      return violate(invariant::backup_restores, extracted.error().message);

    Totals ignored;
    told.check_histories(linked_.add_totals(node_disk_from(data), ignored));
    if (!told.violation().empty()) violate(invariant::results_are_final, told.violation());
    ++totals_["replayed_backups"];
  }

 private:
  void start_agent() {
    backup_.conditions() = backup_.faultless();
    backup_.start(0);
  }

  void note_end() {
    const Result<void> outcome = *backup_.agent(0)->outcome();
    backup_.kill(0);
    if (outcome) return;

    const std::string& text = outcome.error().message;
    members_.trace("the backup has stopped: {}", text);
    is_over_ = true;
    if (!text.contains("rolled back") || !linked_.may_have_undone(group_)) violate(invariant::backup_names_cause, text);
  }

  [[nodiscard]] Backup listing() { return must(Backup::open(backup_.store(), scratch_ + "/objects")); }
  [[nodiscard]] std::uint64_t restorable_batch() {
    const std::vector<Backup::Range> ranges = listing().ranges();
    return ranges.empty() ? 0 : ranges.back().last.batch;
  }

  void violate(std::string_view invariant, std::string text) {
    members_.oracle().report_violation(invariant, std::move(text));
  }

  const std::string scratch_ = must(make_temporary_directory("lockstep-test"));
  LinkedGroups& linked_;
  std::size_t group_;
  SimulatedMembers& members_;
  Totals& totals_;
  SimulatedBackup backup_;
  bool is_over_ = false;
};

}  // namespace lockstep::linked_groups
