// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Upgrades the data directory of a stopped standalone node to this program, without the code of the old release.
///
/// The migrated state is written and verified first. Appending an activate record to the journal then commits the
/// upgrade. If power fails before that append, the old release can still serve the directory. If it fails afterwards,
/// the new release can. Blocking.

#include <functional>

#include "journal/disk/disk.hpp"
#include "lockstep/application.hpp"
#include "runtime/core/upgrade_record.hpp"
#include "server/config/config.hpp"
#include "server/upgrade/state_trial.hpp"

namespace lockstep {

struct OfflineUpgradeOptions {
  bool dry_run = false;       ///< Runs the migration, but writes nothing.
  bool is_confirmed = false;  ///< The program may widen access.
  std::function<void(std::uint64_t bytes, std::uint64_t total_bytes)> on_progress = {};
  /// Called if needs_trial(). The real migration must produce the same hash, which shows that it is deterministic.
  std::function<Result<TrialReport>(const std::string& snapshot_path, const Genesis& genesis)> run_trial = {};
  /// Called if those hashes differ. Returns a result of find_migration_difference(). Required with `run_trial`.
  std::function<Result<std::string>(SnapshotReader& old, const Application&, const Genesis&)> find_difference = {};
};

struct OfflineUpgrade {
  /// False if the data already matches this program. In that case only `from` and `to` are set in `activation`.
  bool is_needed = false;
  Activation activation = {};
  std::vector<std::string> changes = {};
  std::vector<std::string> warnings = {};
  std::vector<std::string> wider_access = {};
  std::vector<std::string> idle_hooks = {};
};

/// Upgrades `config.data`, with the limits that `config` sets. Can be repeated after any failure.
[[nodiscard]] Result<OfflineUpgrade> upgrade_offline(Disk& disk, const NodeConfig& config,
                                                     const Application& application,
                                                     const OfflineUpgradeOptions& options);

}  // namespace lockstep
