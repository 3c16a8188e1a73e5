// SPDX-License-Identifier: Apache-2.0
#include "actors/src/state/arena_check.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <functional>
#include <map>
#include <utility>
#include <vector>

#include "actors/src/messages/calls.hpp"
#include "actors/src/state/container_layout.hpp"
#include "actors/src/state/state_reader.hpp"
#include "base/aligned_buffer.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/event_log.hpp"

namespace lockstep::detail {
namespace {

class ArenaCheck {
 public:
  ArenaCheck(std::span<const std::byte> image, const StateDescriptor& state) : image_(image), state_(state) {}

  void run() {
    const auto arena = load<ArenaHeader>(0);
    require(arena.layout == ArenaHeader::current_layout && arena.high_water_bytes == image_.size() &&
                image_.size() % 16 == 0 && image_.size() <= arena.capacity_bytes(),
            0, "the arena's header is invalid");
    const auto actor = load<ActorHeader>(sizeof arena);
    const std::uint64_t struct_end = padded_bytes(sizeof actor + state_.root().bytes);
    require(actor.key_offset == 0 || actor.key_offset == struct_end, sizeof arena, "the actor's key is misplaced");
    claim_range(0, sizeof arena);
    claim(Arena::first_block, struct_end + (actor.key_offset == 0 ? 0 : sizeof(StringKey)));
    check_free_lists(arena);
    check_timers(actor);
    check_value(state_.root(), sizeof arena + sizeof actor);
  }

  ValueBytes measure(const StateType& type, std::uint64_t at) {
    check_value(type, at);
    return {type.bytes + claimed_bytes_, omits_indexes_};
  }

 private:
  using Kind = StateReader::Kind;
  using Offset = std::uint64_t;
  using CheckAt = std::function<void(Offset)>;

  /// The layout of a B+ tree, and the checks for its contents.
  struct Tree {
    std::uint64_t key_bytes, entry_bytes;
    CheckAt check_key, check_entry;
    BlockRef previous_leaf = {};
    BlockRef next_leaf = {};
    std::uint64_t entries = 0;
  };

  static void require(bool holds, Offset at, const char* defect) {
    if (!holds) throw StateError(fmt::format("{}, at offset {}", defect, at));
  }
  [[nodiscard]] std::span<const std::byte> bytes(Offset at, std::uint64_t count) const {
    require(at <= image_.size() && count <= image_.size() - at, at, "a block is out of bounds");
    return image_.subspan(at, count);
  }
  template <class T>
  [[nodiscard]] T load(Offset at) const {
    T value;
    std::memcpy(static_cast<void*>(&value), bytes(at, sizeof value).data(), sizeof value);
    return value;
  }
  void require_zero(Offset begin, Offset end) const {
    const auto is_zero = [](std::byte byte) { return byte == std::byte{0}; };
    require(std::ranges::all_of(bytes(begin, end - begin), is_zero), begin, "unused memory is not zero");
  }

  /// Each block is claimed once, which also bounds the traversal.
  void claim_range(Offset at, std::uint64_t count) {
    static_cast<void>(bytes(at, count));
    if (is_claimed_.empty()) is_claimed_.resize(image_.size() / 16);
    claimed_bytes_ += count;
    for (std::uint64_t unit = at / 16; unit < (at + count) / 16; ++unit) {
      require(!is_claimed_[unit], at, "two blocks overlap");
      is_claimed_[unit] = true;
    }
  }
  /// Claims the block that an allocation of `count` bytes has returned. A reference is null only if `count` is 0.
  Offset claim(BlockRef ref, std::uint64_t count) {
    const Offset at = ref.offset();
    require(ref.is_null() == (count == 0) && count <= UINT32_MAX, at, "a reference does not match its size");
    if (count == 0) return 0;
    const std::uint64_t block_bytes = block_bytes_for(static_cast<std::uint32_t>(count));
    claim_range(at, block_bytes);
    require_zero(at + count, at + block_bytes);
    return at;
  }

  // The allocator and the timers.

