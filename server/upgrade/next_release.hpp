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

struct MigrationTask {
  std::uint32_t release = 0;         ///< The N of the file NAME-N.
  std::string snapshot_path = {};    ///< The snapshot to migrate in a rehearsal (a trial run).
  MemorySnapshot* state = nullptr;   ///< A copy of the node's state, migrated in place; null in a rehearsal.
  std::uint64_t reserved_bytes = 0;  ///< The node's MemoryBudget::reserved_bytes, which a rehearsal must leave free.
  /// False for a node of version 0.4.0 or earlier, which would drop Genesis::history from the activate record.
  bool records_history = true;
};

/// Converts the actors' state to the next release and returns the result to report to the leader. `application` and
/// `config` are those of the next release. A trial run reports the new state's hash only if the conversion ran
/// application code. Blocking; writes no file.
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
