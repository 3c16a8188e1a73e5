// SPDX-License-Identifier: Apache-2.0
#pragma once

/// DerivedState holds what an executor computes from its actors' state, so that it need not search them: the actors
/// that queries can list, their index entries, their metrics, their timers, their stuck handlers, the actors that wait
/// for upgraded() and the stopped links. None of it is hashed, saved or rolled back. restore() rebuilds it from the
/// state, and audit() compares it with the state.
///
/// Executor thread only, except for metric_sums().units(), stuck_handlers(), waiting_actors() and stopped_links().

#include <cstdint>
#include <mutex>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "base/audit.hpp"
#include "lockstep/application.hpp"
#include "runtime/executor/indexes/index_entries.hpp"
#include "runtime/executor/indexes/metric_sums.hpp"
#include "runtime/executor/indexes/string_sorter.hpp"
#include "runtime/executor/indexes/stuck_handlers.hpp"
#include "runtime/executor/indexes/timer_index.hpp"
#include "runtime/executor/indexes/upgrade_queue.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

class SessionTable;

class DerivedState {
 public:
  /// The arguments must outlive this object.
  DerivedState(const Application& application, ShardSet& shards) : application_(application), shards_(shards) {}

  /// Call before any other function.
  void connect(SessionTable& sessions) { sessions_ = &sessions; }

  /// Adds an actor that has not run a handler yet.
  void add_new(const Actor& actor);
  /// Undoes add_new().
  void remove_new(const Actor& actor);
  /// Adds an actor from a snapshot. The sessions must have been restored.
  void restore(const Actor& actor);
  /// Between these calls, restore() only collects the listed actors and the index entries, which are then sorted once.
  /// There must be no actors before, and no handler or query may run in between.
  void begin_bulk_load() { is_bulk_loading_ = true; }
  void end_bulk_load();
  /// Removes an actor that has stopped.
  void remove(const Actor& actor);

  /// Moves an actor's index entries and metrics from the values in its undo log to the current ones. Call just before
  /// its commit.
  void update_tracked_fields(const Actor& actor);
  /// Adds all pending timers of an actor.
  void schedule_timers(const Actor& actor);
  /// Adds the timers that a committed handler has set, and forgets the stuck ones that it has cancelled.
  void add_timers(const Actor& actor, std::span<const StagedTimer> timers);
  /// Records whether an actor waits for upgraded(), and whether that handler has failed.
  void update_upgrade(const Actor& actor);
  /// Records whether a GroupLink has stopped.
  void update_link(const Actor& link);

  /// Returns the actors of the types that are `listable`.
  [[nodiscard]] const std::set<Address>& listed_actors() const { return listed_; }
  /// Returns the entries of the actors in the Indexes of their types.
  [[nodiscard]] const IndexEntries& index_entries() const { return index_entries_; }
  [[nodiscard]] MetricSums& metric_sums() { return metric_sums_; }
  [[nodiscard]] StuckHandlers& stuck_handlers() { return stuck_handlers_; }
  [[nodiscard]] UpgradeQueue& upgrades() { return upgrades_; }
  /// Returns the number of actors that wait for upgraded(), including those for which it has failed.
  [[nodiscard]] std::uint64_t waiting_actors() const {
    return upgrades_.size() + stuck_handlers_.count(StuckHandler::Kind::upgrade);
  }
  /// Returns the names of the groups whose links have stopped.
  [[nodiscard]] std::set<std::string> stopped_links() const;

  [[nodiscard]] TimerIndex& timers() { return timers_; }
  /// Returns the arena of the actor that set a timer, or ShardMemory::none if the timer is not pending.
  [[nodiscard]] static std::uint32_t find_owner(const TimerIndex::Entry& entry, const Shard& shard);
  [[nodiscard]] bool has_due(std::int64_t now_ns) const {
    return !timers_.empty() && timers_.earliest().deadline_ns <= now_ns;
  }
  /// Appends the timers that are due to `due`, in order. Leaves out the repeated entries of one timer.
  void take_due(std::int64_t now_ns, std::vector<TimerIndex::Entry>& due);
  /// Returns false if the timer was cancelled.
  [[nodiscard]] bool has_timer(const TimerIndex::Entry& entry) const {
    return find_owner(entry, shards_.of(entry.actor)) != ShardMemory::none;
  }
  /// Returns the earliest deadline of any pending timer, or INT64_MAX.
  [[nodiscard]] std::int64_t earliest_deadline_ns();

  /// Asserts that this object holds what restore() would give. Call between batches. See base/audit.hpp.
  void audit();

 private:
  struct Counts;

  void schedule(const TimerIndex::Entry& timer, std::int64_t period_ns);
  void audit(const Actor& actor, Counts& counts) const;

  const Application& application_;
  ShardSet& shards_;
  SessionTable* sessions_ = nullptr;
  TimerIndex timers_;
  std::set<Address> listed_;
  IndexEntries index_entries_;
  MetricSums metric_sums_{application_};
  StuckHandlers stuck_handlers_;
  UpgradeQueue upgrades_;
  mutable std::mutex links_mutex_;  // Guards stopped_links_.
  std::set<std::string> stopped_links_;
  bool is_bulk_loading_ = false;
  StringSorter unsorted_listed_;

  AuditPacer audits_;
  MetricSums audited_sums_{application_};
  Arena audited_arena_{UndoLog::min_budget_bytes};
  std::vector<TimerIndex::Entry> audited_timers_;  // Scratch space.
};

}  // namespace lockstep
