// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StateReader decodes one value in an image, which is an untrusted copy of an actor's memory. It implements the
/// containers' byte layouts for StateView. Every function throws StateError if the image is corrupt.

#include <algorithm>
#include <cstdint>
#include <functional>
#include <span>
#include <vector>

#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/event_log.hpp"
#include "lockstep/state_view.hpp"

namespace lockstep::detail {

/// The parts of an actor's memory that may have changed, as a set of 16-byte units.
struct TouchedUnits {
  static constexpr std::uint64_t unit_bytes = 16;

  /// An array of `count` elements of `slot_bytes` each, which starts at byte `offset`. The elements are numbered from
  /// `first`.
  struct Slots {
    std::uint64_t offset, slot_bytes, first, count;
  };

  std::vector<std::uint64_t> units;  ///< Byte offsets divided by unit_bytes, in ascending order.

  /// Returns the elements of `units` that overlap a range of bytes.
  [[nodiscard]] std::span<const std::uint64_t> within(std::uint64_t offset, std::uint64_t bytes) const {
    if (bytes == 0) return {};
    return {std::ranges::lower_bound(units, offset / unit_bytes),
            std::ranges::upper_bound(units, (offset + bytes - 1) / unit_bytes)};
  }

  /// Appends to `numbers` the number of each array element that overlaps memory that may have changed.
  void add_slots(const Slots& slots, std::vector<std::uint64_t>& numbers) const {
    std::uint64_t next = 0;
    for (const std::uint64_t unit : within(slots.offset, slots.count * slots.slot_bytes)) {
      const std::uint64_t begin = std::max(unit * unit_bytes, slots.offset) - slots.offset;
      const std::uint64_t end = (unit + 1) * unit_bytes - slots.offset;
      next = std::max(next, begin / slots.slot_bytes);
      for (; next < slots.count && next * slots.slot_bytes < end; ++next) numbers.push_back(slots.first + next);
    }
  }
};

struct EntryLayout;

struct StateBlock {
  std::uint64_t offset = 0;
  std::uint64_t bytes = 0;
  std::uint64_t ref_at = 0;  ///< Offset of the reference through which the block was reached.
  friend auto operator<=>(const StateBlock&, const StateBlock&) = default;
};

/// The state of one traversal of an actor's memory (its image), shared by all StateReaders of that traversal. A
/// traversal visits each value at most once, and valid blocks do not overlap. If visited_bytes exceeds the size of the
/// image, the image must therefore contain a cycle or a shared block.
struct StateWalk {
  std::uint64_t visited_bytes = 0;
  std::uint64_t target = UINT64_MAX;          ///< An image offset to search for.
  bool met_target = false;                    ///< Set when a visited block contains `target`.
  std::vector<StateBlock>* blocks = nullptr;  ///< If set, receives the visited blocks.
  /// If set, limits the traversal of a map to the parts that may have changed: a reference is followed only if it is
  /// stored in one of these byte ranges.
  const TouchedUnits* touched = nullptr;
  /// Order-independent hash of the offsets of the references that `touched` excluded. If two traversals have the same
  /// hash, they skipped the same parts of the map.
  std::uint64_t skipped_refs = 0;
};

class StateReader {
 public:
  /// A `number` is any scalar of a fixed size, including a StringKey.
  enum class Kind { number, string, structure, array, optional, vector, ring, pool, map, hash_map, stream, event };
  /// A callback for each field or element of the value. It returns false to end the iteration.
  using Visit = std::function<bool(const StateEntry&)>;

  StateReader(const StateView& view, StateWalk& walk);

  [[nodiscard]] Kind kind() const { return kind_; }
  [[nodiscard]] const StateType& type() const { return type_; }
  [[nodiscard]] bool is_scalar() const {
    return kind_ == Kind::number || kind_ == Kind::string || kind_ == Kind::event;
  }
  [[nodiscard]] bool is_map() const { return kind_ == Kind::map || kind_ == Kind::hash_map; }
  /// Returns true for a Vector in the saved form of a Hosted. An index does not identify its elements over time.
  [[nodiscard]] bool is_saved_vector() const { return kind_ == Kind::vector && view_.is_saved_; }
  /// Returns the bytes of all elements of a Vector.
  [[nodiscard]] std::string_view element_bytes() const { return read(storage(), size() * part(0).bytes); }
  /// A set is a map whose values are empty structs. A Table has Kind::map.
  [[nodiscard]] bool is_set() const {
    return is_map() && part(1).kind == "struct" && part(1).parts.empty() && part(1).bytes == 1;
  }
  /// Returns the value's bytes. For a String, these are its characters. For a stream event, they include its message.
  /// For other types, they exclude the blocks that the value points to.
  [[nodiscard]] std::string_view bytes() const;
  [[nodiscard]] std::uint64_t size() const;