  FreeBlock claim_free(BlockRef ref, std::uint32_t size_class) {
    const Offset at = ref.offset();
    claim_range(at, class_bytes(size_class));
    require_zero(at + sizeof(FreeBlock), at + class_bytes(size_class));
    return load<FreeBlock>(at);
  }
  void check_free_stack(BlockRef ref, std::uint32_t size_class) {
    while (!ref.is_null()) {
      const FreeBlock block = claim_free(ref, size_class);
      require(block.is_plain(ref), ref.offset(), "a free block is invalid");
      ref = block.next;
    }
  }
  void check_free_lists(const ArenaHeader& arena) {
    std::uint32_t size_class = 0;
    for (const BlockRef top : arena.small_blocks) check_free_stack(top, size_class++);
    for (BlockRef ref = arena.anchors; !ref.is_null();) {
      const auto anchor = load<FreeBlock>(ref.offset());
      require(anchor.size_class >= size_class && anchor.size_class < size_class_count && anchor.zero == 0, ref.offset(),
              "a free block is invalid");
      claim_free(ref, anchor.size_class);
      check_free_stack(anchor.next, anchor.size_class);
      size_class = anchor.size_class + 1;
      ref = anchor.next_anchor;
    }
  }

  void check_timers(const ActorHeader& actor) {
    const Offset slots = claim(actor.timer_slots, std::uint64_t{actor.timer_capacity} * sizeof(TimerSlot));
    std::vector<TimerSlot> all(actor.timer_capacity);
    for (std::size_t index = 0; index < all.size(); ++index)
      all[index] = load<TimerSlot>(slots + index * sizeof(TimerSlot));
    std::uint64_t used = 0;
    for (std::uint32_t index = 0; index < actor.timer_capacity; ++index) {
      const TimerSlot slot = all[index];
      if (slot.id == TimerId::none) continue;
      ++used;
      const Offset payload = claim(slot.payload, slot.length);
      require(ActorTimers::find_slot(all, slot.id) == &all[index] &&
                  (slot.period_ns >= 0 || Requester::of_session(slot.session()).is_session()),
              slots, "a timer is invalid");
      if (slot.message_type != call_slot_type) continue;
      const auto call = load<CallRecord>(payload);
      require(
          sizeof call + call.key_units * 16ULL + round_up(call.request_bytes, 16) + call.answer_bytes <= slot.length,
          payload, "a stored call is truncated");
    }
    std::uint64_t free = 0;
    for (std::uint32_t next = actor.free_timer_slot; next != 0; next = all[next - 1].next_free)
      require(next <= actor.timer_capacity && all[next - 1].id == TimerId::none && ++free <= actor.timer_capacity,
              slots, "the list of free timer slots is invalid");
    // Open calls reserve capacity for doubling the array, so they can outnumber its free slots.
    constexpr std::uint64_t max_slots = 1U << 24U;
    const bool can_store_calls = used + actor.open_calls <= (actor.timer_capacity == 0 ? 0 : max_slots);
    require(used == actor.timer_count && used + free == actor.timer_capacity && can_store_calls, slots,
            "the number of timers is wrong");
  }

  // Values.

  struct TypeInfo {
    Kind kind;
    bool has_refs;
  };
  const TypeInfo& info_of(const StateType& type) {
    if (const auto found = types_.find(&type); found != types_.end()) return found->second;
    // A duration or a time point is stored as its number.
    const Kind kind = type.kind == "duration" || type.kind == "time_point" ? Kind::number : StateReader::kind_of(type);
    TypeInfo& info = types_[&type] = {kind, kind != Kind::number};
    if (kind == Kind::structure || kind == Kind::array)
      info.has_refs =
          std::ranges::any_of(type.parts, [&](const StatePart& each) { return info_of(state_.type(each)).has_refs; });
    return info;
  }
  [[nodiscard]] const StateType& part(const StateType& type, std::size_t index) const {
    require(index < type.parts.size(), 0, "the state descriptor is invalid");
    return state_.type(type.parts[index]);
  }

