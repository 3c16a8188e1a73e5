// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Computes the layouts of the containers' blocks from a StateDescriptor, for code that lacks the C++ types. The parts
/// that do not depend on a type are in stored_containers.hpp. Offsets and sizes are in bytes. They cannot overflow,
/// because the size of a type has only 32 bits. All functions are pure.

#include <algorithm>
#include <cstdint>

#include "lockstep/detail/hash_buckets.hpp"
#include "lockstep/detail/map_tree.hpp"
#include "lockstep/detail/stored_containers.hpp"
#include "lockstep/state_descriptor.hpp"

namespace lockstep::detail {

/// Rounds `bytes` up to a multiple of `alignment`, a power of two. Avoids a division, which would dominate the cost of
/// visiting a map entry.
[[nodiscard]] constexpr std::uint64_t align_up(std::uint64_t bytes, std::uint64_t alignment) {
  return (bytes + alignment - 1) & ~(alignment - 1);
}

/// The layout of an entry of a map or an index, or of a slot of a Pool.
struct EntryLayout {
  std::uint64_t key_at = 0;
  std::uint64_t value_at = 0;
  std::uint64_t bytes = 0;

  /// A slot is a PoolSlotHeader, followed by the object.
  [[nodiscard]] static EntryLayout of_pool(const StateType& object) {
    const std::uint64_t object_at = align_up(sizeof(PoolSlotHeader), object.alignment);
    return {.value_at = object_at, .bytes = align_up(object_at + object.bytes, alignof(PoolSlotHeader))};
  }
  /// `map` is a Map, a Table or a HashMap. An entry of a HashMap starts with a HashNode.
  [[nodiscard]] static EntryLayout of_map(const StateType& map, const StateType& key, const StateType& value) {
    if (map.has_keys_in_rows()) return {.bytes = value.bytes};
    const std::uint64_t alignment = std::max(key.alignment, value.alignment);
    const std::uint64_t key_at = map.kind.starts_with("hash") ? align_up(sizeof(HashNode), alignment) : 0;
    const std::uint64_t value_at = align_up(key_at + key.bytes, value.alignment);
    return {key_at, value_at, align_up(value_at + value.bytes, alignment)};
  }
  /// In an index of a Table, the key is a copy of some fields of a row, and the value is the reference of that row.
  [[nodiscard]] static EntryLayout of_index(const IndexLayout& index) {
    const std::uint64_t ref_at = align_up(index.key_bytes, alignof(BlockRef));
    return {.value_at = ref_at, .bytes = ref_at + sizeof(BlockRef)};
  }
};

inline constexpr std::uint32_t max_tree_levels = 32;

/// The layout of a MapInner. An inner node is larger than a MapLeaf, and has the same fields before its labels.
struct InnerNodeLayout {
  std::uint64_t key_bytes;

  [[nodiscard]] std::uint64_t capacity() const { return map_inner_capacity(key_bytes); }
  [[nodiscard]] std::uint64_t label_at(std::uint64_t i) const { return offsetof(MapLeaf, labels) + i * key_bytes; }
  [[nodiscard]] std::uint64_t ref_at(std::uint64_t i) const {
    return align_up(label_at(capacity()), alignof(BlockRef)) + i * sizeof(BlockRef);
  }
  [[nodiscard]] std::uint64_t bytes() const { return ref_at(capacity()); }
};

}  // namespace lockstep::detail
