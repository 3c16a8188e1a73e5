// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Tries a new release on a migrated copy of a snapshot. It runs the upgraded() of each actor and the messages that
/// those send, and then checks the new release's invariants. It holds one copy of the state at a time.
///
/// The old code is not available. To tell whether a violation is old, the trial therefore checks a second copy, which
/// is migrated without hooks. That copy lacks what the hooks put into new fields, and what upgraded() does. If it lacks
/// either, a violation in both copies counts as old only if most actors satisfy that invariant.
///
/// Blocking. A crash or a hang in a handler ends the process, so call it in a child process.

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "runtime/upgrade/state_migration.hpp"

namespace lockstep {

/// The result of a process that has migrated a snapshot and called try_migrated_state().
struct TrialReport {
  Digest root;
  std::vector<std::string> warnings;
};

/// Returns true if the migration or try_migrated_state() runs any code of the application.
[[nodiscard]] bool needs_trial(const Application& application, const UpgradePlan& plan);
/// Returns the memory that try_migrated_state() needs beyond migration_memory_bytes().
[[nodiscard]] std::uint64_t state_trial_bytes(const Application& application, std::span<const SnapshotArena> arenas);

/// Fails with ErrorCode::incompatible if one of those handlers fails, or if an invariant is broken and was not before.
/// Otherwise returns the warnings for the plan. `plan` and `genesis` describe the upgrade from `old` to `application`.
[[nodiscard]] Result<std::vector<std::string>> try_migrated_state(SnapshotReader& old, const Application& application,
                                                                  const Genesis& genesis, const UpgradePlan& plan);

}  // namespace lockstep
