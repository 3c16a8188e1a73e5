// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The nodes of Map's B+tree. Doubly linked leaves hold the entries. An inner node holds child links and a separator
/// key (a lower bound) for each child except the first. String separators are independent copies.
///
///     leaf    | count, level 0, prev, next | keys[leaf_capacity]      | values[leaf_capacity] |
///     inner   | count, level,   0,    0    | keys[inner_capacity - 1] | children[inner_capacity] |
///
/// Nodes are about 512 bytes, so a search touches few cache lines and an insert needs little undo log. Unused slots are
/// zero.

#include "lockstep/detail/key.hpp"

namespace lockstep::detail {

struct MapNode {
  std::uint32_t count = 0;  ///< Entries in a leaf, or children in an inner node.
  std::uint32_t level = 0;  ///< Height in the tree; 0 for a leaf.
  Link prev;                ///< `prev` and `next` link adjacent leaves. Both are null in inner nodes.
  Link next;
};
static_assert(sizeof(MapNode) == 16);

/// Node layout and operations that move entries. Callers must first save the affected nodes for undo.
template <class K, class V>
struct MapLayout {
  static constexpr std::size_t target_bytes = 512;
  static constexpr std::uint32_t min_entries = 4;

  static consteval std::uint32_t fit(std::size_t bytes, std::size_t entry_bytes) {
    const std::size_t entries = bytes / entry_bytes;
    return entries < min_entries ? min_entries : static_cast<std::uint32_t>(entries);
  }
  static constexpr std::size_t align_up(std::size_t bytes, std::size_t alignment) {
    return (bytes + alignment - 1) / alignment * alignment;
  }

  static constexpr std::uint32_t leaf_capacity = fit(target_bytes - 2 * sizeof(MapNode), sizeof(K) + sizeof(V));
  static constexpr std::uint32_t inner_capacity =
      fit(target_bytes - 2 * sizeof(MapNode) + sizeof(K), sizeof(K) + sizeof(Link));
  static constexpr std::uint32_t leaf_min_count = std::max(1U, leaf_capacity / 4);
  static constexpr std::uint32_t inner_min_count = std::max(2U, inner_capacity / 4);

  static constexpr std::size_t keys_at = align_up(sizeof(MapNode), alignof(K));
  static constexpr std::size_t values_at = align_up(keys_at + leaf_capacity * sizeof(K), alignof(V));
  static constexpr std::size_t leaf_bytes = align_up(values_at + leaf_capacity * sizeof(V), 16);
  static constexpr std::size_t children_at = align_up(keys_at + (inner_capacity - 1) * sizeof(K), alignof(Link));
  static constexpr std::size_t inner_bytes = align_up(children_at + inner_capacity * sizeof(Link), 16);

  static K* keys(MapNode* node) { return reinterpret_cast<K*>(reinterpret_cast<std::byte*>(node) + keys_at); }
  static V* values(MapNode* node) { return reinterpret_cast<V*>(reinterpret_cast<std::byte*>(node) + values_at); }
  static Link* children(MapNode* node) {
    return reinterpret_cast<Link*>(reinterpret_cast<std::byte*>(node) + children_at);
  }
  static std::size_t bytes(const MapNode* node) { return node->level == 0 ? leaf_bytes : inner_bytes; }
  static std::uint32_t capacity(const MapNode* node) { return node->level == 0 ? leaf_capacity : inner_capacity; }
  static std::uint32_t min_count(const MapNode* node) { return node->level == 0 ? leaf_min_count : inner_min_count; }
  static void record_node_write(MapNode* node) { Arena::current().before_write(node, bytes(node)); }

  /// Allocates an empty tree node. The caller can write to it without calling before_write().
  static Link make(std::uint32_t level) {
    const Link link = allocate_block(level == 0 ? leaf_bytes : inner_bytes);
    auto* const node = block_at<MapNode>(link);
    Arena::current().before_write(node, level == 0 ? leaf_bytes : inner_bytes);
    node->level = level;
    return link;
  }

  /// Counts the keys in a sorted array that are < `key` (<= if `or_equal`), using a branchless search.
  template <bool or_equal>
  static std::uint32_t rank(const K* first, std::uint32_t count, KeyArg<K> key) {
    using Traits = KeyTraits<K>;
    const auto before = [key](const K& at) {
      if constexpr (or_equal) {
        return !Traits::less(key, Traits::view(at));
      } else {
        return Traits::less(Traits::view(at), key);
      }
    };
    // Binary search narrows the range to a few windows of 8 keys. Linear scans then find the window and the key in it,
    // because independent comparisons pipeline well. Keys that are expensive to compare use only binary search.
    constexpr bool is_cheap = std::is_integral_v<K> || std::is_enum_v<K>;
    constexpr std::uint32_t window = is_cheap ? 8 : 1;
    constexpr std::uint32_t max_windows = is_cheap ? 8 : 1;
    std::uint32_t at = 0;
    std::uint32_t left = count;
    while (left > window * max_windows) {
      const std::uint32_t half = left / 2;
      at += half * static_cast<std::uint32_t>(before(first[at + half - 1]));  // Multiplying avoids a branch.
      left -= half;
    }
    std::uint32_t passed = 0;
    for (std::uint32_t end = window; end < left; end += window)
      passed += static_cast<std::uint32_t>(before(first[at + end - 1]));
    at += passed * window;
    if (count < window) {
      for (std::uint32_t i = 0; i < count; ++i) at += static_cast<std::uint32_t>(before(first[i]));
      return at;
    }
    at = std::min(at, count - window);  // Move the last window back so that it ends within the array.
    return at + count_before(first + at, before, std::make_integer_sequence<std::uint32_t, window>());
  }

