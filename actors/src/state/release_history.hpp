// SPDX-License-Identifier: Apache-2.0
#pragma once

/// What the data remembers of its upgrades, so that a rollback never undoes or repeats a migrate() hook. All numbers
/// are those that programs declare. A field is 0 if no upgrade has recorded it.

#include <cstdint>

namespace lockstep {

struct ReleaseHistory {
  std::uint32_t oldest_release = 0;       ///< No hook has run since the data belonged to this release.
  std::uint32_t hook_actor_type = 0;      ///< An actor type whose hook ran in the upgrade to `oldest_release`.
  std::uint32_t rolled_back_release = 0;  ///< The highest release that a rollback has left.

  friend bool operator==(const ReleaseHistory&, const ReleaseHistory&) = default;
};

}  // namespace lockstep
