// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstdint>
#include <string>

namespace lockstep {

/// The result of an operator's record that compacts an actor.
struct CompactionReceipt {
  std::uint64_t attempt = 0;
  std::uint64_t bytes_before = 0;
  std::uint64_t bytes_after = 0;
  std::string failure = {};  ///< Empty if the actor was compacted.
};

}  // namespace lockstep
