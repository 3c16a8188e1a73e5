// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Decides whether a program can take over the data and the clients of an earlier one, from their manifests alone. A
/// migration can still fail on stored values, for example if a pending timer has no handler. Thread-safe.
///
/// A manifest lists its program's hooks, and the data stores the manifest. The plan accepts a hook only if it runs now
/// or if the old manifest lists it. So the data has been through each listed hook, or was created after that hook.

#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "actors/src/state/release_history.hpp"
#include "lockstep/application.hpp"

namespace lockstep {

/// What an upgrade does to the existing actors of one type, besides converting their fields.
struct ActorUpgrade {
  bool runs_hook = false;       ///< A migrate() hook runs.
  bool runs_upgraded = false;   ///< Each actor will wait for upgraded().
  bool keeps_upgraded = false;  ///< Both releases have the same upgraded(), so an actor may keep waiting for it.
  bool adds_field = false;
  std::vector<std::uint32_t> cancelled_timers = {};  ///< Their message types.
};

enum class PlanScope : std::uint8_t {
  upgrade,
  incident,  ///< A test replays a recorded journal. It has no clients, and may be any number of releases later.
  incident_without_actors,  ///< Such a journal starts from nothing, so only its messages matter.
};

struct UpgradePlan {
  std::uint32_t from = 0;  ///< The old release.
  std::uint32_t to = 0;
  std::vector<std::string> changes = {};
  std::vector<std::string> problems = {};             ///< The reasons to reject the upgrade, each with a remedy.
  std::vector<std::string> warnings = {};             ///< The changes that can break clients, or widen access.
  std::vector<std::string> wider_access = {};         ///< The warnings that an operator must confirm.
  std::vector<std::string> idle_hooks = {};           ///< The program's hooks that will not run, each with the reason.
  std::vector<std::string> migrated_actors = {};      ///< The actor types whose state is rebuilt. Others are unchanged.
  std::uint32_t hooks_from = 0;                       ///< The hooks for From<hooks_from> run.
  ReleaseHistory history = {};                        ///< The data's history after the upgrade.
  std::map<std::uint32_t, ActorUpgrade> actors = {};  ///< By id, for each type that both releases have.

  /// Returns true if any migrate() hook or upgraded() handler of the new release is about to run.
  [[nodiscard]] bool runs_hooks() const;
  [[nodiscard]] bool is_compatible() const { return problems.empty(); }
  /// Returns the plan as lines that each end in a newline.
  [[nodiscard]] std::string text() const;
};

/// Plans the upgrade from the program that `old` describes to `application`. The release number must increase by 1 or
/// stay the same. If it stays the same, no migrate() hook runs. `history` can also allow a rollback to a lower number,
/// and an upgrade that skips the releases that were rolled back.
[[nodiscard]] UpgradePlan plan_upgrade(const Manifest& old, const Application& application,
                                       const ReleaseHistory& history = {}, PlanScope scope = PlanScope::upgrade);

}  // namespace lockstep
