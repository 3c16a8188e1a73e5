// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The format of an arena (arena.hpp): its size classes, its header and its free lists. Any change here changes every
/// state hash.

#include <bit>
#include <cstddef>
#include <cstdint>

#include "lockstep/detail/units.hpp"

namespace lockstep {

/// Arena size classes. Blocks are rounded up to a class and reused only within it. Classes are 16 bytes apart up to
/// 256, then four per power of two, which wastes at most 25%.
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

/// An offset into an arena, in 16-byte units. 0 means null, because no block can start where the header is.
struct BlockRef {
  std::uint32_t units = 0;
  friend bool operator==(const BlockRef&, const BlockRef&) = default;
  [[nodiscard]] bool is_null() const { return units == 0; }
  [[nodiscard]] std::uint64_t offset() const { return std::uint64_t{units} << 4; }
};

/// The header of a free block; the rest of the block is zero. The free blocks of one size class form a stack. For a
/// class of up to 256 bytes, the stack starts in the ArenaHeader. For a larger class, it starts at the oldest free
/// block of that class, which is called its anchor.
struct FreeBlock {
  BlockRef next = {};
  /// Set only in a size class's oldest free block (its anchor). Refers to the anchor of a larger size class.
  BlockRef next_anchor = {};
  std::uint32_t size_class = 0;  ///< Set only in an anchor.
  std::uint32_t zero = 0;

  /// Returns true if this block, which is at `self`, is a plausible free block that is not an anchor.
  [[nodiscard]] bool is_plain(BlockRef self) const {
    return (next_anchor.units | size_class | zero) == 0 && next != self;
  }
};
static_assert(sizeof(FreeBlock) == 16);

/// The start of an arena. The block that holds the actor struct follows.
///
///       0  layout | blocks | capacity_pages | anchors
///      16  high_water_bytes | allocated_bytes     All bytes above the high-water mark are zero.
///      32  small_blocks[16]
struct ArenaHeader {
  std::uint32_t layout;            ///< Version of the arena format. Must equal current_layout.
  std::uint32_t blocks;            ///< Number of live blocks.
  std::uint32_t capacity_pages;    ///< Maximum size of the arena.
  BlockRef anchors;                ///< The first anchor. They are linked in ascending order of size.
  std::uint64_t high_water_bytes;  ///< End of the used part of the arena. A rollback or a compaction lowers it.
  std::uint64_t allocated_bytes;   ///< Total size of live blocks, each rounded up to its size class.
  BlockRef small_blocks[16];       ///< Entry i is the most recently freed block of size class i.

  static constexpr std::uint32_t current_layout = 4;

  [[nodiscard]] std::uint64_t capacity_bytes() const { return capacity_pages * page_bytes; }
};
static_assert(sizeof(ArenaHeader) == 96 && offsetof(ArenaHeader, capacity_pages) == 8);
static_assert(offsetof(ArenaHeader, high_water_bytes) == 16 && offsetof(ArenaHeader, allocated_bytes) == 24);
static_assert(offsetof(ArenaHeader, blocks) == 4 && offsetof(ArenaHeader, small_blocks) == 32);

}  // namespace lockstep
