// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Decides whether a program can take over the data and the clients of an earlier one, from their manifests alone. A
/// migration can still fail on stored values, for example if a pending timer has no handler. Thread-safe.

#include <cstdint>
#include <string>
#include <vector>

#include "actors/src/state/release_history.hpp"
#include "lockstep/application.hpp"

namespace lockstep {

struct UpgradePlan {
  std::uint32_t from = 0;  ///< The old release.
  std::uint32_t to = 0;
  std::vector<std::string> changes = {};
  std::vector<std::string> problems = {};         ///< The reasons to reject the upgrade, each with a remedy.
  std::vector<std::string> warnings = {};         ///< The changes that break clients of the HTTP port.
  std::vector<std::string> migrated_actors = {};  ///< The actor types whose state is rebuilt. Others are unchanged.
  std::uint32_t hooks_from = 0;                   ///< The hooks for From<hooks_from> run.
  ReleaseHistory history = {};                    ///< The data's history after the upgrade.

  [[nodiscard]] bool is_compatible() const { return problems.empty(); }
  /// Returns the plan as lines that each end in a newline.
  [[nodiscard]] std::string text() const;
};

/// Plans the upgrade from the program that `old` describes to `application`. The release number must increase by 1 or
/// stay the same. If it stays the same, no migrate() hook runs. `history` can also allow a rollback to a lower number,
/// and an upgrade that skips the releases that were rolled back.
[[nodiscard]] UpgradePlan plan_upgrade(const Manifest& old, const Application& application,
                                       const ReleaseHistory& history = {});

}  // namespace lockstep
