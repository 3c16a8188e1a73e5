// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An arena stores one actor's state as a contiguous, position-independent byte image. Blocks refer to each other by
/// offset (Link). Unused memory is zero and the free lists are part of the image. The bytes therefore depend only on
/// the messages that the actor has handled, not on the process or compiler.
///
/// Containers call before_write() before every write. It saves the old bytes so that a failed handler can be rolled
/// back, and marks 4 KiB pages dirty for hashing and snapshots. Application code does not call it.
///
/// An Arena object is a non-owning handle, used only by the executor that owns the actor's shard. Capacity is 4 KiB to
/// 64 GiB, in whole pages. A block is at most 4 GiB.

#include <cstddef>
#include <cstdint>
#include <span>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/size_class.hpp"
#include "lockstep/detail/write_barrier.hpp"

namespace lockstep {

inline constexpr std::size_t page_bytes = 4096;

/// An offset into an arena, in 16-byte units. 0 is null, because the header occupies that offset.
struct Link {
  std::uint32_t units = 0;
  friend bool operator==(const Link&, const Link&) = default;
  [[nodiscard]] bool is_null() const { return units == 0; }
};

/// The first 512 bytes of an arena. The block that holds the actor struct follows.
///
///       0  layout | zero | capacity_bytes
///      16  high_water_bytes | allocated_bytes     All bytes above the high-water mark are zero.
///      32  blocks | zero
///      64  free_blocks[112]                       One free list per size class. A free block is zero except for
///                                                 the link to the next block in its first 4 bytes.
struct ArenaHeader {
  std::uint32_t layout;  ///< Version of the arena format. Must equal current_layout.
  std::uint32_t zero;
  std::uint64_t capacity_bytes;    ///< Maximum size of the arena; a multiple of 4096.
  std::uint64_t high_water_bytes;  ///< End of the used part of the arena. Decreases only on rollback.
  std::uint64_t allocated_bytes;   ///< Total size of live blocks, each rounded up to its size class.
  std::uint64_t blocks;            ///< Number of live blocks.
  std::uint64_t zeros[3];
  Link free_blocks[size_class_count];

  static constexpr std::uint32_t current_layout = 1;
};
static_assert(sizeof(ArenaHeader) == 512 && offsetof(ArenaHeader, capacity_bytes) == 8);
static_assert(offsetof(ArenaHeader, high_water_bytes) == 16 && offsetof(ArenaHeader, allocated_bytes) == 24);
static_assert(offsetof(ArenaHeader, blocks) == 32 && offsetof(ArenaHeader, free_blocks) == 64);

/// Bitmaps that track changed actor memory for hashing and snapshots: one bit per page, and one summary bit per arena.
/// The arena only sets bits; the code that reads them clears them.
struct PageMarks {
  std::uint64_t* pages;  ///< Dirty bitmap with one bit per 4 KiB page of the arena.
  std::uint64_t* arenas;
  std::uint64_t arena_bit;  ///< This arena's bit in *arenas. It is set when any page becomes dirty.
};

class Arena {
 public:
  /// Attaches to `memory`, which holds either zeros or the contents of an arena with this capacity, and marks the used
  /// pages dirty. `memory` must be 64-byte aligned, and its unused part must be zero.
  Arena(std::byte* memory, std::uint64_t capacity_bytes, WriteBarrier& barrier, PageMarks marks);

  /// Returns true if `image`, a copy of an arena's used bytes, has a header that matches its size and `capacity_bytes`.
  [[nodiscard]] static bool is_image(std::span<const std::byte> image, std::uint64_t capacity_bytes);

  /// Returns the arena of the handler running on this thread. Containers use it to convert offsets to pointers.
  [[nodiscard]] static Arena& current() {
    LOCKSTEP_ASSERT(current_ != nullptr, "lockstep containers must be used inside a handler");
    return *current_;
  }
  /// Sets this thread's current arena, which may be null, and returns the previous one.
  static Arena* set_current(Arena* arena) {
    Arena* const before = current_;
    current_ = arena;
    return before;
  }

  /// Allocates at least `bytes` of zeroed, 16-byte aligned memory. Throws TrapError{arena_exhausted} if full.
  [[nodiscard]] Link allocate(std::uint32_t bytes);
  /// Zeroes and frees a block; ignores a null link. `bytes` must be the size passed to allocate(). To keep the undo log
  /// small, freeing a block over 4096 bytes from an earlier handler call is deferred until this handler succeeds. If
  /// the undo log is full, WriteBarrier::raised() reports the failure.
  void free(Link link, std::uint32_t bytes) noexcept;

  [[nodiscard]] std::byte* at(Link link) { return base_ + offset_of(link); }
  [[nodiscard]] const std::byte* at(Link link) const { return base_ + offset_of(link); }
  /// Converts a 16-byte aligned address inside the arena to an offset.
  [[nodiscard]] Link link_to(const void* address) const { return link_at(offset_of(address)); }
  [[nodiscard]] bool contains(const void* address) const { return offset_of(address) < capacity_; }

  /// Saves a range in the undo log and marks its pages dirty. Call it before every write. Ignores addresses outside the
  /// arena. Throws TrapError if the undo log is full, so destructors must not call it.
  void before_write(void* address, std::size_t bytes) {
    const std::uint64_t offset = offset_of(address);
    if (offset >= undo_limit_) {  // Outside the arena or newly allocated, so there are no old bytes to save.
      if (offset < capacity_) mark(offset, bytes);
      return;
    }
    if (!barrier_->is_saved(address, bytes)) save_for_undo(offset, bytes);
  }

