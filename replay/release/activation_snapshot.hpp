// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The activation snapshot is the first state of a release. It is computed from the last state of the previous release,
/// without that release's code. Blocking.

#include "journal/snapshot/snapshot_writer.hpp"
#include "lockstep/application.hpp"
#include "runtime/core/upgrade_record.hpp"

namespace lockstep {

/// Returns a verified snapshot in `directory` that holds the state from which `activation` migrated, if there is one.
[[nodiscard]] std::optional<SnapshotReader> find_frozen_state(Disk& disk, const std::string& directory,
                                                              const Activation& activation);

/// Seals and verifies a migrated state as the snapshot at `position`. The caller publishes the snapshot.
[[nodiscard]] Result<void> seal_activation_snapshot(SnapshotWriter& writer, SnapshotHeader migrated,
                                                    const JournalPosition& position, const Application& application);

/// Migrates `frozen` again, and publishes the result in the directory `to`. Fails unless it has the recorded root.
[[nodiscard]] Result<void> write_activation_snapshot(Disk& disk, const std::string& to, SnapshotReader& frozen,
                                                     const Application& application, const Activation& activation);

/// These two functions fail with ErrorCode::diverged unless `root` is the root that `activation` records.
[[nodiscard]] Result<void> check_old_root(const Activation& activation, const Digest& root);
[[nodiscard]] Result<void> check_new_root(const Activation& activation, const Digest& root);

}  // namespace lockstep
