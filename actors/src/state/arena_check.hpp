// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Checks the structure of an actor's memory that comes from an untrusted file. Containers follow their references
/// without checks, and anyone can compute the hashes of a snapshot. A forged size or reference would therefore let a
/// correct handler write outside its arena.
///
/// After the check, every reference leads to a block of the right size, no two blocks overlap, and the memory that the
/// containers and the allocator take to be zero is zero. SECURITY.md lists what remains trusted.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>

#include "lockstep/state_descriptor.hpp"

namespace lockstep::detail {

/// Returns the first defect of `image`, or an empty string. `image` holds the used bytes of an actor's arena. The
/// indexes of a Table are checked only if `state` comes from the program, because a manifest does not describe them.
/// Takes time and memory in proportion to the image.
[[nodiscard]] std::string find_arena_defect(std::span<const std::byte> image, const StateDescriptor& state);

struct ValueBytes {
  std::uint64_t bytes = 0;     ///< The value and all blocks that it owns, including their unused capacity.
  bool omits_indexes = false;  ///< The value contains a Table whose indexes the descriptor does not describe.
};

/// Measures the value of `type` at `offset` in `image`, while checking it as find_arena_defect() does. `type` must
/// belong to `state`. Throws StateError at a defect. Takes time in proportion to the value.
[[nodiscard]] ValueBytes measure_value(std::span<const std::byte> image, const StateDescriptor& state,
                                       const StateType& type, std::uint64_t offset);

}  // namespace lockstep::detail
