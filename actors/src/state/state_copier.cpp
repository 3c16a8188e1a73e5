// SPDX-License-Identifier: Apache-2.0
#include "actors/src/state/state_copier.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <utility>
#include <vector>

#include "actors/src/state/container_layout.hpp"
#include "actors/src/state/state_reader.hpp"
#include "lockstep/detail/event_log.hpp"

namespace lockstep::detail {
namespace {

template <class T>
T& stored_at(std::byte* bytes) {
  return *reinterpret_cast<T*>(bytes);
}

/// Each relocate function takes bytes that have been copied, but whose references still lead into the old image.
class StateCopier {
 public:
  StateCopier(std::span<const std::byte> image, std::uint32_t depth) : image_(image), depth_(depth) {}

  void copy(const Conversion& how, std::uint64_t at, std::byte* to) {
    std::memcpy(to, old_bytes(at, how.is->bytes), how.is->bytes);
    relocate(how, to);
  }

 private:
  using Step = Conversion::Step;

  /// The layout of a B+ tree, and the functions that relocate the keys of its inner nodes and its entries.
  template <class RelocateKey, class RelocateEntry>
  struct Tree {
    StoredMap& map;
    std::uint64_t key_bytes, entry_bytes;
    RelocateKey relocate_key;
    RelocateEntry relocate_entry;
  };
  struct Move {
    std::uint32_t old_units;
    BlockRef ref;
  };

  static void require(bool holds) {
    if (!holds) throw StateError("the old state is corrupt: a container has an invalid size or reference");
  }
  [[nodiscard]] const std::byte* old_bytes(std::uint64_t at, std::uint64_t count) const {
    require(at <= image_.size() && count <= image_.size() - at);
    return image_.data() + at;
  }
  /// Replaces `ref` by that of a new block of `bytes`, which starts with the first `used_bytes` of the old block.
  /// Returns the new block, or null if `bytes` is 0.
  std::byte* copy_block(BlockRef& ref, std::uint64_t bytes, std::uint64_t used_bytes) {
    require(used_bytes <= bytes && ref.is_null() == (bytes == 0));
    if (bytes == 0) return nullptr;
    const std::byte* const old = old_bytes(ref.offset(), bytes);
    ref = allocate_block(bytes, used_bytes);
    return static_cast<std::byte*>(std::memcpy(block_at<std::byte>(ref), old, used_bytes));
  }
  std::byte* copy_block(BlockRef& ref, std::uint64_t bytes) { return copy_block(ref, bytes, bytes); }

  void relocate(const Conversion& how, std::byte* value) {
    if (how.step == Step::copy) return;
    if (how.step == Step::string) return relocate_string(value);
    if (how.step == Step::structure) {
      for (const Conversion::Part& field : how.parts) relocate(*field.conversion, value + field.new_offset);
      return;
    }
    require_nesting_limit(++depth_);
    relocate_container(how, value);
    --depth_;
  }
  void relocate_string(std::byte* value) {
    auto& text = stored_at<StoredString>(value);
    if (text.size > StoredString::inline_bytes) copy_block(text.data, text.capacity, text.size);
  }
  /// An unused slot is zero, like a value whose containers are all empty. It therefore needs no special case.
  void relocate_container(const Conversion& how, std::byte* value) {
    if (how.step == Step::stream) {
      auto& log = stored_at<StoredStream>(value);
      copy_block(log.data, log.block_bytes);
      return;
    }
    const Conversion& element = *how.parts[0].conversion;
    const std::uint64_t element_bytes = element.is->bytes;
    if (how.step == Step::optional) {
      relocate(element, value);
    } else if (how.step == Step::array) {
      relocate_elements(element, value, how.is->parameter);
    } else if (how.step == Step::vector) {
      auto& list = stored_at<StoredVector>(value);
      relocate_elements(element, copy_block(list.data, list.capacity * element_bytes, list.size * element_bytes),
                        list.size);
    } else if (how.step == Step::ring) {
      auto& queue = stored_at<StoredRing>(value);
      require(queue.log2_capacity < 32);
      const std::uint64_t capacity = queue.capacity();
      relocate_elements(element, copy_block(queue.data, capacity * element_bytes), capacity);
    } else if (how.step == Step::pool) {
      const EntryLayout slot = EntryLayout::of_pool(*how.is.part(0));
      relocate_segments(stored_at<StoredPool>(value).directory, pool_directory_bytes, slot.bytes,
                        [&](std::byte* at) { relocate(element, at + slot.value_at); });
    } else if (StateReader::kind_of(*how.is) == StateReader::Kind::hash_map) {
      relocate_hash_map(how, stored_at<StoredHashMap>(value));
    } else {
      relocate_map(how, &stored_at<StoredMap>(value));
    }
  }
  void relocate_elements(const Conversion& element, std::byte* first, std::uint64_t count) {
    if (element.step == Step::copy) return;
    for (std::uint64_t i = 0; i < count; ++i) relocate(element, first + i * element.is->bytes);
  }
  /// Copies the directory and the segments of a Pool or a HashMap.
  void relocate_segments(BlockRef& directory, std::uint64_t directory_bytes, std::uint64_t slot_bytes,
                         const auto& relocate_slot) {
    if (directory.is_null()) return;
    BlockRef* const segments = &stored_at<BlockRef>(copy_block(directory, directory_bytes));
    for (std::uint32_t number = 0; number < directory_refs; ++number) {
      if (segments[number].is_null()) continue;
      const std::uint64_t count = segment_slots(number);
      std::byte* const slots = copy_block(segments[number], count * slot_bytes);
      for (std::uint64_t i = 0; i < count; ++i) relocate_slot(slots + i * slot_bytes);
    }
  }

