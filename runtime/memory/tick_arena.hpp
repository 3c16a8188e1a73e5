// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Bump allocator for data that lasts at most one batch. It uses caller-owned memory, never grows, does not zero memory
/// and runs no destructors. purge() and reset_to_checkpoint() free in O(1). Sizes are rounded up to 16 bytes, so most
/// allocations need no alignment step. Not thread-safe.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <type_traits>
#include <utility>

namespace lockstep {

class TickArena {
 public:
  /// A saved allocation position.
  struct Checkpoint {
    std::byte* top;
  };

  /// Allocates from the largest part of `memory` that starts and ends on a 16-byte boundary.
  explicit TickArena(std::span<std::byte> memory)
      : begin_(aligned(memory.data(), granule_bytes)),
        top_(begin_),
        end_(begin_ + whole_granules(memory.size(), static_cast<std::size_t>(begin_ - memory.data()))) {}
  TickArena(const TickArena&) = delete;
  TickArena& operator=(const TickArena&) = delete;

  /// Returns null if there is not enough space. `alignment` must be a power of two.
  [[nodiscard]] std::byte* allocate_bytes(std::uint32_t bytes, std::uint32_t alignment = 16) {
    std::byte* const start = alignment <= granule_bytes ? top_ : aligned(top_, alignment);
    const std::size_t taken = (std::size_t{bytes} + granule_bytes - 1) & ~(granule_bytes - 1);
    // Advance top_ before the bounds check, so that the compiler can keep it in a register in loops.
    std::byte* const old_top = std::exchange(top_, start + taken);
    if (reinterpret_cast<std::uintptr_t>(top_) > reinterpret_cast<std::uintptr_t>(end_)) [[unlikely]] {
      top_ = old_top;
      return nullptr;
    }
    return start;
  }

  /// Returns uninitialised storage for `count` objects, or null if there is not enough space.
  template <class T>
  [[nodiscard]] T* allocate(std::uint32_t count = 1) {
    static_assert(std::is_trivially_destructible_v<T>, "TickArena requires trivially destructible types");
    if (count > UINT32_MAX / sizeof(T)) return nullptr;
    return reinterpret_cast<T*>(allocate_bytes(static_cast<std::uint32_t>(count * sizeof(T)), alignof(T)));
  }

  [[nodiscard]] Checkpoint checkpoint() const { return {top_}; }
  /// Frees everything allocated after `checkpoint`.
  void reset_to_checkpoint(Checkpoint checkpoint) {
    high_water_ = std::max(high_water_, used_bytes());
    top_ = checkpoint.top;
  }
  void purge() { reset_to_checkpoint({begin_}); }

  [[nodiscard]] std::size_t used_bytes() const { return static_cast<std::size_t>(top_ - begin_); }
  [[nodiscard]] std::size_t capacity_bytes() const { return static_cast<std::size_t>(end_ - begin_); }
  /// Returns the peak usage since construction.
  [[nodiscard]] std::size_t high_water_bytes() const { return std::max(high_water_, used_bytes()); }

 private:
  static constexpr std::size_t granule_bytes = 16;

  [[nodiscard]] static std::byte* aligned(std::byte* place, std::size_t alignment) {
    return place + (-reinterpret_cast<std::uintptr_t>(place) & (alignment - 1));
  }
  [[nodiscard]] static std::size_t whole_granules(std::size_t bytes, std::size_t skipped) {
    return bytes < skipped ? 0 : (bytes - skipped) & ~(granule_bytes - 1);
  }

  std::byte* begin_;
  std::byte* top_;
  std::byte* end_;
  std::size_t high_water_ = 0;
};

}  // namespace lockstep
