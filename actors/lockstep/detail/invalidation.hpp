// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Containers report invalidated references to the quarantine of a test (actors/src/memory/quarantine.hpp). A report
/// must cost a node nothing. It therefore either lies on a path for an observed arena, or depends on is_test_build.
/// The functions do nothing for memory that is not in a quarantine.

#include <cstddef>
#include <cstdint>

#include "lockstep/detail/arena_layout.hpp"

namespace lockstep::detail {

#if !defined(__OPTIMIZE__) || defined(__SANITIZE_ADDRESS__) || __has_feature(address_sanitizer)
constexpr bool is_test_build = true;
#else
constexpr bool is_test_build = false;
#endif

namespace quarantine {

/// Makes a range of zeros unreadable until unpoison() or the write barrier gets an overlapping range.
void poison(const void* zeros, std::size_t bytes) noexcept;
void unpoison(const void* address, std::size_t bytes) noexcept;

/// Returns the address at which a handler should read a constant range. It may be that of a copy.
[[nodiscard]] const void* copy_for_reading(const void* address, std::size_t bytes) noexcept;
/// Makes the copies of the ranges that start in this one unreadable.
void poison_copies(const void* address, std::size_t bytes) noexcept;

/// Reports that the references into a slot of a Ring or Pool are invalid. The slot may move.
void invalidate_slot(const void* slot, std::size_t bytes) noexcept;
/// Reports that the references into the block of a Vector are invalid, except those into its first `valid_bytes`.
/// Returns true if the block has moved.
bool invalidate_tail(const void* block, std::size_t bytes, std::size_t valid_bytes) noexcept;
/// Makes a range in the block of a Vector unreadable until the Vector accesses it again. Use it if the block has not
/// moved. It does nothing after note_array_use().
void hide(const void* block, std::size_t offset, std::size_t bytes) noexcept;
/// Reports that the handler has a pointer with which it may reach all elements of a Vector.
void note_array_use(const void* block) noexcept;

/// Counts the calls of invalidate_positions() on this thread. It is never 0.
inline constinit thread_local std::uint32_t sequence_edits = 1;
/// Reports that the iterators of a Vector or Ring are invalid at the positions from `first` to `last`.
void invalidate_positions(BlockRef block, std::uint32_t first, std::uint32_t last) noexcept;
/// Returns true if a position has been invalidated after sequence_edits had the value `edits`.
[[nodiscard]] bool is_invalidated_since(BlockRef block, std::uint32_t position, std::uint32_t edits) noexcept;
/// Returns unreadable memory, or null outside a quarantine.
[[nodiscard]] void* garbage(std::size_t bytes) noexcept;

/// Returns true if the running handler has freed this block after map_leaf_removals had the value `leaf_removals`.
[[nodiscard]] bool is_freed_since(const void* block, std::uint64_t leaf_removals) noexcept;
[[nodiscard]] bool contains(const void* address) noexcept;

}  // namespace quarantine

/// Returns `first`, or a copy of the elements that invalidate() makes unreadable.
template <class T>
[[nodiscard, gnu::always_inline]] inline const T* invalidatable(const T* first, [[maybe_unused]] std::size_t count) {
  if constexpr (is_test_build) return static_cast<const T*>(quarantine::copy_for_reading(first, count * sizeof(T)));
  return first;
}

/// Invalidates the results of invalidatable() for the ranges that start in this one.
[[gnu::always_inline]] inline void invalidate([[maybe_unused]] const void* address,
                                              [[maybe_unused]] std::size_t bytes) noexcept {
  if constexpr (is_test_build) quarantine::poison_copies(address, bytes);
}

/// Call before reading or writing raw bytes that may include those of an empty Optional.
[[gnu::always_inline]] inline void before_raw_access([[maybe_unused]] const void* address,
                                                     [[maybe_unused]] std::size_t bytes) noexcept {
  if constexpr (is_test_build) quarantine::unpoison(address, bytes);
}

}  // namespace lockstep::detail