  void relocate_hash_map(const Conversion& how, StoredHashMap& table) {
    const EntryLayout layout = EntryLayout::of_map(*how.is, *how.is.part(0), *how.is.part(1));
    std::uint64_t size = 0;
    relocate_segments(table.directory, sizeof(HashDirectory), sizeof(BlockRef), [&](std::byte* bucket) {
      for (BlockRef* ref = &stored_at<BlockRef>(bucket); !ref->is_null();) {
        require(++size <= table.size);
        std::byte* const entry = copy_block(*ref, layout.bytes);
        relocate(*how.parts[0].conversion, entry + layout.key_at);
        relocate(*how.parts[1].conversion, entry + layout.value_at);
        ref = &stored_at<HashNode>(entry).next;
      }
    });
  }

  /// The indexes of a Table follow its map.
  void relocate_map(const Conversion& how, StoredMap* maps) {
    const Conversion& key = *how.parts[how.step == Step::table ? 1 : 0].conversion;
    const Conversion& value = *how.parts[how.step == Step::table ? 0 : 1].conversion;
    const EntryLayout layout = EntryLayout::of_map(*how.is, *how.is.part(0), *how.is.part(1));
    std::vector<Move> rows;
    const auto relocate_key = [&](std::byte* label) { relocate(key, label); };
    const auto relocate_entry = [&, has_indexes = !how.is->indexes.empty()](std::byte* entry, Move move) {
      relocate(key, entry);  // A key inside a row has no references.
      relocate(value, entry + layout.value_at);
      if (has_indexes) rows.push_back(move);
    };
    relocate_tree(Tree{*maps, how.is.part(0)->bytes, layout.bytes, relocate_key, relocate_entry});
    std::ranges::sort(rows, {}, &Move::old_units);
    for (const IndexLayout& index : how.is->indexes) relocate_index(index, *++maps, rows);
  }
  void relocate_index(const IndexLayout& index, StoredMap& map, std::span<const Move> rows) {
    const auto relocate_key = [&](std::byte* key) {
      for (const std::uint32_t offset : index.string_offsets) relocate_string(key + offset);
    };
    const EntryLayout layout = EntryLayout::of_index(index);
    const auto relocate_entry = [&](std::byte* entry, Move) {
      relocate_key(entry);
      BlockRef& row = stored_at<BlockRef>(entry + layout.value_at);
      const auto found = std::ranges::lower_bound(rows, row.units, {}, &Move::old_units);
      require(found != rows.end() && found->old_units == row.units);
      row = found->ref;
    };
    relocate_tree(Tree{map, index.key_bytes, layout.bytes, relocate_key, relocate_entry});
  }

  void relocate_tree(const auto& tree) {
    const StoredMap old = std::exchange(tree.map, {.root = tree.map.root, .first = {}, .last = {}, .size = 0});
    if (!old.root.is_null()) {
      std::uint32_t level = 0;
      std::memcpy(&level, old_bytes(old.root.offset() + offsetof(MapLeaf, level), sizeof level), sizeof level);
      require(level < max_tree_levels);
      relocate_node(tree, tree.map.root, level);
    }
    require(tree.map.size == old.size);
  }
  void relocate_node(const auto& tree, BlockRef& ref, std::uint32_t level) {
    if (level == 0) return relocate_leaf(tree, ref);
    const InnerNodeLayout inner{tree.key_bytes};
    std::byte* const node = copy_block(ref, inner.bytes());
    const auto& header = stored_at<MapLeaf>(node);
    require(header.count != 0 && header.count <= inner.capacity() && header.level == level);
    for (std::uint32_t i = 0; i < header.count; ++i) {
      tree.relocate_key(node + inner.label_at(i));
      relocate_node(tree, stored_at<BlockRef>(node + inner.ref_at(i)), level - 1);
    }
  }
  void relocate_leaf(const auto& tree, BlockRef& ref) {
    auto& leaf = stored_at<MapLeaf>(copy_block(ref, sizeof(MapLeaf)));
    require(leaf.count != 0 && leaf.count <= MapLeaf::capacity && leaf.level == 0);
    leaf.prev = std::exchange(tree.map.last, ref);
    leaf.next = {};
    (leaf.prev.is_null() ? tree.map.first : block_at<MapLeaf>(leaf.prev)->next) = ref;
    tree.map.size += leaf.count;
    for (BlockRef& entry : std::span(leaf.refs, leaf.count)) {
      const std::uint32_t old_units = entry.units;
      std::byte* const bytes = copy_block(entry, tree.entry_bytes);
      tree.relocate_entry(bytes, Move{old_units, entry});
    }
  }

  std::span<const std::byte> image_;
  std::uint32_t depth_;
};

}  // namespace

void require_nesting_limit(std::uint32_t depth) {
  constexpr std::uint32_t max_nested_containers = 1000;
  if (depth > max_nested_containers)
    throw StateError(fmt::format("containers are nested more than {} levels deep", max_nested_containers));
}

void copy_unchanged(const Conversion& how, std::span<const std::byte> image, std::uint64_t at, std::byte* to,
                    std::uint32_t depth) {
  LOCKSTEP_ASSERT(how.is_unchanged, "only a value of an unchanged type can be copied");
  try {
    StateCopier(image, depth).copy(how, at, to);
  } catch (...) {
    std::memset(to, 0, how.is->bytes);  // Its destructor must not follow a reference of the old image.
    throw;
  }
}

}  // namespace lockstep::detail
