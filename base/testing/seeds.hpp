// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets the environment choose the seeds of a randomized test, so that a failure can be repeated, and a long campaign
/// can be divided into parts.

#include <cstdint>
#include <cstdlib>
#include <ranges>

namespace lockstep::testing {

inline std::uint64_t from_environment(const char* name, std::uint64_t otherwise) {
  const char* const text = std::getenv(name);
  return text == nullptr ? otherwise : std::strtoull(text, nullptr, 10);
}

using Seeds = std::ranges::iota_view<std::uint64_t, std::uint64_t>;

/// LOCKSTEP_SEED=N chooses only seed N. LOCKSTEP_SEEDS=N chooses N seeds, starting at LOCKSTEP_FIRST_SEED.
inline Seeds chosen_seeds(std::uint64_t usual_count, std::uint64_t usual_first = 1) {
  if (const std::uint64_t one = from_environment("LOCKSTEP_SEED", 0); one != 0) return Seeds(one, one + 1);

  const std::uint64_t first = from_environment("LOCKSTEP_FIRST_SEED", usual_first);
  return Seeds(first, first + from_environment("LOCKSTEP_SEEDS", usual_count));
}

}  // namespace lockstep::testing
