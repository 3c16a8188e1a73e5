// SPDX-License-Identifier: Apache-2.0
#include "actors/src/state/hosted_saver.hpp"

#include <algorithm>
#include <bit>
#include <cstring>
#include <span>
#include <string_view>

#include "actors/src/state/container_layout.hpp"
#include "actors/src/state/state_copier.hpp"
#include "lockstep/string.hpp"

namespace lockstep::detail {
namespace {

/// Frees the containers in a value, and zeroes its bytes.
void reset_value(const Conversion& how, std::byte* value) {
  if (how.step == Conversion::Step::structure) {
    for (const Conversion::Part& field : how.parts) reset_value(*field.conversion, value + field.new_offset);
  } else if (how.step == Conversion::Step::array) {
    const Conversion& element = *how.parts[0].conversion;
    for (std::uint64_t i = 0; i < how.is->parameter; ++i) reset_value(element, value + i * element.is->bytes);
  } else if (const auto destroy_contents = how.is.code().destroy) {
    destroy_contents(value);
  }
  std::memset(value, 0, how.is->bytes);
}

/// Builds values in the current arena from those in another. Unlike state_copier.hpp, it keeps no trace of how a
/// container was filled. In each function, `from` is in the other arena, and `to` points to zeros.
class ValueCopier {
 public:
  explicit ValueCopier(Arena& source) : source_(source) {}

  void copy(const Conversion& how, const std::byte* from, std::byte* to) {
    if (how.step == Step::copy) {
      std::memcpy(to, from, how.is->bytes);
    } else if (how.step == Step::string) {
      reinterpret_cast<String*>(to)->assign(text_of(*how.is, from));
    } else if (how.step == Step::structure) {
      for (const Conversion::Part& field : how.parts)
        copy(*field.conversion, from + field.old_offset, to + field.new_offset);
    } else {
      depth_ += 1;
      require_nesting_limit(depth_);
      copy_container(how, from, to);
      depth_ -= 1;
    }
  }

 private:
  using Step = Conversion::Step;

  template <class Stored>
  [[nodiscard]] static Stored load(const std::byte* from) {
    Stored stored;
    std::memcpy(static_cast<void*>(&stored), from, sizeof stored);
    return stored;
  }
  [[nodiscard]] static std::string_view as_text(const std::byte* bytes, std::size_t count) {
    return {reinterpret_cast<const char*>(bytes), count};
  }
  /// Returns the characters of a String or a FixedString.
  [[nodiscard]] std::string_view text_of(const StateType& type, const std::byte* from) const {
    if (type.is_fixed_string()) return as_text(from + 1, load<std::uint8_t>(from));

    const auto text = load<StoredString>(from);
    return as_text(text.size <= StoredString::inline_bytes ? from + sizeof text.size : source_.at(text.data),
                   text.size);
  }

  void copy_container(const Conversion& how, const std::byte* from, std::byte* to) {
    const Conversion& element = *how.parts[0].conversion;
    if (how.step == Step::optional) {
      to[element.is->bytes] = from[element.is->bytes];
      copy(element, from, to);  // An absent value is all zeros, like a value whose containers are empty.
    } else if (how.step == Step::array) {
      copy_elements(element, from, to, how.is->parameter);
    } else if (how.step == Step::vector) {
      copy_vector(element, load<StoredVector>(from), to);
    } else if (how.step == Step::ring) {
      copy_ring(element, load<StoredRing>(from), to);
    } else if (how.step == Step::pool) {
      copy_pool(element, load<StoredPool>(from), to);
    } else if (how.step == Step::table) {
      copy_table(how, from, to);
    } else {
      LOCKSTEP_ASSERT(how.step == Step::map, "a saved form must not contain a stream");
      copy_map(how, from, to);
    }
  }

