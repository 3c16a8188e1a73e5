// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs a MigrationTask in a child process. The child is the next release's executable with this process's arguments,
/// so it reads the configuration exactly as it will after the switch. The variable LOCKSTEP_MIGRATION tells `serve` to
/// run the task instead of a node. Descriptor 3 receives the report, and descriptor 4 holds the frozen state.

#include <sys/types.h>

#include <atomic>
#include <optional>
#include <string>
#include <utility>

#include "replay/release/executable.hpp"
#include "server/upgrade/next_release.hpp"

namespace lockstep {

class ReleaseProcess final : public NextRelease {
 public:
  explicit ReleaseProcess(std::string releases_directory) : directory_(std::move(releases_directory)) {}

  [[nodiscard]] std::future<Result<UpgradeMessage>> start(Job job) override;
  [[nodiscard]] Result<UpgradeMessage> migrate(const MigrationTask& task) override;
  void cancel() override { is_cancelled_.store(true, std::memory_order_relaxed); }

  /// Returns the file that ran the rehearsal, even if it has been replaced since. Requires a successful migrate().
  [[nodiscard]] const ReleaseExecutable& executable() const { return *executable_; }

 private:
  [[nodiscard]] Result<pid_t> spawn(const MigrationTask& task, int report, int errors) const;
  [[nodiscard]] Result<int> await_exit(pid_t child, std::uint64_t timeout_ms) const;

  std::string directory_;
  std::optional<ReleaseExecutable> executable_;
  std::atomic<bool> is_cancelled_{false};  // Relaxed: it publishes no data.
};

/// Returns true if a ReleaseProcess started this process.
[[nodiscard]] bool is_migration_process();
/// Runs the task that this process was started for, and writes the report.
[[nodiscard]] Result<void> run_migration_process(const Application& application, const NodeConfig& config);

}  // namespace lockstep