  void check_value(const StateType& type, Offset at) {
    const TypeInfo& info = info_of(type);
    if (!info.has_refs) return;
    require(++depth_ <= max_depth, at, "values are nested too deeply");
    switch (info.kind) {
      case Kind::structure:
        for (const StatePart& field : type.parts) check_value(state_.type(field), at + field.offset);
        break;
      case Kind::array:
        check_elements(part(type, 0), at, type.parameter);
        break;
      case Kind::optional:
        check_optional(part(type, 0), at);
        break;
      case Kind::string:
        type.is_fixed_string() ? check_fixed_string(type, at) : check_string(at);
        break;
      case Kind::vector:
        check_vector(part(type, 0), at);
        break;
      case Kind::ring:
        check_ring(part(type, 0), at);
        break;
      case Kind::pool:
        check_pool(part(type, 0), at);
        break;
      case Kind::map:
        check_map(type, at);
        break;
      case Kind::hash_map:
        check_hash_map(type, at);
        break;
      case Kind::stream:
        check_stream(at);
        break;
      case Kind::number:
      case Kind::event:
        break;
    }
    --depth_;
  }
  void check_elements(const StateType& element, Offset first, std::uint64_t count) {
    if (!info_of(element).has_refs) return;
    for (std::uint64_t i = 0; i < count; ++i) check_value(element, first + i * element.bytes);
  }
  /// Checks the storage of a value that does not exist. A later constructor may rely on its zeros.
  void check_vacant(const StateType& type, Offset at, std::uint64_t count = 1) {
    if (info_of(type).has_refs) require_zero(at, at + count * type.bytes);
  }

  void check_optional(const StateType& value, Offset at) {
    const auto flag = load<std::uint8_t>(at + value.bytes);
    require(flag <= 1, at, "an Optional is invalid");
    flag == 1 ? check_value(value, at) : check_vacant(value, at);
  }
  void check_string(Offset at) {
    const auto text = load<StoredString>(at);
    if (text.size <= StoredString::inline_bytes) return;
    require(text.size <= text.capacity, at, "the size of a String exceeds its capacity");
    claim(text.data, text.capacity);
  }
  void check_fixed_string(const StateType& type, Offset at) const {
    const auto size = load<std::uint8_t>(at);
    require(size < type.bytes, at, "the size of a FixedString exceeds its capacity");
    require_zero(at + 1 + size, at + type.bytes);
  }
  void check_vector(const StateType& element, Offset at) {
    const auto list = load<StoredVector>(at);
    require(list.size <= list.capacity, at, "the size of a Vector exceeds its capacity");
    const Offset data = claim(list.data, std::uint64_t{list.capacity} * element.bytes);
    check_elements(element, data, list.size);
    check_vacant(element, data + std::uint64_t{list.size} * element.bytes, list.capacity - list.size);
  }
  void check_ring(const StateType& element, Offset at) {
    const auto queue = load<StoredRing>(at);
    require(queue.log2_capacity < (queue.data.is_null() ? 1U : 32U), at, "the capacity of a Ring is invalid");
    const std::uint64_t capacity = queue.capacity();
    require(queue.size <= capacity, at, "the size of a Ring exceeds its capacity");
    const Offset data = claim(queue.data, capacity * element.bytes);
    for (std::uint64_t i = 0; i < capacity; ++i) {
      const Offset slot = data + (queue.head + i) % capacity * element.bytes;
      i < queue.size ? check_value(element, slot) : check_vacant(element, slot);
    }
  }

  /// Claims the segments of a Pool or a HashMap, and returns the offset of each of its `used` slots.
  std::vector<Offset> claim_slots(BlockRef ref, std::uint64_t directory_bytes, std::uint64_t used,
                                  std::uint64_t slot_bytes) {
    std::vector<Offset> slots;
    if (ref.is_null() && used == 0) return slots;
    const Offset directory = claim(ref, directory_bytes);
    for (std::uint32_t number = 0; number < directory_refs; ++number) {
      const auto segment_ref = load<BlockRef>(directory + number * sizeof(BlockRef));
      if (segment_ref.is_null() && slots.size() == used) continue;
      const std::uint64_t count = segment_slots(number);
      const Offset segment = claim(segment_ref, count * slot_bytes);
      const std::uint64_t taken = std::min(count, used - slots.size());
      for (std::uint64_t i = 0; i < taken; ++i) slots.push_back(segment + i * slot_bytes);
      require_zero(segment + taken * slot_bytes, segment + count * slot_bytes);
    }
    require(slots.size() == used, directory, "a container has too many slots");
    return slots;
  }
  void check_pool(const StateType& object, Offset at) {
    const auto pool = load<StoredPool>(at);
    const EntryLayout layout = EntryLayout::of_pool(object);
    const std::vector<Offset> slots = claim_slots(pool.directory, pool_directory_bytes, pool.slots, layout.bytes);
    const auto is_used = [&](Offset slot) { return load<PoolSlotHeader>(slot).in_use(); };
    for (const Offset slot : slots)
      is_used(slot) ? check_value(object, slot + layout.value_at) : check_vacant(object, slot + layout.value_at);
    require(std::ranges::count_if(slots, is_used) == pool.size && pool.base_generation % 2 == 0 &&
                pool.scanned_slots < std::max(pool.slots, 1U),
            at, "the size of a Pool is wrong");
    std::uint64_t free = 0;
    for (std::uint32_t next = pool.free; next != 0; next = load<PoolSlotHeader>(slots[next - 1]).next_free)
      require(next <= slots.size() && !is_used(slots[next - 1]) && ++free <= slots.size(), at,
              "the free list of a Pool is invalid");
  }

