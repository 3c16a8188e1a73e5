// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The 64-bit user data of an io_uring or epoll event: kind(8) | generation(24) | slot(32). The slot indexes a table of
/// connections or operations. The generation identifies stale events after a slot is reused.

#include <cstdint>

namespace lockstep::io {

enum class TagKind : std::uint8_t { ignored, wake, accept, receive, send, cancel, write, sync, connect };

struct Tag {
  TagKind kind = TagKind::ignored;
  std::uint32_t generation = 0;  ///< Reuse count of the slot. Only its low 24 bits fit in the packed tag.
  std::uint32_t slot = 0;

  static constexpr std::uint32_t generation_mask = (1u << 24) - 1;

  [[nodiscard]] constexpr std::uint64_t packed() const {
    return std::uint64_t{static_cast<std::uint8_t>(kind)} << 56 | std::uint64_t{generation & generation_mask} << 32 |
           slot;
  }
  [[nodiscard]] static constexpr Tag unpack(std::uint64_t bits) {
    return {static_cast<TagKind>(bits >> 56), static_cast<std::uint32_t>(bits >> 32) & generation_mask,
            static_cast<std::uint32_t>(bits)};
  }
  [[nodiscard]] constexpr bool matches(std::uint32_t current_generation) const {
    return (current_generation & generation_mask) == generation;
  }
};

}  // namespace lockstep::io
