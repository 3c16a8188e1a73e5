// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MapTree is the index of a Map: a B+tree of references to entries. Each entry has its own block and never moves.
///
/// No node is empty. A node that is less than a quarter full is merged with a sibling if both fit in one node. Entries
/// are never redistributed between siblings, so erasing never allocates.
///
/// A map starts without a tree: its root is a MapList. The entry that does not fit in the list replaces it by a leaf.
/// The map then keeps its tree until it is empty.

#ifdef __SSE2__
#include <emmintrin.h>
#endif

#include <span>

#include "lockstep/detail/key.hpp"
#include "lockstep/detail/prefetch_line.hpp"
#include "lockstep/detail/probe.hpp"

namespace lockstep::detail {

/// The nodes of Map's B+tree. A node is an array of references, each with a label. Unused slots are zero.
///
/// * A leaf refers to entries, in key order. A label is an odd byte from the key's hash. A lookup compares labels
/// first,
///   so it usually reads only one entry. FPTree (Oukid et al., SIGMOD 2016) calls such a label a fingerprint.
/// * An inner node refers to children. A label is a lower bound of the child's keys. Searches ignore the first label.
///
/// A node of the B+ tree that implements Map. Every function that modifies a node first copies it to the undo log, so
/// that a failed handler can be rolled back.
template <class Label, std::uint32_t Capacity>
struct MapNode {
  static constexpr std::uint32_t capacity = Capacity;

  std::uint32_t count;
  std::uint32_t level;  ///< Height in the tree; 0 for a leaf.
  BlockRef prev;        ///< `prev` and `next` connect adjacent leaves. Both are null in inner nodes.
  BlockRef next;
  Label labels[Capacity];
  BlockRef refs[Capacity];

  /// Saves the count, the labels, and the references from `index` to `end`.
  [[gnu::always_inline]] void save(std::uint32_t index, std::uint32_t end) {
    const bool is_one_range = index < 16;  // One undo entry is cheaper than two.
    const void* const to = is_one_range ? static_cast<const void*>(refs + end) : labels + end;
    const auto bytes = static_cast<std::size_t>(static_cast<const std::byte*>(to) - reinterpret_cast<std::byte*>(this));
    // Maps inside other containers often have only a few entries.
    if (is_one_range && padded_bytes(bytes) == 80) return Arena::current_unchecked().before_fixed_write<5>(this, bytes);
    Arena::current_unchecked().before_aligned_write(this, bytes);
    if (!is_one_range) record_write(refs + index, end - index);
  }
  void insert(std::uint32_t index, Label label, BlockRef ref) {
    save(index, count + 1);
    if (index != count) {
      relocate(labels + index + 1, labels + index, count - index);
      relocate(refs + index + 1, refs + index, count - index);
    }
    clear_padding_of(*std::construct_at(labels + index, std::move(label)));
    refs[index] = ref;
    ++count;
  }
  void erase(std::uint32_t index) {
    save(index, count);
    destroy(labels + index, 1);
    if (index != --count) {
      relocate(labels + index, labels + index + 1, count - index);
      relocate(refs + index, refs + index + 1, count - index);
    }
    zero(labels + count, 1);
    zero(refs + count, 1);
  }
  /// Moves the labels and references from index `first` onwards to the end of `to`.
  void move_tail(std::uint32_t first, MapNode& to) {
    record_write(this, 1);
    record_write(&to, 1);
    const std::uint32_t moved = count - first;
    relocate(to.labels + to.count, labels + first, moved);
    relocate(to.refs + to.count, refs + first, moved);
    zero(labels + first, moved);
    zero(refs + first, moved);
    to.count += moved;
    count = first;
  }
};

using MapLeaf = MapNode<std::uint8_t, 48>;
static_assert(sizeof(MapLeaf) == 256 && offsetof(MapLeaf, labels) == 16 && offsetof(MapLeaf, refs) == 64);

/// The root of a small map: the references to its entries, in key order. Unused slots are zero.
struct MapList {
  static constexpr std::uint32_t capacity = 8;

