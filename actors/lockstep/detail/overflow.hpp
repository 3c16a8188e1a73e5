// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Overflow holds the blocks that do not fit in an arena's memory while a handler runs. The arena cannot move at that
/// time, because the handler holds references into it. Overflow also holds the temporary containers of a query.
///
/// The blocks have consecutive arena offsets and are stored in separate allocations, called extents, of doubling size.
/// A block never spans extents. Not thread-safe. Running out of host memory aborts the process.

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

namespace lockstep {

/// Number of unused bytes after the main memory of an arena and after each overflow extent. `verify --checked` detects
/// out-of-bounds writes to these bytes.
inline constexpr std::size_t arena_guard_bytes = 256;

class Overflow {
 public:
  [[nodiscard]] bool empty() const { return used_bytes_ == 0; }
  /// Between these calls, empty() is false even without a block. A Quarantine thus turns off the paths for a contiguous
  /// arena.
  void pin() { used_bytes_ += 1; }
  void unpin() { used_bytes_ -= 1; }
  /// Adds a zeroed block. `offset` must be the end of the previous block, if there is one.
  void append(std::uint64_t offset, std::uint64_t bytes);

  /// Returns the bytes from an arena offset onwards, as far as they are contiguous in memory and belong to blocks.
  [[nodiscard]] std::span<std::byte> piece_at(std::uint64_t offset) const noexcept;
  /// Returns the arena offset of `address`, or UINT64_MAX if no block contains the address.
  [[nodiscard, gnu::pure]] std::uint64_t offset_of(const void* address) const noexcept;

  /// Discards all blocks. Keeps the first extent's memory, so that later handlers can add small blocks without
  /// allocating.
  void clear();

 private:
  struct Free {
    std::size_t mapped_bytes;  ///< 0 if the memory came from calloc().
    void operator()(std::byte* memory) const;
  };
  struct Extent {
    std::unique_ptr<std::byte, Free> memory;
    std::uint64_t size = 0;
    std::uint64_t offset = 0;  ///< Arena offset of the first byte.
    std::uint64_t used = 0;
  };
  void add_extent(std::uint64_t bytes);

  std::uint64_t used_bytes_ = 0;
  std::vector<Extent> extents_;
};

}  // namespace lockstep
