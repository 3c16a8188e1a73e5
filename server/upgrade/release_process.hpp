// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs a MigrationTask in a child process. The child is the next release's executable with this process's arguments,
/// so it reads the configuration exactly as it will after the switch. The variable LOCKSTEP_MIGRATION tells `serve` to
/// run the task instead of a node. Descriptor 3 receives the report, and descriptor 4 holds the state to migrate.
/// A comparison also gets the snapshot file, as descriptor 5.
///
/// The offline `upgrade` command starts its own executable in the same way for a trial migration. Descriptor 4 then
/// holds the encoded Genesis of the new release. In its comparison, descriptor 3 is a pipe, to which the child writes
/// the size (64 bits) and the image of each converted actor.

#include <atomic>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/child_process.hpp"
#include "replay/core/release_executable.hpp"
#include "server/upgrade/next_release.hpp"
#include "server/upgrade/state_trial.hpp"

namespace lockstep {

class ReleaseProcess final : public NextRelease {
 public:
  explicit ReleaseProcess(std::string releases_directory) : directory_(std::move(releases_directory)) {}

  [[nodiscard]] std::future<Result<UpgradeMessage>> start(Job job) override;
  [[nodiscard]] Result<UpgradeMessage> migrate(const MigrationTask& task) override;
  [[nodiscard]] Result<void> require_installed(std::uint32_t release) override;
  void cancel() override { is_cancelled_.store(true, std::memory_order_relaxed); }

  /// Migrates a snapshot file in a child process of this program, and returns the root hash of the result. Writes
  /// nothing.
  [[nodiscard]] static Result<TrialReport> run_trial(const std::string& snapshot_path, const Genesis& genesis);
  /// Migrates a snapshot file both in this process and in a child process of this program, and returns the result of
  /// find_migration_difference(). Each process holds one actor at a time. Writes nothing.
  [[nodiscard]] static Result<std::string> find_difference(SnapshotReader& old, const Application& application,
                                                           const Genesis& genesis);

  /// Returns the executable that migrate() ran, even if its file has since been replaced. Call only after migrate() has
  /// succeeded.
  [[nodiscard]] const ReleaseExecutable& executable() const { return *executable_; }

 private:
  [[nodiscard]] Result<UpgradeMessage> run_child(const MigrationTask& task,
                                                 std::vector<ChildOptions::Redirection> inputs) const;
  [[nodiscard]] Result<ExitStatus> await_exit(ChildProcess child) const;

  std::string directory_;
  std::optional<ReleaseExecutable> executable_;
  std::atomic<bool> is_cancelled_{false};  // Relaxed: it publishes no data.
};

/// Returns true if a ReleaseProcess started this process.
[[nodiscard]] bool is_migration_process();
/// In the child process: runs the migration task that the parent requested, and reports the result to the parent.
[[nodiscard]] Result<void> run_migration_process(const Application& application, const NodeConfig& config);
/// Entry point of the child process that run_trial() or find_difference() starts. Saves nothing.
[[nodiscard]] Result<void> run_trial_process(const Application& application, const NodeConfig& config);

}  // namespace lockstep
