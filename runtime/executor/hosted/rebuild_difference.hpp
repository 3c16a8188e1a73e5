// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstdint>
#include <string>

namespace lockstep {

/// A rebuild of a hosted object that did not repeat the original run.
struct RebuildDifference {
  std::uint64_t batch = 0;  ///< The latest batch that had begun.
  std::uint64_t seq = 0;    ///< Of the first change that differs. 0 if the constructor has failed.
  std::string text = {};    ///< Names the actor, the field and the change.
};

}  // namespace lockstep
