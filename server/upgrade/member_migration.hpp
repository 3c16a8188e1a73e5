// SPDX-License-Identifier: Apache-2.0
#pragma once

/// One node's part in one attempt at an online upgrade. The node's own state is only read.
///
/// 1. Rehearsal: the node takes a snapshot, and the next release migrates that file without storing the result.
/// 2. Migration: the leader pauses writes with a freeze record in the log. After executing that record, the node copies
///    its state to shared memory, and the next release migrates the copy.
///
/// Runs on the sequencer's thread. The destructor may block, and may run on any thread.

#include <atomic>
#include <cstdint>
#include <future>
#include <memory>
#include <optional>

#include "server/startup/state_machine.hpp"
#include "server/upgrade/next_release.hpp"

namespace lockstep {

class MemberMigration {
 public:
  /// Starts the rehearsal (a trial migration). `order` is the first instruction that this node received from the leader
  /// for this upgrade attempt.
  MemberMigration(const NodeEnvironment& env, StateMachine& state, const UpgradeMessageHeader& order);
  ~MemberMigration();

  void on_order(const UpgradeMessageHeader& order);
  /// Returns true if it made progress.
  bool poll();

  [[nodiscard]] const UpgradeMessageHeader& order() const { return order_; }
  /// Returns this node's reply to the leader's last instruction, or nullopt while the work is in progress.
  [[nodiscard]] const std::optional<UpgradeMessage>& report() const { return report_; }
  [[nodiscard]] bool is_copying() const { return is_copying_.load(std::memory_order_acquire); }
  /// Returns true while queries are paused. Do not destroy the object then, except at shutdown, because the queries
  /// would never resume.
  [[nodiscard]] bool holds_queries() const { return holds_queries_; }
  [[nodiscard]] const std::shared_ptr<NextRelease>& next() const { return next_; }
  /// Returns the migrated state if it matches `activation`, the journal record that starts the new release.
  [[nodiscard]] std::optional<MemorySnapshot> take_state(const UpgradeRecord& activation);

 private:
  bool start_rehearsal();
  bool start_migration();
  void hold_queries(bool hold);
  void finish(UpgradeMessage result);

  const NodeEnvironment& env_;
  StateMachine& state_;
  UpgradeMessageHeader order_;
  std::uint64_t snapshot_request_ = 0;
  std::optional<std::uint64_t> previous_snapshot_;
  bool holds_queries_ = false;
  std::optional<UpgradeMessage> report_;
  std::shared_ptr<NextRelease> next_;
  std::optional<MemorySnapshot> copy_;  // While task_ is valid, only the thread of task_ may use it.
  // The thread of task_ clears is_copying_, with release ordering, after its last read of the node's state.
  std::atomic<bool> is_copying_{false};
  std::future<Result<UpgradeMessage>> task_;  // Destroyed first, because the task uses the fields above.
};

}  // namespace lockstep