  /// Starts undo logging for one handler call and saves the given range (normally the actor struct), so the handler can
  /// write there without calling before_write(). Returns false if the range does not fit in the undo log.
  [[nodiscard]] bool begin_step(void* address, std::size_t bytes);

  /// Returns the used part of the arena. These bytes are hashed and snapshotted.
  [[nodiscard]] std::span<const std::byte> image() const { return {base_, header().high_water_bytes}; }
  [[nodiscard]] const ArenaHeader& header() const { return *reinterpret_cast<const ArenaHeader*>(base_); }
  [[nodiscard]] std::uint64_t capacity_bytes() const { return capacity_; }
  /// The block that holds the actor struct.
  static constexpr Link first_block{sizeof(ArenaHeader) / 16};

 private:
  friend class WriteBarrier;
  friend class FinalStep;

  static constexpr std::uint64_t not_joined = UINT64_MAX;
  static constexpr std::uint64_t large_block_bytes = 4096;

  [[nodiscard]] std::uint64_t offset_of(const void* address) const {
    return reinterpret_cast<std::uintptr_t>(address) - reinterpret_cast<std::uintptr_t>(base_);
  }
  [[nodiscard]] static std::uint64_t offset_of(Link link) { return std::uint64_t{link.units} << 4; }
  [[nodiscard]] static Link link_at(std::uint64_t offset) { return {static_cast<std::uint32_t>(offset >> 4)}; }
  [[nodiscard]] ArenaHeader& mutable_header() { return *reinterpret_cast<ArenaHeader*>(base_); }
  [[nodiscard]] Link& next_of(Link block) { return *reinterpret_cast<Link*>(at(block)); }

  void mark_page(std::uint64_t page) {
    std::uint64_t& word = marks_.pages[page >> 6];
    const std::uint64_t bit = std::uint64_t{1} << (page & 63);
    if ((word & bit) != 0) return;
    word |= bit;
    *marks_.arenas |= marks_.arena_bit;
    if (barrier_->observer_ != nullptr) [[unlikely]]
      barrier_->observer_->before_change(base_, base_ + page * page_bytes);
  }
  void mark(std::uint64_t offset, std::uint64_t bytes) {
    const std::uint64_t end = (offset + bytes + page_bytes - 1) / page_bytes;
    for (std::uint64_t page = offset / page_bytes; page < end; ++page) mark_page(page);
  }

  void save_for_undo(std::uint64_t offset, std::size_t bytes);
  void save_for_undo_slow(std::uint64_t offset, std::size_t bytes);
  [[nodiscard]] bool save_units(std::uint64_t offset, std::size_t bytes);
  [[nodiscard]] bool join();
  [[nodiscard]] bool is_final() const { return undo_limit_ == 0; }
  Link take_free_block(std::uint32_t size_class, std::uint32_t bytes);
  Link take_fresh_block(std::uint64_t bytes);
  void push_free_block(const WriteBarrier::Trailer& block);
  void undo_pop(const WriteBarrier::Trailer& block);
  void undo_push(const WriteBarrier::Trailer& block, const std::byte* old);
  void undo_growth(std::uint64_t high_water_bytes);

  inline static constinit thread_local Arena* current_ = nullptr;

  std::byte* base_;
  std::uint64_t capacity_;
  std::uint64_t undo_limit_ = not_joined;  // Only writes below this offset are saved for undo, so 0 disables undo.
  WriteBarrier* barrier_;
  PageMarks marks_;
};

inline bool WriteBarrier::enter(Arena& arena) {
  constexpr std::uint32_t units = (sizeof(Enter) + 15) / 16;
  std::byte* const payload = append({.at = 0, .payload = units, .dirty = 0, .kind = Kind::enter, .size_class = 0});
  if (payload == nullptr) return false;
  const ArenaHeader& header = arena.header();
  last_enter_ =
      new (payload) Enter{arena_, last_enter_, header.high_water_bytes, header.allocated_bytes, header.blocks};
  arena_ = &arena;
  if (arena.undo_limit_ == Arena::not_joined) arena.undo_limit_ = header.high_water_bytes;
  return true;
}

/// Makes this thread's lockstep containers use the given arena until the end of the scope.
class CurrentArena {
 public:
  explicit CurrentArena(Arena& arena) : before_(Arena::set_current(&arena)) {}
  ~CurrentArena() { Arena::set_current(before_); }
  CurrentArena(const CurrentArena&) = delete;
  CurrentArena& operator=(const CurrentArena&) = delete;

 private:
  Arena* before_;
};

/// Disables undo logging for a scope. The executor uses it for its own writes between handlers, which are never rolled
/// back. Writes still mark pages dirty. Also makes `arena` this thread's current arena.
class FinalStep {
 public:
  explicit FinalStep(Arena& arena) : arena_(arena), current_(arena) {
    LOCKSTEP_ASSERT(arena.barrier_->arena_ == nullptr, "earlier writes must be committed or undone before a FinalStep");
    arena.barrier_->arena_ = &arena;
    arena.undo_limit_ = 0;
  }
  ~FinalStep() {
    arena_.barrier_->arena_ = nullptr;
    arena_.undo_limit_ = Arena::not_joined;
  }
  FinalStep(const FinalStep&) = delete;
  FinalStep& operator=(const FinalStep&) = delete;

 private:
  Arena& arena_;
  CurrentArena current_;
};

}  // namespace lockstep