  void check_hash_map(const StateType& type, Offset at) {
    const auto table = load<StoredHashMap>(at);
    require(table.directory.is_null() == (table.buckets == 0), at, "a HashMap has no buckets");
    const EntryLayout entry = EntryLayout::of_map(type, part(type, 0), part(type, 1));
    const std::vector<Offset> buckets =
        claim_slots(table.directory, sizeof(HashDirectory), table.buckets, sizeof(BlockRef));
    std::uint64_t size = 0;
    bool has_first = false;
    for (std::size_t bucket = 0; bucket < buckets.size(); ++bucket) {
      std::uint32_t previous = table.first_hash;
      for (BlockRef ref = load<BlockRef>(buckets[bucket]); !ref.is_null(); ++size) {
        const Offset block = claim(ref, entry.bytes);
        const auto node = load<HashNode>(block);
        require((node.hash & bucket_mask(node.hash, table.buckets)) == bucket &&
                    !HashBuckets::is_before(node.hash, std::exchange(previous, node.hash)),
                block, "an entry of a HashMap is misplaced");
        has_first = has_first || node.hash == table.first_hash;
        check_value(part(type, 0), block + entry.key_at);
        check_value(part(type, 1), block + entry.value_at);
        ref = node.next;
      }
    }
    require(size == table.size && has_first == (size != 0), at, "the size of a HashMap is wrong");
  }

  void check_map(const StateType& type, Offset at) {
    const StateType& key = part(type, 0);
    const EntryLayout entry = EntryLayout::of_map(type, key, part(type, 1));
    std::vector<Offset> rows;
    const auto check_entry = [&](Offset block) {
      check_value(key, block);
      check_value(part(type, 1), block + entry.value_at);
      if (!type.indexes.empty()) rows.push_back(block);
    };
    check_tree(at, {key.bytes, entry.bytes, [&](Offset label) { check_value(key, label); }, check_entry});
    std::ranges::sort(rows);
    for (const IndexLayout& index : type.indexes) check_index(index, at += sizeof(StoredMap), rows);
    if (type.bytes > (1 + type.indexes.size()) * sizeof(StoredMap)) omits_indexes_ = true;
  }
  void check_index(const IndexLayout& index, Offset at, const std::vector<Offset>& rows) {
    const auto check_key = [&](Offset key) {
      for (const std::uint32_t offset : index.string_offsets) check_string(key + offset);
    };
    const EntryLayout entry = EntryLayout::of_index(index);
    std::vector<Offset> linked;
    const auto check_entry = [&](Offset block) {
      check_key(block);
      linked.push_back(load<BlockRef>(block + entry.value_at).offset());
    };
    check_tree(at, {index.key_bytes, entry.bytes, check_key, check_entry});
    std::ranges::sort(linked);
    require(linked == rows, at, "an index of a Table does not match its rows");
  }
  void check_tree(Offset at, Tree tree) {
    const auto map = load<StoredMap>(at);
    tree.next_leaf = map.first;
    if (map.has_list()) {
      check_list(map, tree);
    } else if (!map.root.is_null()) {
      const auto level = load<MapLeaf>(map.root.offset()).level;
      require(level < max_tree_levels, at, "a Map is too deep");
      level == 0 ? check_leaf(map.root, tree) : check_inner(map.root, level, tree);
    }
    require(tree.entries == map.size && tree.previous_leaf == map.last && tree.next_leaf.is_null(), at,
            "the header of a Map does not match its tree");
  }
  void check_list(const StoredMap& map, Tree& tree) {
    const Offset at = claim(map.root, sizeof(MapList));
    require(map.size != 0 && map.size <= MapList::capacity, at, "the size of a small Map is invalid");
    const auto list = load<MapList>(at);
    require_zero(at + map.size * sizeof(BlockRef), at + sizeof list);
    for (const BlockRef entry : std::span(list.refs, map.size)) tree.check_entry(claim(entry, tree.entry_bytes));
    tree.entries = map.size;
  }
  void check_leaf(BlockRef ref, Tree& tree) {
    const Offset at = claim(ref, sizeof(MapLeaf));
    const auto leaf = load<MapLeaf>(at);
    require(leaf.level == 0 && leaf.count != 0 && leaf.count <= MapLeaf::capacity && ref == tree.next_leaf &&
                leaf.prev == tree.previous_leaf,
            at, "a leaf of a Map is invalid");
    require_zero(at + offsetof(MapLeaf, labels) + leaf.count, at + offsetof(MapLeaf, refs));
    require_zero(at + offsetof(MapLeaf, refs) + leaf.count * sizeof(BlockRef), at + sizeof leaf);
    for (const BlockRef entry : std::span(leaf.refs, leaf.count)) tree.check_entry(claim(entry, tree.entry_bytes));
    tree.previous_leaf = ref;
    tree.next_leaf = leaf.next;
    tree.entries += leaf.count;
  }
  void check_inner(BlockRef ref, std::uint32_t level, Tree& tree) {
    const InnerNodeLayout inner{tree.key_bytes};
    const Offset at = claim(ref, inner.bytes());
    const auto node = load<MapLeaf>(at);
    const bool has_valid_count = node.count != 0 && node.count <= inner.capacity();
    const bool is_unlinked = node.prev.is_null() && node.next.is_null();
    require(node.level == level && has_valid_count && is_unlinked, at, "a node of a Map is invalid");
    require_zero(at + inner.label_at(node.count), at + inner.ref_at(0));
    for (std::uint32_t i = 0; i < node.count; ++i) {
      tree.check_key(at + inner.label_at(i));
      const auto child = load<BlockRef>(at + inner.ref_at(i));
      level == 1 ? check_leaf(child, tree) : check_inner(child, level - 1, tree);
    }
  }

