// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Overflow holds the blocks that do not fit in an arena's memory while a handler runs. The arena cannot move at that
/// time, because the handler holds references into it. Overflow also holds the temporary containers of a query.
///
/// The blocks have consecutive arena offsets and are stored in separate allocations, called extents, of doubling size.
/// A block never spans extents. Not thread-safe. Running out of host memory aborts the process.

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <vector>

namespace lockstep {

/// Number of unused bytes after the main memory of an arena and after each overflow extent. `replay verify --checked`
/// detects out-of-bounds writes to these bytes.
inline constexpr std::size_t arena_guard_bytes = 256;

class Overflow {
 public:
  [[nodiscard]] bool empty() const { return used_bytes_ == 0; }
  /// Adds a zeroed block. `offset` must be the end of the previous block, if there is one.
  void append(std::uint64_t offset, std::uint64_t bytes);

  /// Returns the address of an arena offset, which must be inside a block.
  [[nodiscard, gnu::pure]] std::byte* at(std::uint64_t offset) const noexcept;
  /// Returns the bytes from an arena offset onwards, as far as they are contiguous in memory and belong to blocks.
  [[nodiscard]] std::span<std::byte> piece_at(std::uint64_t offset) const noexcept;
  /// Returns the arena offset of `address`, or UINT64_MAX if no block contains the address.
  [[nodiscard, gnu::pure]] std::uint64_t offset_of(const void* address) const noexcept;

  /// Records how much of a large block has been written, so that for_each_written() can skip the rest. Call before each
  /// write to a block. Addresses outside the blocks are ignored.
  void note_write(const void* address, std::uint64_t bytes) {
    if (has_large_block_) [[unlikely]]
      extend_written(address, bytes);
  }
  /// Calls visit(offset, bytes) for ranges that together hold all non-zero bytes. Does not read the unwritten end of a
  /// large block, so the time does not depend on the space that a container has only reserved.
  void for_each_written(const std::function<void(std::uint64_t, std::span<const std::byte>)>& visit) const;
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
    std::uint64_t written = 0;  ///< Number of leading bytes that may be nonzero.
  };
  void add_extent(std::uint64_t bytes);
  void extend_written(const void* address, std::uint64_t bytes) noexcept;

  std::uint64_t used_bytes_ = 0;
  bool has_large_block_ = false;
  std::vector<Extent> extents_;
};

}  // namespace lockstep