  /// Visits the fields or elements in storage order, after skipping `first`.
  void for_each(const Visit& visit, std::uint64_t first = 0) const;
  /// Implements StateView::entries().
  [[nodiscard]] std::vector<StateEntry> entries(std::uint64_t first, std::uint64_t limit) const;
  /// Like entries(), but in storage order, so it does not read all keys of a HashMap.
  [[nodiscard]] std::vector<StateEntry> stored_entries(std::uint64_t first, std::uint64_t limit) const;
  /// Returns a field, an element or a Pool slot by position, or an event by number. The value must not be a map.
  [[nodiscard]] std::optional<StateEntry> at(std::uint64_t index) const;
  /// Returns the map entry whose key has the stored bytes `key` (see state_text.hpp).
  [[nodiscard]] std::optional<StateEntry> find(std::string_view key) const;

  /// Returns the offset of a container's top-level storage, such as its element array or root node, or 0 if none.
  [[nodiscard]] std::uint64_t storage() const;
  /// Returns a Ring's head counter, which increases with each pop_front(). Returns 0 for other types.
  [[nodiscard]] std::uint32_t front() const;
  /// Returns the header of a stream.
  [[nodiscard]] StoredStream stream() const;
  /// Returns the number of element slots in the container, or of buckets in a HashMap. For a Ring or Pool, unused slots
  /// count too.
  [[nodiscard]] std::uint64_t slots() const;
  /// Returns the offset of a Pool slot or a HashMap bucket.
  [[nodiscard]] std::uint64_t slot_offset(std::uint64_t index) const;
  /// Returns the indexes of the elements, Pool slots or buckets that overlap `touched`, including unused slots.
  [[nodiscard]] std::vector<std::uint64_t> touched_indexes(const TouchedUnits& touched) const;
  /// Returns the map entries that may have changed. Skips each bucket or subtree whose reference is outside the memory
  /// marked as possibly changed (StateWalk::touched).
  [[nodiscard]] std::vector<StateEntry> touched_entries() const;

  [[nodiscard]] static Kind kind_of(const StateType& type);
  /// Returns a view like `view` that reads from `image`, another copy of the actor's memory, at the same offset.
  [[nodiscard]] static StateView in_image(StateView view, std::span<const std::byte> image);
  /// Returns true if entry `a` sorts before `b`. Their containers must have the same type. Map entries compare by key.
  /// Other entries compare by index, and then by generation (in a Pool).
  [[nodiscard]] static bool precedes(const StateEntry& a, const StateEntry& b);

 private:
  void require(bool condition, const char* fault) const;
  [[nodiscard]] std::string_view read(std::uint64_t offset, std::uint64_t count) const;
  template <class T>
  [[nodiscard]] T load(std::uint64_t offset) const;
  template <class Header>
  [[nodiscard]] Header header() const;
  [[nodiscard]] std::uint64_t follow(BlockRef ref) const;
  [[nodiscard]] bool skips(std::uint64_t ref_at) const;
  std::uint64_t visit_block(std::uint64_t ref_at, std::uint64_t count) const;
  [[nodiscard]] const StateType& part(std::size_t index) const;
  [[nodiscard]] StateView child(std::size_t index, std::uint64_t offset) const;

  [[nodiscard]] std::uint64_t slot_bytes() const;
  void visit_segments() const;
  [[nodiscard]] std::optional<StateEntry> pool_slot(std::uint64_t index) const;
  [[nodiscard]] std::optional<StateEntry> event(std::uint64_t number) const;
  void visit_storage() const;

  [[nodiscard]] StateEntry visit_pair(std::uint64_t ref_at, const EntryLayout& layout) const;
  bool visit_pairs(std::uint64_t refs_at, std::uint64_t count, const Visit& visit) const;
  bool visit_map(const std::string_view* key, const Visit& visit) const;
  bool visit_tree(std::uint64_t ref_at, std::uint32_t parent_level, const std::string_view* key,
                  const Visit& visit) const;
  bool visit_bucket(std::uint64_t bucket, const Visit& visit) const;

  StateView view_;
  StateWalk& walk_;
  const StateType& type_;
  Kind kind_;
};

}  // namespace lockstep::detail
