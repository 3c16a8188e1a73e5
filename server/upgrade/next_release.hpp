// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs the migration code of the next release. `serve` uses child processes, so that a migration cannot crash the
/// node or alter its state. The simulator calls run_migration_task() directly.

#include <cstdint>
#include <functional>
#include <future>
#include <string>

#include "base/clock.hpp"
#include "lockstep/application.hpp"
#include "runtime/upgrade/memory_snapshot.hpp"
#include "runtime/upgrade/upgrade_group.hpp"
#include "server/config/config.hpp"

namespace lockstep {

/// The next release gets three kinds of task, in this order:
///
///     snapshot_path  state
///     set            null   Checks the upgrade and the migrated state, and measures the memory that it needs.
///     set            set    Migrates a copy of that snapshot in a trial or a catch-up, and estimates the pause.
///     empty          set    Migrates the last changes, while writes are paused.
///
/// If the first two give different hashes, the upgrade ends with tasks that have `is_comparison`.
struct MigrationTask {
  std::uint32_t release = 0;  ///< The N of the file NAME-N.
  std::string snapshot_path = {};
  MemorySnapshot* state = nullptr;   ///< A copy of the node's state, which is migrated in place.
  std::uint64_t reserved_bytes = 0;  ///< The node's MemoryBudget::reserved_bytes, which the task must leave free.
  /// True for a node of version 0.4.0 or earlier. It omits the second kind of task, so its pause migrates the whole
  /// state. It would also drop Genesis::history from the activate record.
  bool is_from_old_node = false;
  /// Migrates the snapshot again, and compares the result with `state`, which is already migrated and does not change.
  /// The report has the step `migrated`, and the result of find_migration_difference() as its reason.
  bool is_comparison = false;

  [[nodiscard]] bool is_final() const { return snapshot_path.empty(); }
};

/// Runs a task and returns the result to report to the leader. `application` and `config` are those of the next
/// release. A task reports the new state's hash if it is final or converts actors. Blocking; writes no file.
[[nodiscard]] Result<UpgradeMessage> run_migration_task(const Application& application, const NodeConfig& config,
                                                        Disk& disk, Clock& clock, const MigrationTask& task);

class NextRelease {
 public:
  using Job = std::function<Result<UpgradeMessage>()>;

  virtual ~NextRelease() = default;
  /// Runs `job` on another thread. Destroying the future waits for that thread.
  [[nodiscard]] virtual std::future<Result<UpgradeMessage>> start(Job job) = 0;
  /// Runs `task` in the next release's executable (see run_migration_task()) and waits for the result. Call from a job
  /// passed to start().
  [[nodiscard]] virtual Result<UpgradeMessage> migrate(const MigrationTask& task) = 0;
  /// Fails if the executable of `release` is missing.
  [[nodiscard]] virtual Result<void> require_installed(std::uint32_t /*release*/) { return {}; }
  /// Makes migrate() fail soon. Thread-safe.
  virtual void cancel() {}
};

}  // namespace lockstep
