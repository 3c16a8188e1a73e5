// SPDX-License-Identifier: Apache-2.0
#include "actors/src/state/state_copier.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <cstring>
#include <utility>
#include <vector>

#include "actors/src/state/container_layout.hpp"
#include "actors/src/state/state_reader.hpp"
#include "lockstep/detail/event_log.hpp"
#include "lockstep/detail/timers.hpp"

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

  std::vector<bool> compact(const Conversion& root, std::uint32_t first_block_bytes) {
    read_pages_.resize((image_.size() + page_bytes - 1) / page_bytes);
    BlockRef first = Arena::first_block;
    std::byte* const block = copy_block(first, first_block_bytes);
    LOCKSTEP_ASSERT(first == Arena::first_block, "an actor must be compacted into an empty arena");
    relocate_timers(stored_at<ActorHeader>(block));
    relocate(root, block + sizeof(ActorHeader));
    return std::move(read_pages_);
  }

  /// Each timer keeps its index in the array, because the index is part of its id.
  void relocate_timers(ActorHeader& header) {
    const std::uint32_t old_capacity = header.timer_capacity;
    // The room that is reserved for open calls depends on the size of the array.
    if (is_compacting() && header.open_calls == 0) header.timer_capacity = needed_timer_capacity(header);
    if (header.timer_capacity == 0) header.timer_slots = {};
    std::byte* const block = copy_block(header.timer_slots, header.timer_capacity * sizeof(TimerSlot));
    const std::span slots(reinterpret_cast<TimerSlot*>(block), header.timer_capacity);
    for (TimerSlot& slot : slots)
      if (slot.id != TimerId::none) copy_block(slot.payload, slot.length);
    if (header.timer_capacity == old_capacity) return;
    header.free_timer_slot = 0;
    for (std::uint32_t number = header.timer_capacity; number != 0; --number) {
      TimerSlot& slot = slots[number - 1];
      if (slot.id == TimerId::none) slot.next_free = std::exchange(header.free_timer_slot, number);
    }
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
    std::span<const Conversion::Part> key_fields = {};  ///< Set if the key consists of the first fields of a row.
  };
  struct Move {
    std::uint32_t old_units;
    BlockRef ref;
  };

  static void require(bool holds) {
    if (!holds) throw StateError("the old state is corrupt: a container has an invalid size or reference");
  }
  [[nodiscard]] bool is_compacting() const { return !read_pages_.empty(); }
  [[nodiscard]] const std::byte* old_bytes(std::uint64_t at, std::uint64_t count) {
    require(at <= image_.size() && count <= image_.size() - at);
    if (is_compacting()) {
      for (std::uint64_t page = at / page_bytes; page * page_bytes < at + count; ++page) read_pages_[page] = true;
    }
    return image_.data() + at;
  }
  template <class T>
  [[nodiscard]] T old_value(std::uint64_t at) {
    T value;
    std::memcpy(static_cast<void*>(&value), old_bytes(at, sizeof value), sizeof value);
    return value;
  }
  /// Replaces `ref` by that of a new block of `bytes`, which starts with the first `used_bytes` of the old block.
  /// Returns the new block, or null if `bytes` is 0.
  std::byte* copy_block(BlockRef& ref, std::uint64_t bytes, std::uint64_t used_bytes) {
    require(used_bytes <= bytes && ref.is_null() == (bytes == 0));
    if (bytes == 0) return nullptr;
    require(ref.offset() + bytes <= image_.size());
    const std::byte* const old = old_bytes(ref.offset(), used_bytes);
    ref = allocate_block(bytes, used_bytes);
    return static_cast<std::byte*>(std::memcpy(block_at<std::byte>(ref), old, used_bytes));
  }
  std::byte* copy_block(BlockRef& ref, std::uint64_t bytes) { return copy_block(ref, bytes, bytes); }

  [[nodiscard]] std::uint32_t needed_timer_capacity(const ActorHeader& header) {
    if (header.timer_count == 0) return 0;
    std::uint32_t end = header.timer_capacity;
    while (end > 1 && old_value<TimerId>(header.timer_slots.offset() + (end - 1) * sizeof(TimerSlot)) == TimerId::none)
      --end;
    return std::min(header.timer_capacity, std::bit_ceil(end));
  }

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
    if (text.size <= StoredString::inline_bytes) return;
    if (is_compacting()) text.capacity = std::min(text.capacity, fitting_capacity<char>(text.size));
    copy_block(text.data, text.capacity, text.size);
  }
  /// An unused slot is zero, like a value whose containers are all empty. It therefore needs no special case.
  void relocate_container(const Conversion& how, std::byte* value) {
    if (how.step == Step::stream) return relocate_stream(stored_at<StoredStream>(value));
    const Conversion& element = *how.parts[0].conversion;
    if (how.step == Step::optional) {
      relocate(element, value);
    } else if (how.step == Step::array) {
      relocate_elements(element, value, how.is->parameter);
    } else if (how.step == Step::vector) {
      relocate_vector(element, stored_at<StoredVector>(value));
    } else if (how.step == Step::ring) {
      relocate_ring(element, stored_at<StoredRing>(value));
    } else if (how.step == Step::pool) {
      relocate_pool(element, stored_at<StoredPool>(value));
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
  void relocate_vector(const Conversion& element, StoredVector& list) {
    const std::uint64_t element_bytes = element.is->bytes;
    if (is_compacting() && list.size <= list.capacity / 2) {
      list.capacity = std::min(list.capacity, std::max(2 * list.size, list.reserved));
      if (list.capacity == 0) list.data = {};
    }
    relocate_elements(element, copy_block(list.data, list.capacity * element_bytes, list.size * element_bytes),
                      list.size);
  }
  /// Keeps `head`, to which cursors refer.
  void relocate_ring(const Conversion& element, StoredRing& queue) {
    require(queue.log2_capacity < 32 && queue.size <= queue.capacity());
    const std::uint64_t element_bytes = element.is->bytes;
    const StoredRing old = queue;
    if (!is_compacting() || old.size > old.capacity() / 2)
      return relocate_elements(element, copy_block(queue.data, old.capacity() * element_bytes), old.capacity());
    queue = {.data = {}, .head = old.head, .size = old.size, .log2_capacity = 0};
    if (old.size == 0) return;
    const std::uint64_t capacity = std::bit_ceil(old.size);
    queue.log2_capacity = static_cast<std::uint32_t>(std::countr_zero(capacity));
    queue.data = allocate_block(capacity * element_bytes, capacity * element_bytes);
    for (std::uint32_t counter = old.head; counter != old.head + old.size; ++counter)
      copy(element, old.data.offset() + (counter & (old.capacity() - 1)) * element_bytes,
           block_at<std::byte>(queue.data) + (counter & (capacity - 1)) * element_bytes);
  }
  /// Copies the events that the stream still holds, and its index, to the same offsets.
  void relocate_stream(StoredStream& log) {
    if (is_compacting() && EventLog::compacted_block_bytes(log) != log.block_bytes) return shrink_stream(log);
    const BlockRef old = log.data;
    std::byte* const block = copy_block(log.data, log.block_bytes, 0);
    if (block == nullptr) return;
    const auto copy_range = [&](std::uint32_t begin, std::uint32_t end) {
      require(begin <= end && end <= log.block_bytes);
      record_write(block + begin, end - begin);
      std::memcpy(block + begin, old_bytes(old.offset() + begin, end - begin), end - begin);
    };
    if (log.wrap != 0) copy_range(0, log.tail);
    copy_range(log.head, log.wrap != 0 ? log.wrap : log.tail);
    copy_range(log.buffer_bytes, log.block_bytes);
  }
  void shrink_stream(StoredStream& log) {
    const StreamRetention retention{EventLog::compacted_block_bytes(log), true};
    EventLog smaller(log.dropped, log.dropped_time_ns);
    if (retention.capacity_bytes != 0) smaller.allocate(retention.capacity_bytes);
    for (std::uint32_t offset = log.head; smaller.stored().last != log.last;) {
      const auto event = old_value<StoredEvent>(log.data.offset() + offset);
      const std::uint64_t bytes = StoredEvent::bytes_for(event.length) - sizeof event;
      const std::byte* const message = old_bytes(log.data.offset() + offset + sizeof event, bytes);
      std::memcpy(smaller.append(event, retention), message, bytes);
      offset = log.offset_after(offset, event.length);
    }
    log = smaller.stored();
  }

  /// Copies the directory and the first `slot_count` slots of a Pool or a HashMap.
  void relocate_segments(BlockRef& directory, std::uint64_t directory_bytes, std::uint64_t slot_count,
                         std::uint64_t slot_bytes, const auto& relocate_slot) {
    if (slot_count == 0) {
      directory = {};
      return;
    }
    BlockRef* const segments = &stored_at<BlockRef>(copy_block(directory, directory_bytes));
    std::uint32_t number = 0;
    for (; slot_count != 0; ++number) {
      require(number < directory_refs);
      const std::uint64_t count = std::min(slot_count, segment_slots(number));
      std::byte* const slots = copy_block(segments[number], segment_slots(number) * slot_bytes, count * slot_bytes);
      for (std::uint64_t i = 0; i < count; ++i) relocate_slot(slots + i * slot_bytes);
      slot_count -= count;
    }
    std::fill(segments + number, segments + directory_refs, BlockRef{});
  }

  void relocate_pool(const Conversion& object, StoredPool& pool) {
    const EntryLayout layout = EntryLayout::of_pool(*object.is);
    const std::uint32_t old_slots = pool.slots;
    if (is_compacting()) drop_last_free_slots(pool, layout.bytes);
    const bool needs_free_list = pool.slots != old_slots;
    // A pool that keeps reusing its last slot must not report it again, or each batch would copy the actor.
    if (needs_free_list) pool.scanned_slots = 0;
    std::uint32_t* list_end = &pool.free;
    std::uint32_t number = 0;
    relocate_segments(pool.directory, pool_directory_bytes, pool.slots, layout.bytes, [&](std::byte* at) {
      auto& slot = stored_at<PoolSlotHeader>(at);
      number += 1;
      if (slot.in_use()) return relocate(object, at + layout.value_at);
      if (!needs_free_list) return;
      *list_end = number;
      list_end = &slot.next_free;
    });
    if (needs_free_list) *list_end = 0;
  }
  /// A later slot at one of these indexes starts at a newer generation, so the old handles stay stale.
  void drop_last_free_slots(StoredPool& pool, std::uint64_t slot_bytes) {
    for (; pool.slots != 0; --pool.slots) {
      const std::uint64_t index = pool.slots - 1;
      const auto segment = old_value<BlockRef>(pool.directory.offset() + segment_of(index) * sizeof(BlockRef));
      const auto slot = old_value<PoolSlotHeader>(segment.offset() + index_in_segment(index) * slot_bytes);
      if (slot.in_use()) return;
      pool.base_generation = std::max(pool.base_generation, slot.generation);
    }
  }

  void relocate_hash_map(const Conversion& how, StoredHashMap& table) {
    const EntryLayout layout = EntryLayout::of_map(*how.is, *how.is.part(0), *how.is.part(1));
    std::uint64_t size = 0;
    if (is_compacting() && table.size == 0) table = {};
    relocate_segments(table.directory, sizeof(HashDirectory), table.buckets, sizeof(BlockRef), [&](std::byte* bucket) {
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
    Tree tree{*maps, how.is.part(0)->bytes, layout.bytes, relocate_key, relocate_entry};
    if (is_compacting() && how.is->has_keys_in_rows()) tree.key_fields = key.parts;
    relocate_tree(tree);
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
    if (old.has_list()) {
      relocate_list(tree, old.root.offset(), old.size);
    } else if (!old.root.is_null() && old.root == old.first && old.size <= MapList::capacity) {
      std::uint32_t count = 0;  // The tree is one leaf, whose entries fit in a list.
      std::memcpy(&count, old_bytes(old.root.offset() + offsetof(MapLeaf, count), sizeof count), sizeof count);
      relocate_list(tree, old.root.offset() + offsetof(MapLeaf, refs), count);
    } else if (!old.root.is_null()) {
      std::uint32_t level = 0;
      std::memcpy(&level, old_bytes(old.root.offset() + offsetof(MapLeaf, level), sizeof level), sizeof level);
      require(level < max_tree_levels);
      relocate_node(tree, tree.map.root, level);
    }
    require(tree.map.size == old.size);
  }
  /// Makes the root a MapList of the `count` references at `refs_at` in the old image.
  void relocate_list(const auto& tree, std::uint64_t refs_at, std::uint32_t count) {
    require(count != 0 && count <= MapList::capacity);
    tree.map.root = allocate_block(sizeof(MapList), sizeof(MapList));
    const std::span<BlockRef> refs(block_at<MapList>(tree.map.root)->refs, count);
    std::memcpy(refs.data(), old_bytes(refs_at, refs.size_bytes()), refs.size_bytes());
    relocate_entries(tree, refs);
  }
  void relocate_node(const auto& tree, BlockRef& ref, std::uint32_t level) {
    if (level == 0) return relocate_leaf(tree, ref);
    const InnerNodeLayout inner{tree.key_bytes};
    std::byte* const node = copy_block(ref, inner.bytes());
    const auto& header = stored_at<MapLeaf>(node);
    require(header.count != 0 && header.count <= inner.capacity() && header.level == level);
    for (std::uint32_t i = 0; i < header.count; ++i) {
      if (is_compacting()) renew_label(tree, node, i);
      tree.relocate_key(node + inner.label_at(i));
      relocate_node(tree, stored_at<BlockRef>(node + inner.ref_at(i)), level - 1);
    }
  }
  /// Replaces a label of an inner node, which may be an erased key, by the first key of its child. Searches ignore the
  /// first label, so that becomes zero.
  void renew_label(const auto& tree, std::byte* node, std::uint32_t index) {
    const InnerNodeLayout inner{tree.key_bytes};
    std::byte* const label = node + inner.label_at(index);
    std::memset(label, 0, tree.key_bytes);
    if (index == 0) return;
    BlockRef child = stored_at<BlockRef>(node + inner.ref_at(index));
    for (std::uint32_t level = stored_at<MapLeaf>(node).level; level > 1; --level)
      child = old_value<BlockRef>(child.offset() + inner.ref_at(0));
    const BlockRef entry = old_value<BlockRef>(child.offset() + offsetof(MapLeaf, refs));
    const std::byte* const key = old_bytes(entry.offset(), tree.key_bytes);
    if (tree.key_fields.empty()) std::memcpy(label, key, tree.key_bytes);
    // The padding at the end of such a key can overlap other fields of the row.
    for (const Conversion::Part& field : tree.key_fields)
      std::memcpy(label + field.new_offset, key + field.new_offset, field.conversion->is->bytes);
  }
  void relocate_leaf(const auto& tree, BlockRef& ref) {
    auto& leaf = stored_at<MapLeaf>(copy_block(ref, sizeof(MapLeaf)));
    require(leaf.count != 0 && leaf.count <= MapLeaf::capacity && leaf.level == 0);
    leaf.prev = std::exchange(tree.map.last, ref);
    leaf.next = {};
    (leaf.prev.is_null() ? tree.map.first : block_at<MapLeaf>(leaf.prev)->next) = ref;
    relocate_entries(tree, {leaf.refs, leaf.count});
  }
  void relocate_entries(const auto& tree, std::span<BlockRef> refs) {
    tree.map.size += static_cast<std::uint32_t>(refs.size());
    for (BlockRef& entry : refs) {
      const std::uint32_t old_units = entry.units;
      std::byte* const bytes = copy_block(entry, tree.entry_bytes);
      tree.relocate_entry(bytes, Move{old_units, entry});
    }
  }

  std::span<const std::byte> image_;
  std::uint32_t depth_;
  std::vector<bool> read_pages_;  // Empty except in a compaction.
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

void copy_timers(std::span<const std::byte> image, ActorHeader& header) {
  StateCopier(image, 0).relocate_timers(header);
}

std::vector<bool> copy_compacted(const Conversion& root, std::span<const std::byte> image,
                                 std::uint32_t first_block_bytes) {
  return StateCopier(image, 0).compact(root, first_block_bytes);
}

}  // namespace lockstep::detail
