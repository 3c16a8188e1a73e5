// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Migrates a whole snapshot to a new release. The result depends only on the snapshot, the application and the new
/// release's settings (`genesis`). Timers, open calls, deferred messages and client sessions are kept. All functions
/// block.

#include "actors/src/state/upgrade_plan.hpp"
#include "journal/snapshot/snapshot_writer.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/upgrade/memory_snapshot.hpp"

namespace lockstep {

using MigrationProgress = std::function<void(std::uint64_t read_bytes, std::uint64_t total_bytes)>;

struct MigrationOptions {
  PlanScope scope = PlanScope::upgrade;
  bool runs_hooks = true;  ///< If false, no migrate() hook runs, and no actor starts to wait for upgraded().
  /// The migration of a snapshot file fails with ErrorCode::full before a new image exceeds this size.
  std::uint64_t max_image_bytes = UINT64_MAX;
};

/// Lists the changes from the old release to `application`, including changed limits, and any reasons to reject them.
[[nodiscard]] UpgradePlan plan_upgrade(const Manifest& old, const Limits& old_limits, const Application& application,
                                       const Limits& limits, const ReleaseHistory& history = {},
                                       PlanScope scope = PlanScope::upgrade);

/// Converts a snapshot of the previous release for `application`. Verifies and migrates one arena at a time, and writes
/// the results to `out` unless it is null. Returns the old header updated with the new state hash and settings, which
/// the caller passes to SnapshotWriter::seal(). Fails with ErrorCode::incompatible if the upgrade plan or a stored
/// value does not allow the upgrade.
[[nodiscard]] Result<SnapshotHeader> migrate_snapshot(SnapshotReader& old, const Application& application,
                                                      const Genesis& genesis, SnapshotWriter* out,
                                                      const MigrationProgress& progress = {},
                                                      const MigrationOptions& options = {});

/// The order in which actors are migrated. Only a faulty hook, which keeps data between actors, can tell.
enum class MigrationOrder { forward, backward };

/// Like the overload above, but migrates an in-memory snapshot in place, on several threads if there is much to do. If
/// the snapshot is partly migrated, reads only its pending arenas. The snapshot is unusable after an error.
[[nodiscard]] Result<SnapshotHeader> migrate_snapshot(MemorySnapshot& snapshot, const Application& application,
                                                      const Genesis& genesis,
                                                      MigrationOrder order = MigrationOrder::forward,
                                                      const MigrationOptions& options = {});
/// Like the overload above, given the result of snapshot.view(). Returns the new table of contents.
[[nodiscard]] Result<SnapshotContents> migrate_snapshot(MemorySnapshot& snapshot, MemorySnapshot::View view,
                                                        const Application& application, const Genesis& genesis,
                                                        MigrationOrder order, const MigrationOptions& options = {});

/// The result of a migration for one actor, or for the tables of one shard.
struct MigratedArena {
  std::size_t index = 0;  ///< Of its entry in the migrated snapshot.
  std::uint32_t actor_type = 0;
  bool is_converted = false;  ///< True if the application's code has built the image.
  std::span<const std::byte> image;
};
using MigrationVisitor = std::function<Result<void>(const MigratedArena&)>;

/// Migrates a snapshot file, and passes each arena of the result to `visit`. An image is valid only during that call.
[[nodiscard]] Result<void> visit_migration(SnapshotReader& old, const Application& application, const Genesis& genesis,
                                           const MigrationVisitor& visit, const MigrationOptions& options = {});

struct MeasuredMigration {
  Digest root;
  std::uint64_t memory_bytes = 0;  ///< See migration_memory_bytes().
};

/// Migrates a snapshot file without keeping the result. Holds the old and the new image of one actor at a time. Fails
/// with ErrorCode::full before a new image exceeds `spare_bytes`.
[[nodiscard]] Result<MeasuredMigration> measure_migration(SnapshotReader& old, const Application& application,
                                                          const Genesis& genesis,
                                                          std::uint64_t spare_bytes = UINT64_MAX);

/// Returns the most memory that a StateCopy and its migration take together. `before` and `after` list the same arenas,
/// with their old and their new sizes. `rebuilt_types` names the actor types that the migration converts.
[[nodiscard]] std::uint64_t migration_memory_bytes(std::span<const SnapshotArena> before,
                                                   std::span<const SnapshotArena> after, const Application& application,
                                                   std::span<const std::string> rebuilt_types);

}  // namespace lockstep
