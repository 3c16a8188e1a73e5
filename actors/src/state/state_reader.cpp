// SPDX-License-Identifier: Apache-2.0
#include "actors/src/state/state_reader.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>

#include "actors/src/state/container_layout.hpp"
#include "actors/src/state/state_text.hpp"
#include "lockstep/detail/key.hpp"

namespace lockstep::detail {
namespace {

void append_key(const StateView& key, bool is_nested, std::string& bytes) {
  StateWalk walk;
  const StateReader reader(key, walk);
  if (!reader.is_scalar() && reader.size() != 0)
    return reader.for_each([&](const StateEntry& part) { return append_key(part.value, true, bytes), true; });
  if (is_nested && reader.kind() == StateReader::Kind::string) return append_nested_string(reader.bytes(), bytes);
  if (reader.type().kind == "float" && load_real(reader.bytes()) == 0) {
    bytes.append(reader.bytes().size(), '\0');  // The key -0.0 equals 0.0.
  } else {
    bytes += reader.bytes();
  }
}

std::string key_bytes(const StateView& key) {
  std::string bytes;
  append_key(key, false, bytes);
  return bytes;
}

}  // namespace

StateReader::Kind StateReader::kind_of(const StateType& type) {
  static constexpr std::pair<std::string_view, Kind> kinds[] = {
      {"int", Kind::number},          {"uint", Kind::number},
      {"struct", Kind::structure},    {"bool", Kind::number},
      {"fixed", Kind::number},        {"float", Kind::number},
      {"string/1", Kind::string},     {"array", Kind::array},
      {"optional/1", Kind::optional}, {"vector/1", Kind::vector},
      {"ring/2", Kind::ring},         {"pool/1", Kind::pool},
      {"map/3", Kind::map},           {"hash_map/3", Kind::hash_map},
      {"stream/1", Kind::stream},     {"held_stream/1", Kind::stream},
      {"event/1", Kind::event},       {"table/1", Kind::map},
      {"actor_key", Kind::number},    {"fixed_string/1", Kind::string},
      {"table/2", Kind::map}};
  for (const auto& [name, kind] : kinds) {
    if (name == type.kind) return kind;
  }
  throw StateError(
      fmt::format("cannot read container format {}; use the version of lockstep that wrote it", type.kind));
}

StateView StateReader::in_image(StateView view, std::span<const std::byte> image) {
  view.image_ = image;
  return view;
}

void StateReader::require(bool condition, const char* fault) const {
  if (condition) return;
  throw StateError(fmt::format("cannot read the {} at offset {} of the actor's memory: {}",
                               view_.descriptor().name_of(type_), view_.offset_, fault));
}

std::string_view StateReader::read(std::uint64_t offset, std::uint64_t count) const {
  const std::span<const std::byte> image = view_.image_;
  require(offset <= image.size() && count <= image.size() - offset, "a block is out of bounds");
  return {reinterpret_cast<const char*>(image.data()) + offset, count};
}

template <class T>
T StateReader::load(std::uint64_t offset) const {
  T value;
  std::memcpy(&value, read(offset, sizeof value).data(), sizeof value);
  return value;
}

template <class Header>
Header StateReader::header() const {
  // The indexes of a Table follow its map.
  const bool fits = type_.bytes == sizeof(Header) || (kind_ == Kind::map && type_.bytes > sizeof(Header));
  require(fits, "the state descriptor gives the wrong size for this type");
  return load<Header>(view_.offset_);
}

StateReader::StateReader(const StateView& view, StateWalk& walk)
    : view_(view), walk_(walk), type_(stored_type(view.descriptor(), view.type())), kind_(kind_of(type_)) {
  visit_storage();
}

std::uint64_t StateReader::follow(BlockRef ref) const {
  require(ref.units > Arena::first_block.units, "a reference is null or points to a header");
  return ref.offset();
}

/// Returns true if the reference stored at offset `ref_at` should not be followed. That is the case if the traversal
/// visits only the memory that was written (walk_.touched), and this reference was not written.
bool StateReader::skips(std::uint64_t ref_at) const {
  if (walk_.touched == nullptr || !walk_.touched->within(ref_at, sizeof(BlockRef)).empty()) return false;
  walk_.skipped_refs += hash_fixed_key(&ref_at, sizeof ref_at);
  return true;
}

/// Follows the reference that is stored at offset `ref_at` to a block of `count` bytes. Checks the block's bounds,
/// records the block in walk_ and returns its offset.
std::uint64_t StateReader::visit_block(std::uint64_t ref_at, std::uint64_t count) const {
  if (count == 0) return 0;
  const std::uint64_t offset = follow(load<BlockRef>(ref_at));
  walk_.visited_bytes += read(offset, count).size();
  require(walk_.visited_bytes <= view_.image_.size(), "blocks overlap or form a cycle");
  const std::uint64_t block_bytes = class_bytes(size_class(static_cast<std::uint32_t>(count)));
  if (walk_.target - offset < block_bytes) walk_.met_target = true;
  if (walk_.blocks != nullptr) walk_.blocks->push_back({offset, block_bytes, ref_at});
  return offset;
}

/// Validates the container's header, and calls visit_block() for the arrays that it owns. Tree nodes and map entries
/// are checked later, during iteration.
void StateReader::visit_storage() const {
  if (kind_ == Kind::string) {
    if (type_.is_fixed_string())
      return require(load<std::uint8_t>(view_.offset_) < type_.bytes, "the size exceeds the capacity");
    const auto text = header<StoredString>();
    if (text.size <= StoredString::inline_bytes) return;
    require(text.size <= text.capacity, "the size exceeds the capacity");
    visit_block(view_.offset_ + offsetof(StoredString, data), text.capacity);
  } else if (kind_ == Kind::vector) {
    const auto list = header<StoredVector>();
    require(list.size <= list.capacity, "the size exceeds the capacity");
    visit_block(view_.offset_, std::uint64_t{list.capacity} * part(0).bytes);
  } else if (kind_ == Kind::ring) {
    const auto queue = header<StoredRing>();
    require(queue.log2_capacity < 32, "the capacity is invalid");
    require(queue.size <= queue.capacity(), "the size exceeds the capacity");
    visit_block(view_.offset_, queue.capacity() * part(0).bytes);
  } else if (kind_ == Kind::pool || kind_ == Kind::hash_map) {
    visit_segments();
  } else if (kind_ == Kind::stream) {
    const StoredStream log = stream();
    require(size() == 0 || log.buffer_bytes < log.block_bytes, "the stream's block has no space for its event index");
    require(log.dropped <= log.last && size() <= log.buffer_bytes / StoredEvent::bytes_for(1),
            "the size exceeds the capacity");
    visit_block(view_.offset_, log.block_bytes);
  }
}

void StateReader::visit_segments() const {
  if (slots() == 0) return;
  const std::uint64_t directory_bytes = kind_ == Kind::hash_map ? sizeof(HashDirectory) : pool_directory_bytes;
  const std::uint64_t directory = visit_block(view_.offset_, directory_bytes);
  for (std::uint32_t segment = 0; segment <= segment_of(slots() - 1); ++segment)
    visit_block(directory + segment * sizeof(BlockRef), segment_slots(segment) * slot_bytes());
}

std::uint64_t StateReader::storage() const {
  return kind_ == Kind::array ? view_.offset_ : load<BlockRef>(view_.offset_).offset();
}

std::uint32_t StateReader::front() const {
  return kind_ == Kind::ring ? header<StoredRing>().head : 0;
}

StoredStream StateReader::stream() const {
  return header<StoredStream>();
}

std::uint64_t StateReader::slots() const {
  if (kind_ == Kind::ring) return size() == 0 ? 0 : header<StoredRing>().capacity();
  if (kind_ == Kind::hash_map) return header<StoredHashMap>().buckets;
  return kind_ == Kind::pool ? header<StoredPool>().slots : size();
}

std::uint64_t StateReader::slot_bytes() const {
  if (kind_ == Kind::hash_map) return sizeof(BlockRef);
  return kind_ == Kind::pool ? EntryLayout::of_pool(part(0)).bytes : part(0).bytes;
}

std::uint64_t StateReader::slot_offset(std::uint64_t index) const {
  const auto segment = load<BlockRef>(storage() + segment_of(index) * sizeof(BlockRef));
  return follow(segment) + index_in_segment(index) * slot_bytes();
}

const StateType& StateReader::part(std::size_t index) const {
  return view_.descriptor().type(type_.parts[index]);
}

/// Returns a view of the value at `offset`. `index` selects its type among this value's field or element types.
StateView StateReader::child(std::size_t index, std::uint64_t offset) const {
  require(view_.depth_ < StateView::max_depth, "values are nested too deeply or form a cycle");
  StateView view = view_;
  view.type_ = &part(index);
  view.offset_ = offset;
  view.depth_ += 1;
  view.is_saved_ |= type_.is_hosted();
  return view;
}

std::string_view StateReader::bytes() const {
  if (kind_ == Kind::event) return read(view_.offset_, sizeof(StoredEvent) + header<StoredEvent>().length);
  if (kind_ != Kind::string) return read(view_.offset_, type_.bytes);
  if (type_.is_fixed_string()) return read(view_.offset_ + 1, load<std::uint8_t>(view_.offset_));
  const auto text = header<StoredString>();
  return read(text.size <= StoredString::inline_bytes ? view_.offset_ + sizeof text.size : follow(text.data),
              text.size);
}

std::uint64_t StateReader::size() const {
  switch (kind_) {
    case Kind::number:
    case Kind::event:
    case Kind::string:
      break;
    case Kind::stream:
      return stream().last - stream().dropped;
    case Kind::structure:
      return type_.shown_parts().size();
    case Kind::array:
      return type_.parameter;
    case Kind::optional:
      return load<std::uint8_t>(view_.offset_ + part(0).bytes) != 0 ? 1 : 0;
    case Kind::vector:
      return header<StoredVector>().size;
    case Kind::ring:
      return header<StoredRing>().size;
    case Kind::pool:
      return header<StoredPool>().size;
    case Kind::map:
      return header<StoredMap>().size;
    case Kind::hash_map:
      return header<StoredHashMap>().size;
  }
  return 0;
}

std::optional<StateEntry> StateReader::at(std::uint64_t index) const {
  if (kind_ == Kind::pool) return pool_slot(index);
  if (kind_ == Kind::stream) return event(index);
  if (index >= (kind_ == Kind::structure ? type_.parts.size() : size())) return std::nullopt;
  if (kind_ == Kind::structure)
    return StateEntry{child(index, view_.offset_ + type_.parts[index].offset), type_.parts[index].name};
  if (kind_ == Kind::optional) return StateEntry{child(0, view_.offset_)};
  std::uint64_t data = view_.offset_;
  std::uint64_t slot = index;
  if (kind_ == Kind::vector) data = follow(header<StoredVector>().data);
  if (kind_ == Kind::ring) {
    const auto queue = header<StoredRing>();
    data = follow(queue.data);
    slot = (queue.head + index) % queue.capacity();
  }
  return StateEntry{.value = child(0, data + slot * part(0).bytes), .index = index};
}

std::optional<StateEntry> StateReader::pool_slot(std::uint64_t index) const {
  const auto stored = header<StoredPool>();
  if (index >= stored.slots) return std::nullopt;
  const std::uint64_t slot = slot_offset(index);
  const auto state = load<PoolSlotHeader>(slot);
  if (!state.in_use()) return std::nullopt;
  const StateView object = child(0, slot + EntryLayout::of_pool(part(0)).value_at);
  return StateEntry{.value = object, .index = index, .generation = state.generation};
}

std::optional<StateEntry> StateReader::event(std::uint64_t number) const {
  const StoredStream log = stream();
  if (!log.holds(number)) return std::nullopt;
  const std::uint64_t block = follow(log.data);
  const auto word_at = [&](std::uint64_t word) { return load<std::uint32_t>(block + word); };
  const std::uint32_t offset = log.offset_of(number, word_at);
  const std::uint32_t length = word_at(offset);
  require(length != 0 && offset + StoredEvent::bytes_for(length) <= log.buffer_bytes, "an event is out of bounds");
  return StateEntry{.value = child(0, block + offset), .index = number};
}

/// Reads the map entry that the reference at `ref_at` points to.
StateEntry StateReader::visit_pair(std::uint64_t ref_at, const EntryLayout& layout) const {
  const std::uint64_t block = visit_block(ref_at, layout.bytes);
  return {.value = child(1, block + layout.value_at), .key = child(0, block + layout.key_at)};
}

/// Visits the map entries that an array of `count` references points to.
bool StateReader::visit_pairs(std::uint64_t refs_at, std::uint64_t count, const Visit& visit) const {
  const EntryLayout layout = EntryLayout::of_map(type_, part(0), part(1));
  for (std::uint64_t i = 0; i < count; ++i) {
    const std::uint64_t ref_at = refs_at + i * sizeof(BlockRef);
    if (!skips(ref_at) && !visit(visit_pair(ref_at, layout))) return false;
  }
  return true;
}

/// Like visit_tree(), for a whole Map that is not empty.
bool StateReader::visit_map(const std::string_view* key, const Visit& visit) const {
  const auto map = header<StoredMap>();
  if (!map.has_list()) return visit_tree(view_.offset_, max_tree_levels, key, visit);
  require(map.size <= MapList::capacity, "the size exceeds the capacity");
  return visit_pairs(visit_block(view_.offset_, sizeof(MapList)), map.size, visit);
}

/// Visits the entries of a subtree or, if `key` is not null, only those of the leaf that may hold the key.
bool StateReader::visit_tree(std::uint64_t ref_at, std::uint32_t parent_level, const std::string_view* key,
                             const Visit& visit) const {
  const InnerNodeLayout inner{part(0).bytes};
  const auto node = load<MapLeaf>(follow(load<BlockRef>(ref_at)));
  require(node.level < parent_level, "tree nodes form a cycle");
  const std::uint64_t capacity = node.level == 0 ? MapLeaf::capacity : inner.capacity();
  require(node.count <= capacity, "a tree node has too many entries");
  if (node.level == 0)
    return visit_pairs(visit_block(ref_at, sizeof(MapLeaf)) + offsetof(MapLeaf, refs), node.count, visit);
  const std::uint64_t block = visit_block(ref_at, inner.bytes());
  for (std::uint64_t i = 0; i < node.count; ++i) {
    if (key != nullptr && i + 1 < node.count) {
      const StateView next_label = child(0, block + inner.label_at(i + 1));
      const auto order = compare_keys(view_.descriptor(), part(0), *key, key_bytes(next_label));
      if (type_.kind == "map/3" && type_.parameter != 0 ? order <= 0 : order >= 0) continue;
    }
    const std::uint64_t subtree = block + inner.ref_at(i);
    if (skips(subtree)) continue;
    if (!visit_tree(subtree, node.level, key, visit) || key != nullptr) return false;
  }
  return true;
}

bool StateReader::visit_bucket(std::uint64_t bucket, const Visit& visit) const {
  const std::uint64_t head = slot_offset(bucket);
  for (std::uint64_t ref_at = head; !load<BlockRef>(ref_at).is_null() && !skips(ref_at);
       ref_at = follow(load<BlockRef>(ref_at))) {
    if (!visit(visit_pair(ref_at, EntryLayout::of_map(type_, part(0), part(1))))) return false;
  }
  return true;
}

void StateReader::for_each(const Visit& visit, std::uint64_t first) const {
  if (kind_ != Kind::pool && !is_map()) {
    const std::uint64_t base = kind_ == Kind::stream ? stream().dropped + 1 : 0;
    for (std::uint64_t index = first; index < size(); ++index) {
      if (!visit(*at(base + index))) return;
    }
    return;
  }
  std::uint64_t count = 0;
  const Visit counted = [&](const StateEntry& entry) { return count++ < first || visit(entry); };
  if (kind_ == Kind::map) {
    if (storage() != 0 && !visit_map(nullptr, counted)) return;
  } else if (kind_ == Kind::hash_map) {
    for (std::uint64_t bucket = 0; bucket < header<StoredHashMap>().buckets; ++bucket) {
      if (!visit_bucket(bucket, counted)) return;
    }
  } else {
    for (std::uint64_t index = 0; index < header<StoredPool>().slots; ++index) {
      if (const auto entry = pool_slot(index); entry && !counted(*entry)) return;
    }
  }
  require(count == size(), "the size differs from the number of entries");
}

std::vector<StateEntry> StateReader::stored_entries(std::uint64_t first, std::uint64_t limit) const {
  std::vector<StateEntry> found;
  if (limit == 0) return found;
  const auto add = [&](const StateEntry& entry) {
    found.push_back(entry);
    return found.size() < limit;
  };
  for_each(add, first);
  return found;
}

std::vector<StateEntry> StateReader::entries(std::uint64_t first, std::uint64_t limit) const {
  if (kind_ != Kind::hash_map || limit == 0) return stored_entries(first, limit);
  const std::uint64_t count = first + std::min(limit, UINT64_MAX - first);
  std::vector<StateEntry> lowest;  // A heap, with its highest key in front.
  std::string highest_key;         // Set once the heap is full.
  for_each([&](const StateEntry& entry) {
    if (lowest.size() == count) {
      if (compare_keys(view_.descriptor(), part(0), key_bytes(*entry.key), highest_key) >= 0) return true;
      std::ranges::pop_heap(lowest, precedes);
      lowest.pop_back();
    }
    lowest.push_back(entry);
    std::ranges::push_heap(lowest, precedes);
    if (lowest.size() == count) highest_key = key_bytes(*lowest.front().key);
    return true;
  });
  std::ranges::sort_heap(lowest, precedes);
  lowest.erase(lowest.begin(), lowest.begin() + static_cast<std::ptrdiff_t>(std::min(first, lowest.size())));
  return lowest;
}

std::vector<std::uint64_t> StateReader::touched_indexes(const TouchedUnits& touched) const {
  std::vector<std::uint64_t> found;
  if (kind_ == Kind::pool || kind_ == Kind::hash_map) {
    for (std::uint64_t first = 0; first < slots();) {
      const std::uint64_t count = std::min(segment_slots(segment_of(first)), slots() - first);
      touched.add_slots({slot_offset(first), slot_bytes(), first, count}, found);
      first += count;
    }
  } else {
    touched.add_slots({storage(), slot_bytes(), 0, slots()}, found);
    for (std::uint64_t& index : found) index = (index - front()) % slots();
  }
  return found;
}

std::vector<StateEntry> StateReader::touched_entries() const {
  std::vector<StateEntry> found;
  const Visit add = [&](const StateEntry& entry) {
    found.push_back(entry);
    return true;
  };
  if (kind_ == Kind::hash_map) {
    for (const std::uint64_t bucket : touched_indexes(*walk_.touched)) visit_bucket(bucket, add);
  } else if (storage() != 0) {
    visit_map(nullptr, add);
  }
  return found;
}

std::optional<StateEntry> StateReader::find(std::string_view key) const {
  std::optional<StateEntry> found;
  if (size() == 0) return found;
  const Visit match = [&](const StateEntry& entry) {
    if (key_bytes(*entry.key) == key) found = entry;
    return !found;
  };
  if (kind_ == Kind::hash_map && !part(0).is_string() && !is_packed(view_.descriptor(), part(0))) {
    for_each(match);
    return found;
  }
  if (kind_ == Kind::hash_map) {
    const std::uint32_t buckets = header<StoredHashMap>().buckets;
    require(buckets != 0, "the hash table has no buckets");
    const auto secret = load<HashSecret>(storage() + offsetof(HashDirectory, secret));
    const auto hash = static_cast<std::uint32_t>(siphash13(secret, std::as_bytes(std::span(key))));
    visit_bucket(hash & bucket_mask(hash, buckets), match);
    return found;
  }
  visit_map(&key, match);
  StateWalk scan;
  // The application may have its own order for a struct or an enum.
  const bool may_have_own_order = part(0).kind == "struct" || !part(0).enumerators.empty();
  if (!found && may_have_own_order && !type_.has_keys_in_rows()) StateReader(view_, scan).for_each(match);
  return found;
}

bool StateReader::precedes(const StateEntry& a, const StateEntry& b) {
  if (!a.key) return std::pair(a.index, a.generation) < std::pair(b.index, b.generation);
  return compare_keys(a.key->descriptor(), a.key->type(), key_bytes(*a.key), key_bytes(*b.key)) < 0;
}

}  // namespace lockstep::detail
