// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the actor and the values in which two migrations of one snapshot differ. An upgrade compares only two state
/// hashes. If those differ, it migrates the snapshot again, and compares each converted actor with another run. That
/// takes the memory of one actor at a time. All functions block.

#include <cstddef>
#include <functional>
#include <span>
#include <string>

#include "runtime/upgrade/state_migration.hpp"

namespace lockstep {

/// Returns the image that another run has produced for an actor. The image is valid until the next call. Each
/// converted actor is requested once, in the order of the snapshot.
using OtherMigration = std::function<Result<std::span<const std::byte>>(const MigratedArena& actor)>;

/// Migrates `old`, and compares the result with `other`. Returns lines with the first values of the first actor that
/// differs, and with the number of other such actors. Returns "" if no actor differs.
[[nodiscard]] Result<std::string> find_migration_difference(SnapshotReader& old, const Application& application,
                                                            const Genesis& genesis, const OtherMigration& other,
                                                            const MigrationOptions& options = {});
/// Like the overload above, for the result of an earlier migration of `old`.
[[nodiscard]] Result<std::string> find_migration_difference(SnapshotReader& old, const Application& application,
                                                            const Genesis& genesis, const MemorySnapshot& migrated,
                                                            const MigrationOptions& options = {});

/// Fails with ErrorCode::incompatible unless two migrations of one snapshot gave the same state hash. The error quotes
/// `find_difference`, which must return a result of find_migration_difference(). That function is called only if the
/// hashes differ, and at most three times.
[[nodiscard]] Result<void> require_same_migration(const Digest& first_root, const Digest& second_root,
                                                  const std::function<Result<std::string>()>& find_difference);

}  // namespace lockstep
