// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The activation snapshot holds the first state of a release after an upgrade. It is computed by migrating the last
/// state of the previous release, and this does not need the previous release's code. Blocking.

#include "journal/snapshot/snapshot_writer.hpp"
#include "lockstep/application.hpp"
#include "runtime/core/upgrade_record.hpp"

namespace lockstep {

/// Returns a verified snapshot in `directory` of the old release's last state before the upgrade `activation`, if any.
[[nodiscard]] std::optional<SnapshotReader> find_frozen_state(Disk& disk, const std::string& directory,
                                                              const Activation& activation);

/// Finishes writing a migrated state as the snapshot at `position`, and verifies the file. The caller must then call
/// writer.publish().
[[nodiscard]] Result<void> seal_activation_snapshot(SnapshotWriter& writer, SnapshotHeader migrated,
                                                    const JournalPosition& position, const Application& application);

/// Repeats the migration of `frozen`, the old release's last state, and saves the result as a snapshot in the directory
/// `to`. Fails unless the result has the state hash that `activation` records.
[[nodiscard]] Result<void> write_activation_snapshot(Disk& disk, const std::string& to, SnapshotReader& frozen,
                                                     const Application& application, const Activation& activation);

/// These two functions fail with ErrorCode::diverged unless `root` equals the state hash that `activation` records for
/// the state before the migration (old) or after it (new).
[[nodiscard]] Result<void> check_old_root(const Activation& activation, const Digest& root);
[[nodiscard]] Result<void> check_new_root(const Activation& activation, const Digest& root);

}  // namespace lockstep
