// SPDX-License-Identifier: Apache-2.0
#pragma once

/// One node's part in one attempt at an online upgrade. The node's own state is only read.
///
/// * For the rehearsal, the node takes a snapshot, and the next release migrates that file without storing the result.
/// * At the freeze record, the node copies its state to shared memory, and the next release migrates the copy.
///
/// Runs on the sequencer's thread. Destruction may block, and any thread may do it.

#include <atomic>
#include <cstdint>
#include <future>
#include <memory>
#include <optional>

#include "server/state_machine.hpp"
#include "server/upgrade/next_release.hpp"

namespace lockstep {

class MemberMigration {
 public:
  /// Starts the rehearsal. `order` is the first order that this node received for the attempt.
  MemberMigration(const NodeEnvironment& env, StateMachine& state, const UpgradeMessageHeader& order);
  ~MemberMigration();

  void on_order(const UpgradeMessageHeader& order);
  /// Returns true if it made progress.
  bool poll();

  [[nodiscard]] const UpgradeMessageHeader& order() const { return order_; }
  /// Returns the answer to the last order, once there is one.
  [[nodiscard]] const std::optional<UpgradeMessage>& report() const { return report_; }
  [[nodiscard]] bool is_copying() const { return is_copying_.load(std::memory_order_acquire); }
  /// While this is true, the object must not be destroyed unless the node stops.
  [[nodiscard]] bool holds_queries() const { return holds_queries_; }
  [[nodiscard]] const std::shared_ptr<NextRelease>& next() const { return next_; }
  /// Returns the migrated state if it is the one that `activation` describes.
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
  std::optional<MemorySnapshot> copy_;        // Belongs to the task's thread while task_ is valid.
  std::atomic<bool> is_copying_{false};       // The task clears it (release) after its last read of the state.
  std::future<Result<UpgradeMessage>> task_;  // Destroyed first, because the task uses the fields above.
};

}  // namespace lockstep
