// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The first layer of an Arena (arena.hpp). It knows where the bytes of the attached arena are, and converts between
/// offsets and addresses. It also tells containers which arena is current on their thread.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>

#include "lockstep/detail/arena_hash.hpp"
#include "lockstep/detail/arena_layout.hpp"
#include "lockstep/detail/overflow.hpp"

namespace lockstep {

/// The current location of an arena and of its hash (base/state_digest.hpp).
struct ArenaMemory {
  std::span<std::byte> bytes;  ///< 16-byte aligned. Holds the arena's used bytes, followed by zeros.
  HashSum* sum = nullptr;      ///< Weighted sum of the pages.
  PageHash* pages = nullptr;   ///< One element for each page of `bytes`.
  std::uint32_t index = 0;     ///< Identifies the arena to its ArenaOwner.
};

namespace detail {
class LiveObjects;
}  // namespace detail

/// Provides the memory of arenas.
class ArenaOwner {
 public:
  /// Moves arena `index` to memory of at least `bytes`.
  [[nodiscard]] virtual ArenaMemory grow(std::uint32_t index, std::uint64_t bytes) = 0;
  /// Called before a write to a range of offsets in the body of arena `index`, if `watches_writes` is set.
  virtual void before_change(std::uint32_t /*index*/, std::uint64_t /*begin*/, std::uint64_t /*end*/) {}

  std::uint64_t limit_bytes = UINT64_MAX;  ///< Limit on `used_bytes`.
  std::uint64_t used_bytes = 0;            ///< Total size of the owner's arenas.
  bool watches_writes = false;
  detail::LiveObjects* objects = nullptr;  ///< The hosted objects of the arenas. Null if they cannot be used.

 protected:
  ~ArenaOwner() = default;
};

class ArenaView {
 public:
  ArenaView(const ArenaView&) = delete;
  ArenaView& operator=(const ArenaView&) = delete;

  /// Points this handle at an arena. Call only between steps.
  void attach(ArenaOwner& owner, const ArenaMemory& memory) {
    owner_ = &owner;
    base_ = memory.bytes.data();
    header_ = reinterpret_cast<ArenaHeader*>(base_);
    contiguous_bytes_ = memory.bytes.size();
    hash_.attach(memory.sum, memory.pages);
    index_ = memory.index;
    publish(/*is_contiguous=*/true);
  }

  /// Returns ArenaMemory::index.
  [[nodiscard]] std::uint32_t index() const { return index_; }
  [[nodiscard]] ArenaOwner& owner() const { return *owner_; }
  /// Returns the owner's hosted objects. Returns null if there are none, or before the first attach().
  [[nodiscard]] detail::LiveObjects* live_objects() const { return owner_ == nullptr ? nullptr : owner_->objects; }
  /// Returns the value of ArenaMemory::sum.
  [[nodiscard]] HashSum sum() const { return hash_.sum(); }
  /// Tells this handle that ArenaMemory::sum has moved. May be called during a step.
  void move_sum(HashSum& sum) { hash_.move_sum(sum); }

  /// A faster Arena::set_current(this).
  void make_current() { current_ = {this, base_, contiguous_bytes_, overflow_.empty()}; }
  /// Makes containers read the contiguous arena at `base`, until the next Arena::set_current(). They must not write.
  static void read_at(const std::byte* base) {
    current_.base = const_cast<std::byte*>(base);
    current_.contiguous_bytes = UINT64_MAX;
  }
  /// Returns at(ref) of the current arena. Containers call this for every access.
  [[nodiscard, gnu::always_inline]] static std::byte* current_at(BlockRef ref) {
    if (ref.offset() >= current_.contiguous_bytes) [[unlikely]]
      return current_overflow_at(ref);
    return current_.base + ref.offset();
  }
  /// Like current_at(), for element `index` of a block. A container must use it for each element that it hands out.
  template <class T>
  [[nodiscard, gnu::always_inline]] static T* current_element_at(BlockRef ref, std::size_t index) {
    if (ref.offset() >= current_.contiguous_bytes) [[unlikely]]
      return reinterpret_cast<T*>(current_overflow_element_at(ref, index * sizeof(T)));
    return reinterpret_cast<T*>(current_.base + ref.offset()) + index;
  }

  /// Returns true if current_at() is always current_base() plus an offset. A search can then skip its checks.
  [[nodiscard]] static bool is_current_contiguous() { return current_.is_contiguous; }
  [[nodiscard]] static std::byte* current_base() { return current_.base; }

