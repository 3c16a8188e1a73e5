// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Copies values of unchanged types from an old image to the current arena, for an upgrade or a compaction. Each block
/// is copied as a whole, and its references are corrected. No key is compared or hashed, and no application code runs.

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "actors/src/state/conversion_plan.hpp"
#include "lockstep/detail/actor_header.hpp"

namespace lockstep::detail {

/// Throws StateError if `depth` containers are nested too deeply for the stack. A type can contain itself through a
/// container.
void require_nesting_limit(std::uint32_t depth);

/// Copies the value at offset `at` of `image` to `to`, which must own no memory. Requires `how.is_unchanged`. The value
/// is inside `depth` containers. Throws StateError if a size or reference is invalid, and TrapError if the arena is
/// full. The value is then empty.
void copy_unchanged(const Conversion& how, std::span<const std::byte> image, std::uint64_t at, std::byte* to,
                    std::uint32_t depth);

/// Copies the timers and stuck calls of `image`, and updates `header`, which is a copy of its ActorHeader. Throws like
/// copy_unchanged().
void copy_timers(std::span<const std::byte> image, ActorHeader& header);

/// Copies a whole actor to the current arena, which must have no block yet. `root` is the first of its
/// identity_conversions(). The copy omits spare capacity, erased keys and dropped events. Returns a flag for each page
/// of `image`, which is set if the copy depends on that page. Throws like copy_unchanged(); discard the arena then.
[[nodiscard]] std::vector<bool> copy_compacted(const Conversion& root, std::span<const std::byte> image,
                                               std::uint32_t first_block_bytes);

}  // namespace lockstep::detail