  BlockRef refs[capacity];
};
static_assert(sizeof(MapList) == 32);

/// The leaf in the position of an entry of a MapList. It holds no entry, so such a position never counts as cached, and
/// the iterators of a tree need no test for a list.
inline constexpr MapLeaf no_map_leaf{};

/// Returns a mask with bit i set if entry i of the leaf has the given label (one byte of the hash of the entry's key).
/// `label` must not be 0, which marks an unused slot.
[[nodiscard, gnu::always_inline]] inline std::uint64_t match_labels(const MapLeaf& leaf, std::uint8_t label) {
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
  return std::max(8U, static_cast<std::uint32_t>(496 / (key_bytes + sizeof(BlockRef))));
}
template <class K>
using MapInner = MapNode<K, map_inner_capacity(sizeof(K))>;

/// True for an integer or enum of at most 64 bits. std::is_scalar would depend on the compiler's options for Int128.
template <class K>
inline constexpr bool is_word_key = std::is_scalar_v<K> && !std::is_floating_point_v<K> && sizeof(K) <= 8;

/// The traits of a key in a Map that is sorted in descending order.
template <class K>
struct DescendingKeyTraits : KeyTraits<K> {
  [[nodiscard]] static bool less(KeyArg<K> a, KeyArg<K> b) { return KeyTraits<K>::less(b, a); }
};

/// Counts the keys in a sorted array of at most 127 that are <= `key`. Uses a binary search without branches on the
/// keys, whose steps are powers of two (Shar's method: Knuth, TAOCP volume 3, section 6.2.1).
template <class Traits, class K>
[[nodiscard, gnu::always_inline]] inline std::size_t count_up_to(const K* keys, std::size_t count, KeyArg<K> key) {
  if (count == 0) return 0;
  const auto advance = [&](std::size_t at, std::size_t to) __attribute__((always_inline)) {
    const bool passes = !Traits::less(key, Traits::view(keys[to - 1]));
    return __builtin_expect_with_probability(passes, 1, 0.5) ? to : at;
  };
  const int steps = 63 ^ __builtin_clzll(count);
  std::size_t at = advance(0, count + 1 - (std::size_t{1} << steps));
  if constexpr (is_word_key<K>) {  // Unrolled, a step takes three instructions.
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

/// Incremented whenever a Map on this thread frees a leaf or is moved. An iterator's cached leaf pointer is valid only
/// while this counter is unchanged. If is_test_build, each erase increments it too.
inline constinit thread_local std::uint64_t map_leaf_removals = 0;

/// Returns the key of an entry. An entry of another type has its own overload.
template <class K, class V>
[[nodiscard, gnu::always_inline]] inline KeyArg<K> key_in(const std::pair<const K, V>& entry) {
  return KeyTraits<K>::view(entry.first);
}

/// The value of an entry is its member `second`. An entry without a member `first` has its key inside that value.
template <class K, class V, bool is_descending = false, class EntryType = std::pair<const K, V>>
class MapTree {
  using Traits = std::conditional_t<is_descending, DescendingKeyTraits<K>, KeyTraits<K>>;
  using Key = KeyArg<K>;
  using Inner = MapInner<K>;

 public:
  using Entry = EntryType;
  static constexpr bool is_ordered = true;

  /// Identifies an entry, or the end if `ref` is null. The other fields cache the entry's location in the tree.
  struct Position {
    BlockRef ref = {};
    std::uint32_t index = 0;
    const MapLeaf* leaf = nullptr;
    std::uint64_t leaf_removals = 0;
  };

  /// The result of a search for a key: its entry, or else what insert() needs. It fits in two registers.
  struct Place {
    BlockRef ref = {};  ///< Null if the key is absent.
    /// In the leaf or list. Not set for a key that is absent from a tree and has_bytewise_equality.
    std::uint32_t index = 0;
    const MapLeaf* leaf = &no_map_leaf;
  };

  [[nodiscard]] static constexpr std::size_t block_bytes() { return sizeof(Entry); }
  [[nodiscard]] static Entry& entry(BlockRef ref) { return *block_at<Entry>(ref); }
  [[nodiscard]] std::size_t size() const { return size_; }

  [[nodiscard]] Place find_place(Key key) const {
    if (!has_tree()) return locate_in_list(key);
    return Arena::is_current_contiguous() ? locate<true>(key) : locate<false>(key);
  }
  /// Returns the position of an entry that find_place() has found.
  [[nodiscard]] static Position position_of(Place found) {
    return {found.ref, found.index, found.leaf, map_leaf_removals};
  }
  [[nodiscard]] Position find(Key key) const {
    const Place place = find_place(key);
    return place.ref.is_null() ? Position{} : position_of(place);
  }
  [[nodiscard]] Position lower_bound(Key key) const {
    if (!has_tree()) return position_in_list(locate_in_list(key).index);
    const MapLeaf& leaf = descend(key);
    return position_from(leaf, rank(leaf, key));
  }
  [[nodiscard]] Position upper_bound(Key key) const {
    const Position at = lower_bound(key);
    return !at.ref.is_null() && has_key(at.ref, key) ? next(at) : at;
  }

  void start_probe(Probe& probe, Key key) const {
    probe.set_key(key);
    probe.at = bytes_at<true>(root_);
    probe.advance = probe_node<true>;
    prefetch_line(probe.at);
    if (!has_tree()) [[unlikely]]
      probe.advance = probe_list;
  }
  void run_probes(std::span<const std::remove_cvref_t<Key>> keys) const {
    if (!has_tree()) return;
    Probe storage[probe_group_size];
    const std::span probes(storage, keys.size());
    for (std::size_t i = 0; i != keys.size(); ++i) {
      probes[i].set_key(keys[i]);
      probes[i].at = bytes_at<false>(root_);
    }
    // All leaves have the same depth.
    for (std::uint32_t levels = level_of(root_) + 1; levels != 0; --levels) {
      for (Probe& probe : probes) probe_node<false>(probe);
    }
    for (Probe& probe : probes) {
      if (probe.advance != nullptr) probe_entry(probe);
    }
  }

  /// Returns the first entry whose key does not satisfy `is_before`, as std::partition_point does.
  [[nodiscard]] Position partition_point(const auto& is_before) const {
    if (!has_tree()) return size_ == 0 ? Position{} : position_in_list(count_before(list().refs, size_, is_before));
    BlockRef node = root_;
    while (level_of(node) != 0) {
      const Inner& inner = inner_at(node);
      node =
          inner.refs[std::partition_point(inner.labels + 1, inner.labels + inner.count, is_before) - inner.labels - 1];
    }
    const MapLeaf& leaf = leaf_at(node);
    return position_from(leaf, count_before(leaf.refs, leaf.count, is_before));
  }

  /// Returns the current position of an entry. Traps if the entry is not in the tree.
  [[nodiscard]] Position checked(Position at) const {
    require_not_reused(at);
    return is_cached(at) ? at : position_of(find_entry(at.ref));
  }
  [[nodiscard]] Position first() const { return has_tree() ? position(leaf_at(first_), 0) : position_in_list(0); }
  [[nodiscard]] Position next(Position at) const {
    require_not_reused(at);
    if (!is_cached(at)) {
      at = position_of(find_entry(at.ref));
      if (!has_tree()) return position_in_list(at.index + 1);
    }
    return position_from(*at.leaf, at.index + 1);
  }
  [[nodiscard]] Position previous(Position at) const {
    if (!at.ref.is_null()) at = checked(at);
    if (!has_tree()) {
      const std::uint32_t index = at.ref.is_null() ? size_ : at.index;
      require(index != 0, before_begin);
      return position_in_list(index - 1);
    }
    if (at.index != 0) return position(*at.leaf, at.index - 1);
    const BlockRef leaf = at.ref.is_null() ? last_ : at.leaf->prev;
    require(!leaf.is_null(), before_begin);
    return position(leaf_at(leaf), leaf_at(leaf).count - 1);
  }

  /// Adds an entry at the place where find_place() has missed its key. The tree must not have changed since.
  Position insert(BlockRef ref, Place place) {
    if (!has_tree()) return position_of(insert_in_list(ref, place.index));
    auto& leaf = const_cast<MapLeaf&>(*place.leaf);
    if (leaf.count == MapLeaf::capacity) return split_and_insert(ref);
    const Key key = key_of(ref);
    if constexpr (has_bytewise_equality) {
      const bool is_last = leaf.next.is_null() && Traits::less(key_of(leaf.refs[leaf.count - 1]), key);
      place.index = is_last ? leaf.count : rank(leaf, key);
    }
    leaf.insert(place.index, label_of(key), ref);
    ++size_;
    return position(leaf, place.index);
  }
  /// Returns true if `key` follows all other keys and fits in the last leaf. append() can then replace a search and
  /// insert().
  [[nodiscard]] bool can_append(Key key) const {
    if (!has_tree()) return false;
    const MapLeaf& leaf = leaf_at(last_);
    return leaf.count < MapLeaf::capacity && Traits::less(key_of(leaf.refs[leaf.count - 1]), key);
  }
  Position append(BlockRef ref) {
    MapLeaf& leaf = leaf_at(last_);
    leaf.insert(leaf.count, label_of(key_of(ref)), ref);
    ++size_;
    return position(leaf, leaf.count - 1);
  }
  /// Removes an entry from the tree, but does not free it. The leaf and index cached in `at` must be current, which
  /// checked() ensures.
  void erase(Position at) {
    if constexpr (is_test_build) ++map_leaf_removals;
    if (!has_tree()) return erase_from_list(at.index);
    auto& leaf = const_cast<MapLeaf&>(*at.leaf);
    leaf.erase(at.index);
    --size_;
    if (size_ == 0)
      return Arena::current_unchecked().free_inline(take().root_, sizeof(MapLeaf), offsetof(MapLeaf, labels));
    if (leaf.count < MapLeaf::capacity / 4 && first_ != root_) shrink(key_of(at.ref));
  }
  /// Frees all nodes, and calls `free_entry(ref)` for each entry.
  void free_all(auto free_entry) const noexcept {
    if (root_.is_null()) return;
    ++map_leaf_removals;
    if (has_tree()) return free_subtree(root_, free_entry);
    for (std::uint32_t i = size_; i-- > 0;) free_entry(list().refs[i]);
    free_block(root_, sizeof(MapList));
  }
  /// Returns the contents and leaves this tree empty.
  MapTree take() noexcept {
    ++map_leaf_removals;
    return std::exchange(*this, {});
  }

 private:
  // True if equal keys have equal hashes, so that find() can rule out a key by its hash alone. False for the structs of
  // an application: their operator< may ignore some fields, so equivalent keys may have different hashes.
  static constexpr bool has_bytewise_equality = is_word_key<K> || is_text_key<K> || !HasOwnKey<Entry>;
  static constexpr const char* before_begin = "Map iterator was decremented past begin()";
  static constexpr const char* erased_entry = "Map iterator refers to an erased entry, or its Map has moved";

  struct Step {
    Inner* parent;
    std::uint32_t child;
    [[nodiscard]] BlockRef ref() const { return parent->refs[child]; }
  };
  struct Path {  // The steps from the root to a leaf.
    Step steps[32];
    std::uint32_t depth = 0;
  };

  [[nodiscard, gnu::always_inline]] bool has_tree() const { return !first_.is_null(); }
  [[nodiscard, gnu::always_inline]] MapList& list() const { return *block_at<MapList>(root_); }
  [[nodiscard, gnu::always_inline]] static MapLeaf& leaf_at(BlockRef ref) { return *block_at<MapLeaf>(ref); }
  [[nodiscard]] static Inner& inner_at(BlockRef ref) { return *block_at<Inner>(ref); }
  [[nodiscard]] static std::uint32_t level_of(BlockRef node) {
    return block_at<std::uint32_t>(node)[offsetof(MapLeaf, level) / sizeof(std::uint32_t)];
  }
  [[nodiscard]] static decltype(auto) key_of(BlockRef ref) { return key_in(entry(ref)); }
  [[nodiscard]] static std::uint8_t label_of(Key key) {
    if constexpr (is_word_key<K>) {  // Without the square, keys that are 16 apart would often collide.
      const auto mixed = static_cast<std::uint32_t>(static_cast<std::uint64_t>(key) * 0x9E3779B97F4A7C15U >> 32U);
      return static_cast<std::uint8_t>(mixed * mixed >> 24U | 1U);
    }
    return static_cast<std::uint8_t>(Traits::hash(key) >> 56 | 1U);
  }
  [[nodiscard]] static bool is_same_key(Key a, Key b) {
    if constexpr (has_bytewise_equality) return a == b;
    return !Traits::less(a, b) && !Traits::less(b, a);
  }
  [[nodiscard]] static bool has_key(BlockRef ref, Key key) { return is_same_key(key_of(ref), key); }
  /// Counts the entries at the start of `refs` whose keys satisfy `is_before`.
  [[nodiscard, gnu::always_inline]] static std::uint32_t count_before(const BlockRef* refs, std::uint32_t count,
                                                                      const auto& is_before) {
    const auto has_key_before = [&](BlockRef ref) { return is_before(key_of(ref)); };
    return static_cast<std::uint32_t>(std::partition_point(refs, refs + count, has_key_before) - refs);
  }
  /// Counts the keys of a leaf that are < `key`.
  [[nodiscard]] static std::uint32_t rank(const MapLeaf& leaf, Key key) {
    return count_before(leaf.refs, leaf.count, [&](Key other) { return Traits::less(other, key); });
  }
  [[nodiscard]] static Position position(const MapLeaf& leaf, std::uint32_t index) {
    return {leaf.refs[index], index, &leaf, map_leaf_removals};
  }
  /// Like position(), but continues in the next leaf if `index` is past the last entry.
  [[nodiscard]] static Position position_from(const MapLeaf& leaf, std::uint32_t index) {
    if (index < leaf.count) return position(leaf, index);
    return leaf.next.is_null() ? Position{} : position(leaf_at(leaf.next), 0);
  }
  /// Returns true if an entry is still at the leaf and index in `at`. Traps at the end.
  [[nodiscard, gnu::always_inline]] static bool is_cached(const Position& at) {
    require(!at.ref.is_null(), "Map iterator is at the end");
    return at.leaf_removals == map_leaf_removals && at.leaf->refs[at.index] == at.ref;
  }
  /// Traps in a quarantine if the entry at `at` has been erased, even if a new entry has taken its block.
  [[gnu::always_inline]] static void require_not_reused([[maybe_unused]] const Position& at) {
    if constexpr (is_test_build) {
      const bool is_known = !at.ref.is_null() && at.leaf_removals != 0;
      require(!is_known || !quarantine::is_freed_since(&entry(at.ref), at.leaf_removals), erased_entry);
    }
  }
  /// Searches for an entry. Traps if it is not in the map.
  [[nodiscard, gnu::noinline]] Place find_entry(BlockRef ref) const {
    if (!has_tree()) {
      for (std::uint32_t index = 0; index < size_; ++index) {
        if (list().refs[index] == ref) return {ref, index};
      }
    }
    return find_entry_by_key(ref);
  }
  [[nodiscard, gnu::noinline]] Place find_entry_by_key(BlockRef ref) const {
    const Position found = lower_bound(key_of(ref));
    require(found.ref == ref, erased_entry);
    return {ref, found.index, found.leaf};
  }

  // A map without a tree.

  [[nodiscard]] Position position_in_list(std::uint32_t index) const {
    return index < size_ ? Position{list().refs[index], index, &no_map_leaf, is_test_build ? map_leaf_removals : 0}
                         : Position{};
  }
  [[nodiscard, gnu::noinline]] Place locate_in_list(Key key) const {
    if (size_ == 0) return {};
    const BlockRef* const refs = list().refs;
    const std::uint32_t index = count_before(refs, size_, [&](Key other) { return Traits::less(other, key); });
    const bool is_found = index < size_ && !Traits::less(key, key_of(refs[index]));
    return {is_found ? refs[index] : BlockRef{}, index};
  }
  [[gnu::noinline]] Place insert_in_list(BlockRef ref, std::uint32_t index) {
    if (size_ == MapList::capacity) return replace_list(ref, index);
    if (size_ == 0) {
      root_ = Arena::current().allocate_inline(sizeof(MapList), sizeof ref);
    } else {
      record_write<0>(&list());
    }
    BlockRef* const refs = list().refs;
    BlockRef carried = ref;
    ++size_;
    for (std::uint32_t i = index; i < size_; ++i) std::swap(carried, refs[i]);
    return {ref, index};
  }
  /// Replaces the full list by a leaf that also holds `ref`.
  [[gnu::noinline]] Place replace_list(BlockRef ref, std::uint32_t index) {
    first_ = last_ = allocate_block(sizeof(MapLeaf), offsetof(MapLeaf, refs) + sizeof(MapList) + sizeof ref);
    MapLeaf& leaf = leaf_at(first_);
    ++size_;
    leaf.count = size_;
    for (std::uint32_t i = 0; i < leaf.count; ++i) {
      leaf.refs[i] = i == index ? ref : list().refs[i < index ? i : i - 1];
      leaf.labels[i] = label_of(key_of(leaf.refs[i]));
    }
    free_block(std::exchange(root_, first_), sizeof(MapList));
    return {ref, index, &leaf};
  }
  [[gnu::noinline]] void erase_from_list(std::uint32_t index) {
    if (size_ == 1)
      return Arena::current().free_inline(std::exchange(*this, {}).root_, sizeof(MapList), sizeof(BlockRef));
    record_write<0>(&list());
    BlockRef* const refs = list().refs;
    BlockRef carried;
    for (std::uint32_t i = size_; i-- > index;) std::swap(carried, refs[i]);
    --size_;
  }
  /// A list has no labels, so its probe loads the start of each entry.
  static void probe_list(Probe& probe) {
    probe.advance = nullptr;
    for (const BlockRef ref : static_cast<const MapList*>(probe.at)->refs) prefetch_line(bytes_at<true>(ref));
  }

  // A map with a tree.

  template <bool is_contiguous>
  [[nodiscard, gnu::always_inline]] static std::byte* bytes_at(BlockRef ref) {
    return is_contiguous ? Arena::current_base() + std::uint64_t{ref.units} * 16 : block_at<std::byte>(ref);
  }
  template <bool is_contiguous>
  [[nodiscard, gnu::noinline]] Place locate(Key key) const {
    // Such keys are usually IDs that start with a time, so a new one follows all others.
    if constexpr (is_one_of<K, Int128, UInt128>) {
      const MapLeaf& last = leaf_at(last_);
      if (Traits::less(key_of(last.refs[last.count - 1]), key)) return {.index = last.count, .leaf = &last};
    }
    MapLeaf& leaf = descend<is_contiguous>(key);
    for (std::uint64_t matches = match_labels(leaf, label_of(key)); matches != 0; matches &= matches - 1) {
      const auto index = static_cast<std::uint32_t>(__builtin_ctzll(matches));
      const BlockRef ref = leaf.refs[index];
      const auto& found = *reinterpret_cast<const Entry*>(bytes_at<is_contiguous>(ref));
      if (is_same_key(key_in(found), key)) return {ref, index, &leaf};
    }
    if constexpr (has_bytewise_equality) {
      return {.leaf = &leaf};
    } else {
      const std::uint32_t index = rank(leaf, key);
      const bool is_found = index < leaf.count && !Traits::less(key, key_of(leaf.refs[index]));
      return {is_found ? leaf.refs[index] : BlockRef{}, index, &leaf};
    }
  }
  /// Starts loading a part of a node into the cache, so that a search waits for memory only once. The search itself
  /// reads the line at `begin`, or an earlier call has loaded it.
  template <std::size_t begin, std::size_t end>
  [[gnu::always_inline]] static void prefetch(const std::byte* node) {
    for (std::size_t at = begin + 64; at < end; at += 64) prefetch_line(node + at);
    prefetch_line(node + end - 1);
  }
  /// Returns the leaf whose range contains `key`.
  template <bool is_contiguous = false>
  [[gnu::always_inline]] MapLeaf& descend(Key key, Path* path = nullptr) const {
    std::byte* node = bytes_at<is_contiguous>(root_);
    prefetch_line(node + offsetof(MapLeaf, refs));
    for (std::uint32_t level = reinterpret_cast<const std::uint32_t*>(node)[offsetof(MapLeaf, level) / 4];
         level != 0;) {
      auto& inner = *reinterpret_cast<Inner*>(node);
      const std::size_t child = count_up_to<Traits>(inner.labels + 1, inner.count - 1, key);
      if (path != nullptr) path->steps[path->depth++] = {&inner, static_cast<std::uint32_t>(child)};
      node = bytes_at<is_contiguous>(inner.refs[child]);
      prefetch<0, sizeof(MapLeaf)>(node);
      if (--level != 0) prefetch<sizeof(MapLeaf), sizeof(Inner)>(node);
    }
    return *reinterpret_cast<MapLeaf*>(node);
  }
  struct ProbeTraits : Traits {
    [[nodiscard]] static bool less(Key a, Key b) {
      if constexpr (std::is_integral_v<K> || is_text_key<K>) {
        return Traits::less(a, b);
      } else {
        return is_descending ? compare_fields(b, a) < 0 : compare_fields(a, b) < 0;
      }
    }
  };
  template <bool is_contiguous>
  static void probe_node(Probe& probe) {
    const Key key = probe.key<std::remove_cvref_t<Key>>();
    if (const auto& leaf = *static_cast<const MapLeaf*>(probe.at); leaf.level == 0) {
      probe.advance = nullptr;
      const std::uint64_t matches = match_labels(leaf, label_of(key));
      if (matches == 0) return;
      probe.at = bytes_at<is_contiguous>(leaf.refs[__builtin_ctzll(matches)]);
      prefetch_bytes(probe.at, sizeof(Entry));
      if constexpr (!std::is_trivially_copyable_v<K> || !std::is_trivially_copyable_v<V>) probe.advance = probe_entry;
      return;
    }
    const auto& inner = *static_cast<const Inner*>(probe.at);
    probe.at = bytes_at<is_contiguous>(inner.refs[count_up_to<ProbeTraits>(inner.labels + 1, inner.count - 1, key)]);
    if (inner.level == 1) return prefetch_bytes(probe.at, sizeof(MapLeaf));
    prefetch_bytes(probe.at, sizeof(Inner));
  }
  static void probe_entry(Probe& probe) {
    probe.advance = nullptr;
    if constexpr (HasOwnKey<Entry>) prefetch_strings(static_cast<const Entry*>(probe.at)->first);
    prefetch_strings(static_cast<const Entry*>(probe.at)->second);
  }
  /// Makes two leaves adjacent. A null reference stands for an end of the list.
  void connect(BlockRef left, BlockRef right) {
    (left.is_null() ? first_ : writable(leaf_at(left).next)) = right;
    (right.is_null() ? last_ : writable(leaf_at(right).prev)) = left;
  }

  /// Inserts `ref` into `node`, with its search key or key fingerprint (`label`). If `node` is full,
  /// splits it and returns the new right sibling. When appending to the last node of a level, the split leaves `node`
  /// full instead of half full, so that ascending inserts waste no space.
  template <class Node, class Label>
  static BlockRef insert_or_split(Node& node, std::uint32_t index, Label label, BlockRef ref, bool is_last) {
    if (node.count < Node::capacity) {
      node.insert(index, std::move(label), ref);
      return {};
    }
    const std::uint32_t kept = is_last && index == node.count ? node.count : node.count / 2;
    const BlockRef right_ref = allocate_block(sizeof(Node));
    Node& right = *block_at<Node>(right_ref);
    node.move_tail(kept, right);
    right.level = node.level;
    (index < kept ? node : right).insert(index < kept ? index : index - kept, std::move(label), ref);
    return right_ref;
  }
  /// Adds an entry whose leaf is full. Only this case needs the path to the leaf, so it searches again.
  [[gnu::noinline]] Position split_and_insert(BlockRef ref) {
    const Key key = key_of(ref);
    Path path;
    MapLeaf& leaf = descend(key, &path);
    const BlockRef leaf_ref = path.depth == 0 ? root_ : path.steps[path.depth - 1].ref();
    const std::uint32_t index = rank(leaf, key);
    const BlockRef right = insert_or_split(leaf, index, label_of(key), ref, leaf_ref == last_);
    ++size_;
    if (right.is_null()) return position(leaf, index);  // Only if the order of the keys is inconsistent.
    connect(right, leaf.next);
    connect(leaf_ref, right);
    add_leaf(path, right);
    return index < leaf.count ? position(leaf, index) : position(leaf_at(right), index - leaf.count);
  }
  /// Adds `right` as the next sibling of the leaf at the end of `path`, splitting parents as needed.
  void add_leaf(Path& path, BlockRef right) {
    const bool is_last = right == last_;
    K bound = Traits::make(key_of(leaf_at(right).refs[0]));
    while (path.depth != 0) {
      const auto [parent, child] = path.steps[--path.depth];
      right = insert_or_split(*parent, child + 1, std::move(bound), right, is_last);
      if (right.is_null()) return;
      bound = std::move(inner_at(right).labels[0]);
    }
    LOCKSTEP_ASSERT(level_of(root_) < std::size(path.steps), "a Map's tree must not be deeper than Path::steps allows");
    const BlockRef ref = allocate_block(sizeof(Inner));
    Inner& root = inner_at(ref);
    root.insert(0, make_element<K>(), root_);
    root.insert(1, std::move(bound), right);
    root.level = level_of(root_) + 1;
    root_ = ref;
  }

  /// Removes empty nodes and merges sparse nodes on the path to `key`.
  [[gnu::noinline]] void shrink(Key key) {
    Path path;
    descend(key, &path);
    bool removed = path.depth != 0 && remove_if_sparse<MapLeaf>(path.steps[--path.depth]);
    while (removed && path.depth != 0) removed = remove_if_sparse<Inner>(path.steps[--path.depth]);
    while (level_of(root_) != 0 && inner_at(root_).count == 1) {
      free_inner(std::exchange(root_, inner_at(root_).refs[0]));
    }
  }
  /// Removes a child if it is empty, or merges it with a sibling if it is sparse. Returns true if a node was freed.
  template <class Node>
  bool remove_if_sparse(Step step) {
    Inner& parent = *step.parent;
    const auto child = [&](std::uint32_t index) -> Node& { return *block_at<Node>(parent.refs[index]); };
    std::uint32_t at = step.child;
    if (child(at).count != 0) {
      if (child(at).count >= Node::capacity / 4 || parent.count == 1) return false;
      at = std::max(at, 1U);
      if (child(at - 1).count + child(at).count >= Node::capacity) return false;
      if constexpr (std::is_same_v<Node, Inner>) swap_saved(child(at).labels[0], parent.labels[at]);
      child(at).move_tail(0, child(at - 1));
    }
    if constexpr (std::is_same_v<Node, MapLeaf>) {
      connect(child(at).prev, child(at).next);
      ++map_leaf_removals;
    }
    const BlockRef ref = parent.refs[at];
    parent.erase(at);
    free_block(ref, sizeof(Node));
    return true;
  }

  static void free_inner(BlockRef ref) noexcept {
    destroy(inner_at(ref).labels, inner_at(ref).count);
    free_block(ref, sizeof(Inner));
  }
  /// Frees the blocks in descending key order. Free lists are last in, first out, so later allocations get the blocks
  /// back in ascending order.
  static void free_subtree(BlockRef ref, auto free_entry) noexcept {
    if (level_of(ref) == 0) {
      for (std::uint32_t i = leaf_at(ref).count; i-- > 0;) free_entry(leaf_at(ref).refs[i]);
      return free_block(ref, sizeof(MapLeaf));
    }
    for (std::uint32_t i = inner_at(ref).count; i-- > 0;) free_subtree(inner_at(ref).refs[i], free_entry);
    free_inner(ref);
  }

  BlockRef root_;
  BlockRef first_;  // first_ and last_ are the leftmost and rightmost leaves, or null if there is no tree.
  BlockRef last_;
  std::uint32_t size_ = 0;
};

}  // namespace lockstep::detail