  void check_stream(Offset at) {
    const auto log = load<StoredStream>(at);
    const Offset block = claim(log.data, log.block_bytes);
    const std::uint64_t size = log.last - log.dropped;
    const bool has_index = log.buffer_bytes < log.block_bytes && (log.block_bytes - log.buffer_bytes) % 4 == 0;
    require(log.dropped <= log.last && std::max({log.head, log.tail, log.wrap}) <= log.buffer_bytes &&
                size <= log.buffer_bytes / StoredEvent::bytes_for(1) &&
                (block == 0 ? log.buffer_bytes == 0 : has_index),
            at, "the header of a Stream is invalid");
    std::uint32_t offset = log.head;
    std::uint64_t end = 0;
    std::uint64_t used_bytes = 0;
    for (std::uint64_t number = log.dropped + 1; number - 1 != log.last; ++number) {
      const auto length = load<std::uint32_t>(block + offset);
      end = offset + StoredEvent::bytes_for(length);
      const bool is_indexed = number % StoredStream::index_interval == 0 && number != log.dropped + 1;
      require(length != 0 && offset % 16 == 0 && end <= log.buffer_bytes &&
                  (!is_indexed || load<std::uint32_t>(block + log.index_offset(number)) == offset),
              block + offset, "an event of a Stream is invalid");
      used_bytes += StoredEvent::bytes_for(length);
      offset = log.offset_after(offset, length);
    }
    const bool wraps = size != 0 && log.tail <= log.head;
    require(end == log.tail && (log.wrap != 0) == wraps && log.head + used_bytes == std::uint64_t{log.wrap} + log.tail,
            at, "the end of a Stream does not match its events");
  }

  /// Bounds the stack, because a type can contain itself through a container.
  static constexpr int max_depth = 2000;

  std::span<const std::byte> image_;
  const StateDescriptor& state_;
  std::vector<bool> is_claimed_;  // For each 16 bytes of the image. Empty until a block is claimed.
  std::uint64_t claimed_bytes_ = 0;
  bool omits_indexes_ = false;
  std::map<const StateType*, TypeInfo> types_;
  int depth_ = 0;
};

}  // namespace

std::string find_arena_defect(std::span<const std::byte> image, const StateDescriptor& state) try {
  ArenaCheck(image, state).run();
  return {};
} catch (const StateError& error) {
  return error.what();
}

ValueBytes measure_value(std::span<const std::byte> image, const StateDescriptor& state, const StateType& type,
                         std::uint64_t offset) {
  return ArenaCheck(image, state).measure(type, offset);
}

}  // namespace lockstep::detail
