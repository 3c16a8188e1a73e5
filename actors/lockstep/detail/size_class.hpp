// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Arena size classes. Blocks are rounded up to a class and reused only within it. Classes are 16 bytes apart up to
/// 256, then four per power of two, which wastes at most 25%. Changing them changes every state hash.

#include <bit>
#include <cstdint>

namespace lockstep {

inline constexpr std::uint32_t size_class_count = 112;

/// Returns the size class for `bytes`, treating 0 as 1.
[[nodiscard]] constexpr std::uint32_t size_class(std::uint32_t bytes) {
  const std::uint32_t last_unit = bytes == 0 ? 0 : (bytes - 1) >> 4;
  if (last_unit < 16) return last_unit;
  const auto width = static_cast<std::uint32_t>(std::bit_width(last_unit));  // At least 5, because last_unit >= 16.
  return 16 + (width - 5) * 4 + ((last_unit >> (width - 3)) & 3);
}

/// Returns the size in bytes of the blocks in a size class.
[[nodiscard]] constexpr std::uint64_t class_bytes(std::uint32_t size_class) {
  if (size_class < 16) return (std::uint64_t{size_class} + 1) << 4;
  const std::uint32_t doubling = (size_class - 16) / 4;
  const std::uint64_t quarter = std::uint64_t{64} << doubling;
  return 4 * quarter + ((size_class - 16) % 4 + 1) * quarter;
}

/// Returns class_bytes(size_class(bytes)) for a positive `bytes`.
[[nodiscard]] constexpr std::uint64_t block_bytes_for(std::uint32_t bytes) {
  const std::uint32_t last = bytes - 1;
  return std::uint64_t{last < 256 ? last | 15U : last | UINT32_MAX >> (__builtin_clz(last) + 3)} + 1;
}

static_assert(block_bytes_for(1) == 16 && block_bytes_for(256) == 256 && block_bytes_for(257) == 320);
static_assert(block_bytes_for(513) == 640 && block_bytes_for(UINT32_MAX) == std::uint64_t{1} << 32);
static_assert(size_class(1) == 0 && size_class(16) == 0 && size_class(17) == 1 && size_class(256) == 15);
static_assert(size_class(257) == 16 && size_class(320) == 16 && size_class(321) == 17 && size_class(512) == 19);
static_assert(class_bytes(15) == 256 && class_bytes(16) == 320 && class_bytes(19) == 512 && class_bytes(20) == 640);
static_assert(size_class(UINT32_MAX) == size_class_count - 1);
static_assert(class_bytes(size_class_count - 1) == std::uint64_t{1} << 32);

}  // namespace lockstep