  void copy_elements(const Conversion& element, const std::byte* from, std::byte* to, std::uint64_t count) {
    const std::uint64_t bytes = element.is->bytes;
    if (element.step == Step::copy) {
      std::memcpy(to, from, count * bytes);
      return;
    }

    for (std::uint64_t i = 0; i < count; ++i) copy(element, from + i * bytes, to + i * bytes);
  }

  void copy_vector(const Conversion& element, const StoredVector& old, std::byte* to) {
    if (old.size == 0) return;

    const std::uint64_t bytes = std::uint64_t{old.size} * element.is->bytes;
    const StoredVector list{
        .data = allocate_block(bytes, bytes), .size = old.size, .capacity = old.size, .reserved = 0};
    std::memcpy(to, &list, sizeof list);
    copy_elements(element, source_.at(old.data), block_at<std::byte>(list.data), old.size);
  }

  /// Moves the front to the first slot.
  void copy_ring(const Conversion& element, const StoredRing& old, std::byte* to) {
    if (old.size == 0) return;

    const std::uint64_t bytes = element.is->bytes;
    const std::uint64_t capacity = std::bit_ceil(old.size);
    const StoredRing queue{.data = allocate_block(capacity * bytes, old.size * bytes),
                           .head = 0,
                           .size = old.size,
                           .log2_capacity = static_cast<std::uint32_t>(std::countr_zero(capacity))};
    std::memcpy(to, &queue, sizeof queue);

    for (std::uint64_t i = 0; i < old.size; ++i) {
      const std::uint64_t old_slot = (old.head + i) % old.capacity();
      copy(element, source_.at(old.data) + old_slot * bytes, block_at<std::byte>(queue.data) + i * bytes);
    }
  }

  /// Keeps the index and the generation of each slot, because handles refer to them. Sorts the free list.
  void copy_pool(const Conversion& object, const StoredPool& old, std::byte* to) {
    auto& pool = *reinterpret_cast<StoredPool*>(to);
    pool.slots = old.slots;
    pool.size = old.size;
    pool.base_generation = old.base_generation;
    if (old.slots == 0) return;

    const EntryLayout layout = EntryLayout::of_pool(*object.is);
    pool.directory = allocate_block(pool_directory_bytes, pool_directory_bytes);
    BlockRef* const segments = block_at<BlockRef>(pool.directory);
    const auto* const old_segments = reinterpret_cast<const BlockRef*>(source_.at(old.directory));
    std::uint32_t* list_end = &pool.free;
    for (std::uint32_t index = 0; index < old.slots; ++index) {
      const std::uint32_t segment = segment_of(index);
      if (segments[segment].is_null()) {
        const std::uint64_t used_slots = std::min<std::uint64_t>(segment_slots(segment), old.slots - index);
        segments[segment] = allocate_block(segment_slots(segment) * layout.bytes, used_slots * layout.bytes);
      }

      const std::uint64_t offset = index_in_segment(index) * layout.bytes;
      const std::byte* const old_slot = source_.at(old_segments[segment]) + offset;
      std::byte* const slot = block_at<std::byte>(segments[segment]) + offset;
      auto& header = *reinterpret_cast<PoolSlotHeader*>(slot);
      header.generation = load<PoolSlotHeader>(old_slot).generation;
      if (header.in_use()) {
        copy(object, old_slot + layout.value_at, slot + layout.value_at);
      } else {
        *list_end = index + 1;
        list_end = &header.next_free;
      }
    }
  }

  /// Returns the entries of a map or the rows of a Table in their order of iteration, which depends only on the keys.
  [[nodiscard]] std::vector<BlockRef> entries_of(const StateType& type, const std::byte* from) const {
    const CurrentArena current(source_);
    std::vector<BlockRef> entries;
    if (type.kind.starts_with("hash")) {
      const auto buckets = load<HashBuckets>(from);
      for (BlockRef ref = buckets.first(); !ref.is_null(); ref = buckets.next(ref)) entries.push_back(ref);
      return entries;
    }

    const auto map = load<StoredMap>(from);
    if (map.has_list()) entries.append_range(std::span(block_at<MapList>(map.root)->refs, map.size));
    for (BlockRef ref = map.first; !ref.is_null(); ref = block_at<MapLeaf>(ref)->next) {
      const MapLeaf& leaf = *block_at<MapLeaf>(ref);
      entries.append_range(std::span(leaf.refs, leaf.count));
    }
    return entries;
  }

