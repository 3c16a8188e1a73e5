// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Moves a value whose type an upgrade has not changed from the old image to the current arena. Each block is copied as
/// a whole, and its references are corrected. No key is compared or hashed, and no constructor runs.

#include <cstddef>
#include <cstdint>
#include <span>

#include "actors/src/state/conversion_plan.hpp"

namespace lockstep::detail {

/// Throws StateError if `depth` containers are nested too deeply for the stack. A type can contain itself through a
/// container.
void require_nesting_limit(std::uint32_t depth);

/// Copies the value at offset `at` of `image` to `to`, which must own no memory. Requires `how.is_unchanged`. The value
/// is inside `depth` containers. Throws StateError if a size or reference is invalid, and TrapError if the arena is
/// full. The value is then empty.
void copy_unchanged(const Conversion& how, std::span<const std::byte> image, std::uint64_t at, std::byte* to,
                    std::uint32_t depth);

}  // namespace lockstep::detail
