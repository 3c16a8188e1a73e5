// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Plain structs that mirror the data members of each container, so that StateReader can decode them from raw bytes.

#include <bit>
#include <concepts>

#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/siphash.hpp"

namespace lockstep::detail {

// Pool and HashMap store their slots in segments that double in size. A directory block lists the segments.
inline constexpr std::uint32_t first_segment_slots = 8;
inline constexpr std::uint32_t directory_refs = 28;
inline constexpr std::uint64_t pool_directory_bytes = directory_refs * sizeof(BlockRef);

[[nodiscard]] constexpr std::uint64_t segment_slots(std::uint32_t segment) {
  return std::uint64_t{first_segment_slots} << segment;
}
[[nodiscard]] constexpr std::uint32_t segment_of(std::unsigned_integral auto slot) {
  return static_cast<std::uint32_t>(std::bit_width(slot + first_segment_slots)) - 4;
}
template <std::unsigned_integral Index>
[[nodiscard]] constexpr Index index_in_segment(Index slot) {
  return slot + first_segment_slots - (Index{first_segment_slots} << segment_of(slot));
}

struct StoredString {
  static constexpr std::uint32_t inline_bytes = 12;
  std::uint32_t size;
  BlockRef data;  // A string of up to inline_bytes stores its characters in place of this field and the next two.
  std::uint32_t capacity, zero;
};
struct StoredVector {
  BlockRef data;
  std::uint32_t size, capacity, reserved;
};
struct StoredRing {
  BlockRef data;
  std::uint32_t head, size, log2_capacity;
  /// Requires log2_capacity < 32.
  [[nodiscard]] std::uint64_t capacity() const { return data.is_null() ? 0 : std::uint64_t{1} << log2_capacity; }
};
struct StoredPool {
  BlockRef directory;
  std::uint32_t slots, free, size, base_generation, scanned_slots;
};
struct PoolSlotHeader {
  std::uint32_t generation;
  std::uint32_t next_free;  // Index + 1 of the next free slot, or 0.
  [[nodiscard]] bool in_use() const { return generation % 2 != 0; }
};
struct StoredMap {
  BlockRef root, first, last;
  std::uint32_t size;
  /// Returns true if `root` refers to a MapList, and not to a node of a tree.
  [[nodiscard]] bool has_list() const { return first.is_null() && !root.is_null(); }
};
struct StoredHashMap {
  BlockRef directory;
  std::uint32_t buckets, size, first_hash;
};
struct HashDirectory {
  BlockRef segments[directory_refs];
  HashSecret secret;
};
static_assert(sizeof(HashDirectory) == 128);

}  // namespace lockstep::detail
