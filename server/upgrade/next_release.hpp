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
#include "runtime/upgrade/upgrade_message.hpp"
#include "server/config.hpp"

namespace lockstep {

struct MigrationTask {
  std::uint32_t release = 0;
  std::string snapshot_path = {};   ///< The file to read in a rehearsal.
  MemorySnapshot* state = nullptr;  ///< The frozen state to migrate in place; null in a rehearsal.
};

/// Returns the report for `task`. `application` and `config` belong to the next release. Blocking; writes no file.
/// The report of a rehearsal has a new root only if actor code ran.
[[nodiscard]] Result<UpgradeMessage> run_migration_task(const Application& application, const NodeConfig& config,
                                                        Disk& disk, Clock& clock, const MigrationTask& task);

class NextRelease {
 public:
  using Job = std::function<Result<UpgradeMessage>()>;

  virtual ~NextRelease() = default;
  /// Runs `job` on another thread. Destroying the future waits for that thread.
  [[nodiscard]] virtual std::future<Result<UpgradeMessage>> start(Job job) = 0;
  /// Has the next release call run_migration_task(), and waits for the result. Call from a job.
  [[nodiscard]] virtual Result<UpgradeMessage> migrate(const MigrationTask& task) = 0;
  /// Makes migrate() fail soon. Thread-safe.
  virtual void cancel() {}
};

}  // namespace lockstep