  [[nodiscard]] std::byte* at(BlockRef ref) { return at_offset(ref.offset()); }
  [[nodiscard]] const std::byte* at(BlockRef ref) const { return at_offset(ref.offset()); }
  [[nodiscard]] std::byte* at_offset(std::uint64_t offset) const {
    if (offset >= contiguous_bytes_) [[unlikely]]
      return overflow_at(offset);
    return base_ + offset;
  }
  /// Returns the byte offset of `address`, or UINT64_MAX if the address is outside the arena.
  [[nodiscard]] std::uint64_t offset_of(const void* address) const {
    return distance_to(address) < contiguous_bytes_ ? distance_to(address) : overflow_offset_of(address);
  }
  [[nodiscard]] bool contains(const void* address) const { return offset_of(address) != UINT64_MAX; }
  /// Returns the arena's used bytes from `offset` on, as far as they are contiguous in memory.
  [[nodiscard]] std::span<std::byte> piece_at(std::uint64_t offset) const;
  /// Returns the used part of the arena. These bytes are hashed and snapshotted. The result excludes blocks that the
  /// running handler has allocated outside the arena's contiguous memory (see overflow.hpp). It is empty
  /// during a Quarantine.
  [[nodiscard]] std::span<const std::byte> image() const {
    return {base_, std::min(header().high_water_bytes, contiguous_bytes_)};
  }
  [[nodiscard]] const ArenaHeader& header() const { return *header_; }
  [[nodiscard]] std::uint64_t capacity_bytes() const { return header().capacity_bytes(); }
  [[nodiscard]] std::byte* first_block_data() const { return base_ + sizeof(ArenaHeader); }

  /// Grows the arena's memory to at least `min_bytes`, followed by `arena_guard_bytes` of unused memory in which
  /// out-of-bounds writes can be detected. May move the arena, so call only between steps.
  void reserve_guard(std::uint64_t min_bytes);

 protected:
  ArenaView() = default;
  ~ArenaView() = default;

  [[nodiscard]] static ArenaView* current_view() { return current_.arena; }
  /// `arena` may be null. Returns the previous one.
  static ArenaView* exchange_current(ArenaView* arena);
  /// Returns true if `bytes`, which are at most a page, are all zero.
  [[nodiscard]] static bool is_zero(std::span<const std::byte> bytes);

  [[nodiscard]] std::byte* base() const { return base_; }
  /// Returns the size of the part that is stored at base(). The rest of the arena is in the overflow.
  [[nodiscard]] std::uint64_t contiguous_bytes() const { return contiguous_bytes_; }
  [[nodiscard]] ArenaHeader& writable_header() const { return *header_; }
  [[nodiscard]] ArenaHash& hash() { return hash_; }
  [[nodiscard]] std::uint64_t distance_to(const void* address) const {
    return reinterpret_cast<std::uintptr_t>(address) - reinterpret_cast<std::uintptr_t>(base_);
  }

  [[nodiscard]] bool has_overflow() const { return !overflow_.empty(); }
  /// Adds a zeroed block at the end of the arena, which does not fit in its memory.
  void add_overflow(std::uint64_t offset, std::uint64_t bytes);
  /// Moves a range of offsets from the overflow to its place in the arena's memory, which must have grown.
  void move_from_overflow(std::uint64_t begin, std::uint64_t end);
  /// Discards the overflow. `memory_bytes` is the size of the memory at base().
  void drop_overflow(std::uint64_t memory_bytes);

  /// Makes `header` stand in for the arena's own, and sends each new block to the overflow. Allocations then leave no
  /// trace in the arena. Call restore_header() and drop_overflow() afterwards.
  void replace_header(ArenaHeader& header);
  void restore_header() { header_ = reinterpret_cast<ArenaHeader*>(base_); }

 private:
  friend class Quarantine;

  /// A copy of the fields that current_at() needs, which saves it a dependent load.
  struct Current {
    ArenaView* arena;
    std::byte* base;
    std::uint64_t contiguous_bytes;
    bool is_contiguous;
  };

  // These functions also serve a Quarantine.
  [[nodiscard, gnu::pure, gnu::cold]] static std::byte* current_overflow_at(BlockRef ref) noexcept;
  [[nodiscard, gnu::pure, gnu::cold]] static std::byte* current_overflow_element_at(BlockRef ref,
                                                                                    std::uint64_t offset) noexcept;
  [[nodiscard, gnu::pure]] std::byte* overflow_at(std::uint64_t offset) const noexcept;
  [[nodiscard, gnu::pure]] std::uint64_t overflow_offset_of(const void* address) const noexcept;

  void publish() { publish(overflow_.empty()); }
  void publish(bool is_contiguous) {
    if (current_.arena != this) return;
    current_.base = base_;
    current_.contiguous_bytes = contiguous_bytes_;
    current_.is_contiguous = is_contiguous;
  }

  inline static constinit thread_local Current current_{};

  std::byte* base_ = nullptr;
  std::uint64_t contiguous_bytes_ = 0;
  ArenaHeader* header_ = nullptr;  // Points to base_, except after replace_header().
  ArenaOwner* owner_ = nullptr;
  std::uint32_t index_ = 0;
  ArenaHash hash_;
  Overflow overflow_;
};

}  // namespace lockstep
