// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The nodes of Map's B+tree. A node is an array of links, each with a label. Unused slots are zero.
///
/// * A leaf links to entries, in key order. A label is one byte of the key's hash. A lookup compares labels first, so
///   it usually reads only one entry. FPTree (Oukid et al., SIGMOD 2016) calls such a label a fingerprint.
/// * An inner node links to children. A label is a lower bound of the child's keys. Searches ignore the first label.

#ifdef __SSE2__
#include <emmintrin.h>
#endif

#include "lockstep/detail/key.hpp"

namespace lockstep::detail {

/// A node of the B+ tree that implements Map. Every function that modifies a node first copies it to the undo log, so
/// that a failed handler can be rolled back.
template <class Label, std::uint32_t Capacity>
struct MapNode {
  static constexpr std::uint32_t capacity = Capacity;

  std::uint32_t count;
  std::uint32_t level;  ///< Height in the tree; 0 for a leaf.
  Link prev;            ///< `prev` and `next` link adjacent leaves. Both are null in inner nodes.
  Link next;
  Label labels[Capacity];
  Link links[Capacity];

  /// Starts loading the node into the cache, so that a search waits for memory only once.
  [[gnu::always_inline]] void prefetch() const {
    const auto* const bytes = reinterpret_cast<const std::byte*>(this);
    for (std::size_t at = 0; at < sizeof *this; at += 64) __builtin_prefetch(bytes + at);
    __builtin_prefetch(bytes + sizeof *this - 1);
  }
  void insert(std::uint32_t index, Label label, Link link) {
    record_write(this, 1);
    relocate(labels + index + 1, labels + index, count - index);
    relocate(links + index + 1, links + index, count - index);
    std::construct_at(labels + index, std::move(label));
    links[index] = link;
    ++count;
  }
  void erase(std::uint32_t index) {
    record_write(this, 1);
    destroy(labels + index, 1);
    --count;
    relocate(labels + index, labels + index + 1, count - index);
    relocate(links + index, links + index + 1, count - index);
    zero(labels + count, 1);
    zero(links + count, 1);
  }
  /// Moves the labels and links from index `first` onwards to the end of `to`.
  void move_tail(std::uint32_t first, MapNode& to) {
    record_write(this, 1);
    record_write(&to, 1);
    const std::uint32_t moved = count - first;
    relocate(to.labels + to.count, labels + first, moved);
    relocate(to.links + to.count, links + first, moved);
    zero(labels + first, moved);
    zero(links + first, moved);
    to.count += moved;
    count = first;
  }
};

using MapLeaf = MapNode<std::uint8_t, 48>;
static_assert(sizeof(MapLeaf) == 256 && offsetof(MapLeaf, labels) == 16 && offsetof(MapLeaf, links) == 64);

/// Returns a mask with bit i set if entry i of the leaf has the given label (one byte of the hash of the entry's key).
[[nodiscard]] inline std::uint64_t match_labels(const MapLeaf& leaf, std::uint8_t label) {
  std::uint64_t matches = 0;
#ifdef __SSE2__
  for (std::uint32_t i = 0; i < MapLeaf::capacity; i += 16) {
    const __m128i labels = _mm_loadu_si128(reinterpret_cast<const __m128i*>(leaf.labels + i));
    const __m128i equal = _mm_cmpeq_epi8(labels, _mm_set1_epi8(static_cast<char>(label)));
    matches |= static_cast<std::uint64_t>(_mm_movemask_epi8(equal)) << i;
  }
#else
  for (std::uint32_t i = 0; i < MapLeaf::capacity; ++i) matches |= std::uint64_t{leaf.labels[i] == label} << i;
#endif
  return matches & ((std::uint64_t{1} << leaf.count) - 1);
}

/// Returns the number of children for which an inner node takes about 512 bytes.
[[nodiscard]] constexpr std::uint32_t map_inner_capacity(std::size_t key_bytes) {
  return std::max(8U, static_cast<std::uint32_t>(496 / (key_bytes + sizeof(Link))));
}
template <class K>
using MapInner = MapNode<K, map_inner_capacity(sizeof(K))>;

/// Counts the keys in a sorted array that are <= `key`, using a branchless search.
template <class K>
[[nodiscard]] std::uint32_t count_up_to(const K* keys, std::uint32_t count, KeyArg<K> key) {
  const auto passes = [&](std::uint32_t index) {
    return static_cast<std::uint32_t>(!KeyTraits<K>::less(key, KeyTraits<K>::view(keys[index])));
  };
  std::uint32_t at = 0;
  if constexpr (std::is_scalar_v<K>) {
    // The first scan finds the group of 8 keys that contains the result, and the second scans that group. Unlike in a
    // binary search, the comparisons are independent, so the CPU can overlap them.
    constexpr std::uint32_t window = 8;
    if (count >= window) {
      for (std::uint32_t end = window; end < count; end += window) at += window * passes(end - 1);
      const std::uint32_t first = at = std::min(at, count - window);
#pragma GCC unroll 8
      for (std::uint32_t i = 0; i < window; ++i) at += passes(first + i);
      return at;
    }
  }
  for (; count > 1; count -= count / 2) at += count / 2 * passes(at + count / 2 - 1);
  return count == 0 ? 0 : at + passes(at);
}

}  // namespace lockstep::detail
