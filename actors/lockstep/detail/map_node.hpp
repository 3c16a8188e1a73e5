// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The nodes of Map's B+tree. A node is an array of links, each with a label. Unused slots are zero.
///
/// * A leaf links to entries, in key order. A label is an odd byte from the key's hash. A lookup compares labels first,
///   so it usually reads only one entry. FPTree (Oukid et al., SIGMOD 2016) calls such a label a fingerprint.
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

  /// Saves the count, the labels, and the links from `index` to `end`.
  [[gnu::always_inline]] void save(std::uint32_t index, std::uint32_t end) {
    const bool is_one_range = index < 16;  // One undo entry is cheaper than two.
    const void* const to = is_one_range ? static_cast<const void*>(links + end) : labels + end;
    const auto bytes = static_cast<std::size_t>(static_cast<const std::byte*>(to) - reinterpret_cast<std::byte*>(this));
    // Maps inside other containers often have only a few entries.
    if (is_one_range && padded_bytes(bytes) == 80) return Arena::current_unchecked().before_fixed_write<5>(this, bytes);
    Arena::current_unchecked().before_aligned_write(this, bytes);
    if (!is_one_range) record_write(links + index, end - index);
  }
  void insert(std::uint32_t index, Label label, Link link) {
    save(index, count + 1);
    if (index != count) {
      relocate(labels + index + 1, labels + index, count - index);
      relocate(links + index + 1, links + index, count - index);
    }
    std::construct_at(labels + index, std::move(label));
    links[index] = link;
    ++count;
  }
  void erase(std::uint32_t index) {
    save(index, count);
    destroy(labels + index, 1);
    if (index != --count) {
      relocate(labels + index, labels + index + 1, count - index);
      relocate(links + index, links + index + 1, count - index);
    }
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
/// `label` must not be 0, which marks an unused slot.
[[nodiscard]] inline std::uint64_t match_labels(const MapLeaf& leaf, std::uint8_t label) {
  std::uint64_t matches = 0;
#ifdef __SSE2__
  for (std::uint32_t i = 0; i < MapLeaf::capacity; i += 16) {
    const __m128i labels = _mm_loadu_si128(reinterpret_cast<const __m128i*>(leaf.labels + i));
    const __m128i equal = _mm_cmpeq_epi8(labels, _mm_set1_epi8(static_cast<char>(label)));
    matches |= static_cast<std::uint64_t>(_mm_movemask_epi8(equal)) << i;
    if (i == 0 && leaf.count <= 16) break;
  }
#else
  for (std::uint32_t i = 0; i < MapLeaf::capacity; ++i) matches |= std::uint64_t{leaf.labels[i] == label} << i;
#endif
  return matches;
}

/// Returns the number of children for which an inner node takes about 512 bytes.
[[nodiscard]] constexpr std::uint32_t map_inner_capacity(std::size_t key_bytes) {
  return std::max(8U, static_cast<std::uint32_t>(496 / (key_bytes + sizeof(Link))));
}
template <class K>
using MapInner = MapNode<K, map_inner_capacity(sizeof(K))>;

/// Counts the keys in a sorted array of at most 127 that are <= `key`. Uses a binary search without branches on the
/// keys, whose steps are powers of two (Shar's method: Knuth, TAOCP volume 3, section 6.2.1).
template <class K>
[[nodiscard, gnu::always_inline]] inline std::size_t count_up_to(const K* keys, std::size_t count, KeyArg<K> key) {
  if (count == 0) return 0;
  const auto advance = [&](std::size_t at, std::size_t to) __attribute__((always_inline)) {
    const bool passes = !KeyTraits<K>::less(key, KeyTraits<K>::view(keys[to - 1]));
    return __builtin_expect_with_probability(passes, 1, 0.5) ? to : at;
  };
  const int steps = 63 ^ __builtin_clzll(count);
  std::size_t at = advance(0, count + 1 - (std::size_t{1} << steps));
  if constexpr (std::is_scalar_v<K>) {  // Unrolled, a step takes three instructions.
    // clang-format off
    switch (steps) {
      case 6: at = advance(at, at + 32); [[fallthrough]];
      case 5: at = advance(at, at + 16); [[fallthrough]];
      case 4: at = advance(at, at + 8); [[fallthrough]];
      case 3: at = advance(at, at + 4); [[fallthrough]];
      case 2: at = advance(at, at + 2); [[fallthrough]];
      case 1: at = advance(at, at + 1); [[fallthrough]];
      case 0: break;
      default: __builtin_unreachable();
    }
    // clang-format on
  } else {
    for (std::size_t step = std::size_t{1} << steps; (step /= 2) != 0;) at = advance(at, at + step);
  }
  return at;
}

}  // namespace lockstep::detail
