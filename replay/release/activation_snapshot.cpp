// SPDX-License-Identifier: Apache-2.0
#include "replay/release/activation_snapshot.hpp"

#include <fmt/format.h>

#include "journal/snapshot/snapshots.hpp"
#include "runtime/upgrade/state_migration.hpp"

namespace lockstep {

std::optional<SnapshotReader> find_frozen_state(Disk& disk, const std::string& directory,
                                                const Activation& activation) {
  for (const std::uint64_t index : list_snapshots(disk, directory).value_or(std::vector<std::uint64_t>())) {
    if (index < activation.to.frozen_batch || index >= activation.position.index) continue;
    const std::string path = directory + "/" + snapshot_name(index);
    auto snapshot = SnapshotReader::open(disk, path);
    if (snapshot && snapshot->header().root == activation.old_root && verify_snapshot(disk, path))
      return std::move(*snapshot);
  }
  return std::nullopt;
}

Result<void> seal_activation_snapshot(SnapshotWriter& writer, SnapshotHeader migrated, const JournalPosition& position,
                                      const Application& application) {
  migrated.index = position.index;
  migrated.seq = position.seq;
  migrated.time_ns = position.time_ns;
  migrated.chain = position.chain;
  LOCKSTEP_TRY(writer.seal(migrated, application.schema()));
  for (bool verified = false; !verified;) verified = LOCKSTEP_TRY(writer.verify());
  return {};
}

Result<void> write_activation_snapshot(Disk& disk, const std::string& to, SnapshotReader& frozen,
                                       const Application& application, const Activation& activation) {
  auto writer = LOCKSTEP_TRY(SnapshotWriter::create(disk, to, activation.position.index));
  const SnapshotHeader migrated = LOCKSTEP_TRY(migrate_snapshot(frozen, application, activation.to, &writer));
  LOCKSTEP_TRY(check_new_root(activation, migrated.root));
  LOCKSTEP_TRY(seal_activation_snapshot(writer, migrated, activation.position, application));
  return writer.publish();
}

Result<void> check_old_root(const Activation& activation, const Digest& root) {
  if (root == activation.old_root) return {};
  return fail(
      ErrorCode::diverged,
      fmt::format("the replay of release {} ends with state root {}, but the upgrade in batch {} started from {}; "
                  "replay with the executable that the node ran for that release",
                  activation.from.release, root.short_hex(), activation.position.index,
                  activation.old_root.short_hex()));
}

Result<void> check_new_root(const Activation& activation, const Digest& root) {
  if (root == activation.new_root) return {};
  return fail(
      ErrorCode::diverged,
      fmt::format("the migration to release {} gives state root {}, but batch {} records {}; use the build that ran "
                  "the upgrade, and check that its migrate() hooks are deterministic",
                  activation.to.release, root.short_hex(), activation.position.index, activation.new_root.short_hex()));
}

}  // namespace lockstep