  /// Shifts the elements from `index` right by one and zeroes the vacated slot.
  template <class T>
  static void open_gap(T* first, std::uint32_t count, std::uint32_t index) {
    relocate(first + index + 1, first + index, count - index);
    zero(first + index, 1);
  }
  template <class T>
  static void close_gap(T* first, std::uint32_t count, std::uint32_t index) {
    relocate(first + index, first + index + 1, count - index - 1);
    zero(first + count - 1, 1);
  }
  /// Moves elements to zeroed, non-overlapping slots and zeroes the source.
  template <class T>
  static void move_out(T* to, T* from, std::uint32_t count) {
    relocate(to, from, count);
    zero(from, count);
  }

  /// Moves the entries from index `first` onwards to the empty leaf `right`.
  static void split_leaf(MapNode* left, MapNode* right, std::uint32_t first) {
    const std::uint32_t moved = left->count - first;
    move_out(keys(right), keys(left) + first, moved);
    move_out(values(right), values(left) + first, moved);
    left->count = first;
    right->count = moved;
  }
  /// Moves the children from index `first` onwards to the empty node `right`, and the dividing key to `separator`.
  static void split_inner(MapNode* left, MapNode* right, std::uint32_t first, K* separator) {
    const std::uint32_t moved = left->count - first;
    move_out(separator, keys(left) + first - 1, 1);
    move_out(keys(right), keys(left) + first, moved - 1);
    move_out(children(right), children(left) + first, moved);
    left->count = first;
    right->count = moved;
  }

  /// Appends the entries of `right` to `left`. For inner nodes, the parent's key `separator` also moves into `left`.
  static void merge(MapNode* left, MapNode* right, K* separator) {
    if (left->level == 0) {
      move_out(keys(left) + left->count, keys(right), right->count);
      move_out(values(left) + left->count, values(right), right->count);
    } else {
      move_out(keys(left) + left->count - 1, separator, 1);
      move_out(keys(left) + left->count, keys(right), right->count - 1);
      move_out(children(left) + left->count, children(right), right->count);
    }
    left->count += right->count;
    right->count = 0;
  }

  /// Moves the first `moved` entries of `right` to the end of `left`. For inner nodes, also updates `separator`.
  static void move_left(MapNode* left, MapNode* right, std::uint32_t moved, K* separator) {
    const std::uint32_t rest = right->count - moved;
    if (left->level == 0) {
      shift_left(keys(left) + left->count, keys(right), moved, rest);
      shift_left(values(left) + left->count, values(right), moved, rest);
    } else {
      relocate(keys(left) + left->count - 1, separator, 1);
      relocate(keys(left) + left->count, keys(right), moved - 1);
      relocate(separator, keys(right) + moved - 1, 1);
      relocate(keys(right), keys(right) + moved, rest - 1);
      zero(keys(right) + rest - 1, moved);
      shift_left(children(left) + left->count, children(right), moved, rest);
    }
    left->count += moved;
    right->count = rest;
  }

  /// Moves the last `moved` entries of `left` to the front of `right`. For inner nodes, also updates `separator`.
  static void move_right(MapNode* left, MapNode* right, std::uint32_t moved, K* separator) {
    const std::uint32_t rest = left->count - moved;
    if (left->level == 0) {
      shift_right(keys(right), right->count, keys(left) + rest, moved);
      shift_right(values(right), right->count, values(left) + rest, moved);
    } else {
      relocate(keys(right) + moved, keys(right), right->count - 1);
      relocate(keys(right) + moved - 1, separator, 1);
      relocate(separator, keys(left) + rest - 1, 1);
      relocate(keys(right), keys(left) + rest, moved - 1);
      zero(keys(left) + rest - 1, moved);
      shift_right(children(right), right->count, children(left) + rest, moved);
    }
    left->count = rest;
    right->count += moved;
  }

 private:
  template <class Before, std::uint32_t... is>
  static std::uint32_t count_before(const K* first, const Before& before, std::integer_sequence<std::uint32_t, is...>) {
    return (static_cast<std::uint32_t>(before(first[is])) + ...);
  }
  template <class T>
  static void shift_left(T* to, T* from, std::uint32_t moved, std::uint32_t rest) {
    relocate(to, from, moved);
    relocate(from, from + moved, rest);
    zero(from + rest, moved);
  }
  template <class T>
  static void shift_right(T* to, std::uint32_t to_count, T* from, std::uint32_t moved) {
    relocate(to + moved, to, to_count);
    move_out(to, from, moved);
  }
};

}  // namespace lockstep::detail