  void copy_map(const Conversion& how, const std::byte* from, std::byte* to) {
    const Conversion& key = *how.parts[0].conversion;
    const Conversion& value = *how.parts[1].conversion;
    const EntryLayout layout = EntryLayout::of_map(*how.is, *key.is, *value.is);
    std::vector<std::byte> buffer;
    for (const BlockRef ref : entries_of(*how.is, from)) {
      const std::byte* const entry = source_.at(ref);
      std::byte* const place = how.is.code().insert(to, copy_key(key, entry + layout.key_at, buffer));
      require(place != nullptr, "a map in a saved form has two equal keys; check the operators of its key type");

      reset_value(value, place);  // A default member initialiser may have added elements.
      copy(value, entry + layout.value_at, place);
    }
  }
  /// Returns the argument for TypeCode::insert, which may be in `buffer`.
  [[nodiscard]] std::string_view copy_key(const Conversion& key, const std::byte* from,
                                          std::vector<std::byte>& buffer) {
    if (key.is->is_string()) return text_of(*key.is, from);

    buffer.assign(key.is->bytes, std::byte{0});
    copy(key, from, buffer.data());
    return as_text(buffer.data(), buffer.size());
  }

  void copy_table(const Conversion& how, const std::byte* from, std::byte* to) {
    const Conversion& row = *how.parts[0].conversion;
    const EntryLayout layout = EntryLayout::of_map(*how.is, *how.is.part(0), *row.is);
    std::vector<std::byte> buffer;
    for (const BlockRef ref : entries_of(*how.is, from)) {
      buffer.assign(row.is->bytes, std::byte{0});
      copy(row, source_.at(ref) + layout.value_at, buffer.data());

      const bool is_new = how.is.code().insert_row(to, buffer.data());
      require(is_new, "a Table in a saved form has two rows with an equal key; change rows only with modify()");
    }
  }

  Arena& source_;
  std::uint32_t depth_ = 0;
};

}  // namespace

HostedSaver::HostedSaver(const HostedType& type, std::uint64_t expected_bytes)
    : type_(type), conversions_(identity_conversions(type.saved_table())) {
  const std::uint64_t bytes = padded_bytes(page_bytes + type.log_offset + expected_bytes + expected_bytes / 4);
  memory_.append(0, bytes);
  Arena::format(memory_.piece_at(0).data(), target_.capacity_bytes());
  limit_bytes = target_.owner().limit_bytes;

  temporary_.attach(*this, {.bytes = memory_.piece_at(0)});  // It never commits, so it needs no hash.
  static_cast<void>(temporary_.begin_step(0));
}

std::uint64_t HostedSaver::save(const void* object, std::byte* field) {
  const Conversion& root = conversions_.front();
  reset_value(root, field);

  std::byte* const saved = temporary_.at(temporary_.allocate(root.is->bytes, root.is->bytes));
  {
    const CurrentArena current(temporary_);
    type_.save(object, saved);
    temporary_.finish_handler();
  }
  if (pending_trap() != TrapKind::none) return 0;

  const std::uint64_t bytes_before = target_.header().allocated_bytes;
  ValueCopier(temporary_).copy(root, saved, field);
  return target_.header().allocated_bytes - bytes_before;
}

ArenaMemory HostedSaver::grow(std::uint32_t, std::uint64_t) {
  LOCKSTEP_ASSERT(false, "the temporary arena of a save must not commit");
  return {};
}

}  // namespace lockstep::detail
