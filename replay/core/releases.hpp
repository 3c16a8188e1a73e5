// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the releases of a data directory without scanning its journal. Each upgrade writes an activate record to the
/// journal. The newest snapshot or the hard state locates the newest such record, and each record locates the previous
/// one. Blocking and read-only.

#include <optional>
#include <string>
#include <vector>

#include "journal/disk/disk.hpp"
#include "journal/snapshot/snapshot_writer.hpp"
#include "lockstep/application.hpp"
#include "runtime/core/upgrade_record.hpp"

namespace lockstep {

struct Release {
  Genesis genesis = {};
  std::optional<Activation> start = {};  ///< The upgrade to this release. Unset for the first release, or if pruned.
  std::optional<Activation> end = {};    ///< The upgrade to the next release. Unset for the newest release.

  /// The batches that belong to this release, inclusive. After each of them, the actors' state has this release's
  /// layout.
  [[nodiscard]] std::uint64_t first_batch() const { return start ? start->position.index : 0; }
  [[nodiscard]] std::uint64_t last_batch() const { return end ? end->position.index - 1 : UINT64_MAX; }
  /// Returns true if this executable can run this release. Normally it suffices that both declare the same actor and
  /// message types. If the previous or next release has those types too, the build ID tells the releases apart.
  [[nodiscard]] bool is_run_by(const Application& application) const;
};

/// Returns the build ID of this executable, in the format that upgrade records use.
[[nodiscard]] UpgradeRecord::Build own_build_bytes();

/// Returns the activate record (the switch to a new release) in batch `index`, or nullopt if that batch has none.
[[nodiscard]] Result<std::optional<Activation>> read_activation(Disk& disk, const std::string& directory,
                                                                std::uint64_t index);
/// Returns the activate record that started the release of `genesis`, if the journal has it.
[[nodiscard]] Result<std::optional<Activation>> find_activation(Disk& disk, const std::string& directory,
                                                                const Genesis& genesis);

/// Returns the settings of the newest release, or nullopt if none are readable.
[[nodiscard]] std::optional<Genesis> newest_genesis(Disk& disk, const std::string& directory);
/// Returns the releases found in the data directory, oldest first. The list is never empty.
[[nodiscard]] Result<std::vector<Release>> read_releases(Disk& disk, const std::string& directory);

// The activation snapshot holds the first state of a release after an upgrade. It is computed by migrating the last
// state of the previous release, and this does not need the previous release's code. Blocking.

/// Returns a verified snapshot in `directory` of the old release's last state before the upgrade `activation`, if any.
[[nodiscard]] std::optional<SnapshotReader> find_frozen_state(Disk& disk, const std::string& directory,
                                                              const Activation& activation);

/// Finishes writing a migrated state as the snapshot at `position`, and verifies the file. The caller must then call
/// writer.publish().
[[nodiscard]] Result<void> seal_activation_snapshot(SnapshotWriter& writer, SnapshotHeader migrated,
                                                    const JournalPosition& position, const Application& application);

/// Repeats the migration of `frozen`, the old release's last state, and saves the result as a snapshot in the directory
/// `to`. If `checks_root`, fails unless the result has the state hash that `activation` records.
[[nodiscard]] Result<void> write_activation_snapshot(Disk& disk, const std::string& to, SnapshotReader& frozen,
                                                     const Application& application, const Activation& activation,
                                                     bool checks_root = true);

/// Returns true if an operator has confirmed on this node that the state at `activation` may differ from its record.
[[nodiscard]] bool is_within_break(Disk& disk, const std::string& directory, const Activation& activation);

/// These two functions fail with ErrorCode::diverged unless `root` equals the state hash that `activation` records for
/// the state before the migration (old) or after it (new).
[[nodiscard]] Result<void> check_old_root(const Activation& activation, const Digest& root);
[[nodiscard]] Result<void> check_new_root(const Activation& activation, const Digest& root);

}  // namespace lockstep
