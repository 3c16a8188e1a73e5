// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An arena stores one actor's state as a contiguous, position-independent byte image. Blocks refer to each other by
/// offset (Link). Unused memory is zero and the free lists are part of the image. The bytes therefore depend only on
/// the messages that the actor has handled, not on the process or compiler.
///
/// Containers call before_write() before every write. That function saves the old bytes, so that a failed handler can
/// be rolled back. It also marks the affected 64-byte lines of the arena as dirty, for hashing and snapshots.
/// Application code does not call it.
///
/// An arena occupies only the memory that it uses. If a new block does not fit in that memory, the block is kept in
/// temporary storage (Overflow) until the handler ends. The arena then moves to larger memory, so a pointer into an
/// arena is invalid after commit().
///
/// An Arena object is a non-owning handle, used only by the executor that owns the actor's shard. Capacity is 4 KiB to
/// 64 GiB, in whole pages. A block is at most 4 GiB.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/overflow.hpp"
#include "lockstep/detail/size_class.hpp"
#include "lockstep/detail/write_barrier.hpp"

namespace lockstep {

inline constexpr std::size_t dirty_line_bytes = 64;
inline constexpr std::size_t page_bytes = 64 * dirty_line_bytes;

/// Returns a mask in which bit i is set if the range overlaps the i-th 64-byte line of its page. The range must be
/// non-empty and lie within one page.
[[nodiscard]] constexpr std::uint64_t line_mask(std::uint64_t offset, std::uint64_t bytes) {
  return (std::uint64_t{2} << ((offset + bytes - 1) / dirty_line_bytes % 64)) -
         (std::uint64_t{1} << (offset / dirty_line_bytes % 64));
}

/// An offset into an arena, in 16-byte units. 0 means null, because no block can start where the header is.
struct Link {
  std::uint32_t units = 0;
  friend bool operator==(const Link&, const Link&) = default;
  [[nodiscard]] bool is_null() const { return units == 0; }
};

/// The header of a free block; the rest of the block is zero. Free blocks are kept in a two-level list. The oldest free
/// block of each size class represents that class, and is called its anchor. ArenaHeader::anchors and `next_anchor`
/// link the anchors. The other free blocks of a class form a stack that starts at its anchor's `next`.
struct FreeBlock {
  Link next = {};
  /// Set only in a size class's oldest free block (its anchor). Links to the anchor of a larger size class.
  Link next_anchor = {};
  std::uint32_t size_class = 0;  ///< Set only in an anchor.
  std::uint32_t zero = 0;
};
static_assert(sizeof(FreeBlock) == 16);

/// The start of an arena. The block that holds the actor struct follows.
///
///       0  layout | blocks | capacity_bytes
///      16  high_water_bytes | allocated_bytes     All bytes above the high-water mark are zero.
///      32  anchors[16]                            Entry i leads to the free blocks of size classes i, i + 16, ...
struct ArenaHeader {
  std::uint32_t layout;            ///< Version of the arena format. Must equal current_layout.
  std::uint32_t blocks;            ///< Number of live blocks.
  std::uint64_t capacity_bytes;    ///< Maximum size of the arena; a multiple of 4096.
  std::uint64_t high_water_bytes;  ///< End of the used part of the arena. Decreases only on rollback.
  std::uint64_t allocated_bytes;   ///< Total size of live blocks, each rounded up to its size class.
  Link anchors[16];

  static constexpr std::uint32_t current_layout = 2;
};
static_assert(sizeof(ArenaHeader) == 96 && offsetof(ArenaHeader, capacity_bytes) == 8);
static_assert(offsetof(ArenaHeader, high_water_bytes) == 16 && offsetof(ArenaHeader, allocated_bytes) == 24);
static_assert(offsetof(ArenaHeader, blocks) == 4 && offsetof(ArenaHeader, anchors) == 32);

/// Change tracking for one 4 KiB page of an arena, kept by the ArenaOwner. A write to the page needs both fields, so
/// they are stored together in one CPU cache line.
struct PageState {
  std::uint64_t dirty_lines = 0;  ///< Bit i is set if the i-th 64-byte line may have changed since the last hashing.
  /// Checksum of the 64-byte lines that are not dirty. The ArenaOwner uses it to detect memory corruption.
  std::uint64_t checksum = 0;
};

/// The current location of an arena.
struct ArenaMemory {
  std::span<std::byte> bytes;        ///< 16-byte aligned. Holds the arena's used bytes, followed by zeros.
  const PageState* pages = nullptr;  ///< One element for each page of `bytes`.
  std::uint32_t index = 0;           ///< Identifies the arena to its ArenaOwner.
};

/// Provides the memory of arenas, and records which of their 64-byte lines have changed.
class ArenaOwner {
 public:
  /// Records that parts of `page` in arena `index` are about to change. `lines` has one bit for each 64-byte line of
  /// the page, and includes only lines that are not marked as dirty yet.
  virtual void mark_dirty(std::uint32_t index, std::uint64_t page, std::uint64_t lines) = 0;
  /// Moves the arena to memory of at least `bytes`.
  [[nodiscard]] virtual ArenaMemory grow(std::uint32_t index, std::uint64_t bytes) = 0;

 protected:
  ~ArenaOwner() = default;
};

/// A limit on the total number of bytes that several arenas use.
struct MemoryQuota {
  std::uint64_t limit_bytes = 0;
  std::uint64_t used_bytes = 0;
  [[nodiscard]] bool fits(std::uint64_t bytes) const { return used_bytes + bytes <= limit_bytes; }
};

class Arena {
 public:
  static constexpr std::uint64_t max_capacity_bytes = std::uint64_t{1} << 36;

  /// Creates a handle that is usable after attach(). Growth is charged to `quota`, which may be null.
  Arena(WriteBarrier& barrier, ArenaOwner& owner, MemoryQuota* quota = nullptr)
      : barrier_(&barrier), owner_(&owner), quota_(quota) {}

  /// Writes the image of an empty arena, which is only a header, to `memory`.
  static void format(std::byte* memory, std::uint64_t capacity_bytes);
  /// Points this handle at an arena. Call only between handlers.
  void attach(const ArenaMemory& memory) {
    LOCKSTEP_ASSERT(undo_limit_ == not_joined, "an arena handle must not be reattached while a handler runs");
    base_ = memory.bytes.data();
    header_ = reinterpret_cast<ArenaHeader*>(base_);
    contiguous_bytes_ = memory_bytes_ = memory.bytes.size();
    pages_ = memory.pages;
    index_ = memory.index;
  }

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

  /// Allocates at least `bytes` of zeroed, 16-byte aligned memory. Traps with arena_exhausted or shard_full.
  [[nodiscard]] Link allocate(std::uint32_t bytes);
  /// Zeroes and frees a block; ignores a null link. `bytes` must be the size passed to allocate(). If the block is over
  /// 4096 bytes and an earlier handler call allocated it, freeing may be postponed until this handler succeeds, which
  /// keeps the undo log small. If the undo log is full, WriteBarrier::raised() reports the failure.
  void free(Link link, std::uint32_t bytes) noexcept;

  /// Frees the previous block of a container that has grown. The handler may still hold references into the block, so
  /// the most recent such blocks keep their contents until commit. Writing to one fails the handler (TrapKind::misuse).
  void free_outgrown(Link link, std::uint32_t bytes) noexcept;
  /// Fails the handler if it wrote to a block after passing it to free_outgrown(). Call when the handler returns.
  void check_outgrown() const {
    if (outgrown_count_ != 0) [[unlikely]]
      for (const Outgrown& block : outgrown_) check_unchanged(block);
  }

  /// Returns true if a container should postpone destroying `bytes` of elements until commit, because destroying them
  /// now could fill the undo log.
  [[nodiscard]] bool should_defer_disposal(std::uint64_t bytes) const {
    return (bytes > 1024 || barrier_->has_discarded_much()) && can_fill_log();
  }
  /// Returns true if a container should allocate a new block instead of overwriting `bytes` of its old one. Overwriting
  /// saves the old contents in the undo log, which could fill it. Each call with a large size adds that size to a total
  /// for the running handler, and returns true once the total exceeds an eighth of the log.
  [[nodiscard]] bool should_replace(std::uint64_t bytes) {
    if (bytes <= large_block_bytes || !can_fill_log() || !join()) return false;
    barrier_->discarded_bytes_ += bytes;
    return barrier_->has_discarded_much();
  }
  /// Postpones the destruction of `object` until the handler commits, so that its contents need not be saved for
  /// rollback. Copies the object's own bytes to the undo log, and passes that copy to `dispose` at commit. If the log
  /// is full, WriteBarrier::raised() reports the failure.
  void dispose_at_commit(std::span<const std::byte> object, void (*dispose)(const void* copy)) noexcept;

  /// Returns true if allocate(bytes) would reuse a free block.
  [[nodiscard]] bool has_free_block(std::uint32_t bytes) const { return !top_free_block(size_class(bytes)).is_null(); }

  [[nodiscard]] std::byte* at(Link link) { return at_offset(offset_of(link)); }
  [[nodiscard]] const std::byte* at(Link link) const { return at_offset(offset_of(link)); }
  [[nodiscard]] std::byte* at_offset(std::uint64_t offset) const {
    if (offset >= contiguous_bytes_) [[unlikely]]
      return overflow_.at(offset);
    return base_ + offset;
  }
  /// Returns the byte offset of `address`, or UINT64_MAX if the address is outside the arena.
  [[nodiscard]] std::uint64_t offset_of(const void* address) const {
    return distance_to(address) < contiguous_bytes_ ? distance_to(address) : overflow_.offset_of(address);
  }
  [[nodiscard]] bool contains(const void* address) const { return offset_of(address) != UINT64_MAX; }

  /// Saves a range in the undo log and marks it dirty. Call it before every write. Ignores addresses outside the arena.
  /// Throws TrapError if the undo log is full, so destructors must not call it.
  void before_write(void* address, std::size_t bytes) {
    notify(WriteEvent::declare, address, bytes);
    const std::uint64_t offset = distance_to(address);
    if (offset >= undo_limit_) {  // Outside the arena or newly allocated, so there are no old bytes to save.
      mark(address, bytes);
      return;
    }
    if (!barrier_->is_saved(address, bytes)) save_for_undo(offset, bytes);
  }

  /// Prefetches the dirty flags (PageState) of the page that `link` points into. A write to the block needs both the
  /// flags and the block, and this lets the two cache misses overlap.
  [[gnu::always_inline]] void prefetch_page_state(Link link) const {
    if (!in_query_) __builtin_prefetch(pages_ + offset_of(link) / page_bytes);
  }

  /// Saves a const range in the undo log, in case a `mutable` member in the range changes. Unlike before_write(), this
  /// function is allowed in a query, and does not tell the WriteObserver that the range may be written. Throws
  /// TrapError if the log is full.
  void preserve(const void* address, std::size_t bytes);

  /// Reports an event to the barrier's WriteObserver, if there is one. Ignores addresses outside the arena.
  void notify(WriteEvent event, const void* address, std::size_t bytes) const {
    if (barrier_->observer_ != nullptr) [[unlikely]]
      notify_observer(event, address, bytes);
  }
  /// Returns the arena's used bytes from `offset` on, as far as they are contiguous in memory.
  [[nodiscard]] std::span<std::byte> piece_at(std::uint64_t offset) const;
  /// Grows the arena's memory to at least `min_bytes`, followed by `arena_guard_bytes` of unused memory in which
  /// out-of-bounds writes can be detected. May move the arena, so call only between handlers.
  void reserve_guard(std::uint64_t min_bytes);

  /// Starts undo logging for one handler call and saves the given range (normally the actor struct), so the handler can
  /// write there without calling before_write(). Returns false if the range does not fit in the undo log.
  [[nodiscard]] bool begin_step(void* address, std::size_t bytes);

  /// Returns the used part of the arena. These bytes are hashed and snapshotted. The result excludes blocks that the
  /// running handler has allocated outside the arena's contiguous memory (see overflow.hpp).
  [[nodiscard]] std::span<const std::byte> image() const {
    return {base_, std::min(header().high_water_bytes, contiguous_bytes_)};
  }
  [[nodiscard]] const ArenaHeader& header() const { return *header_; }
  [[nodiscard]] std::uint64_t capacity_bytes() const { return header().capacity_bytes; }
  /// Returns the number that identifies the arena to its ArenaOwner.
  [[nodiscard]] std::uint32_t index() const { return index_; }
  /// The block that holds the actor struct.
  static constexpr Link first_block{sizeof(ArenaHeader) / 16};
  /// Returns the address of the actor struct, like at(first_block). The arena must have been created to fit it.
  [[nodiscard]] std::byte* first_block_data() const { return base_ + sizeof(ArenaHeader); }

 private:
  friend class WriteBarrier;
  friend class FinalStep;
  friend class QueryStep;

  static constexpr std::uint64_t not_joined = UINT64_MAX;
  static constexpr std::uint64_t large_block_bytes = 4096;

  struct Outgrown {
    Link link;  ///< Null in an unused slot.
    std::uint32_t bytes = 0;
    /// Hash of the block when its container moved out of it. A later change reveals a write through a stale reference.
    std::uint64_t hash = 0;
  };

  [[nodiscard]] std::uint64_t distance_to(const void* address) const {
    return reinterpret_cast<std::uintptr_t>(address) - reinterpret_cast<std::uintptr_t>(base_);
  }
  [[nodiscard]] static std::uint64_t offset_of(Link link) { return std::uint64_t{link.units} << 4; }
  [[nodiscard]] static Link link_at(std::uint64_t offset) { return {static_cast<std::uint32_t>(offset >> 4)}; }
  [[nodiscard]] ArenaHeader& mutable_header() { return *header_; }

  void mark_lines(std::uint64_t page, std::uint64_t lines) {
    if (const std::uint64_t clean = lines & ~pages_[page].dirty_lines; clean != 0)
      owner_->mark_dirty(index_, page, clean);
  }
  /// Marks the arena's first 64 bytes dirty. They hold the header's allocation counters.
  void mark_counters() {
    if (!in_query_) mark_lines(0, 1);
  }
  void mark(const void* address, std::uint64_t bytes) {
    const std::uint64_t offset = distance_to(address);
    if (offset >= contiguous_bytes_) return overflow_.note_write(address, bytes);
    if (bytes - 1 >= page_bytes - offset % page_bytes) [[unlikely]]  // The range is empty or spans pages.
      return mark_slow(offset, bytes);
    mark_lines(offset / page_bytes, line_mask(offset, bytes));
  }
  [[gnu::noinline]] void mark_slow(std::uint64_t offset, std::uint64_t bytes);

  [[gnu::cold]] void notify_observer(WriteEvent event, const void* address, std::size_t bytes) const noexcept;
  [[gnu::cold]] void inspect_free_list(std::uint32_t list) const;

  void save_for_undo(std::uint64_t offset, std::size_t bytes);
  void save_for_undo_slow(std::uint64_t offset, std::size_t bytes);
  [[nodiscard]] bool save(const void* address, std::size_t bytes);
  [[nodiscard]] bool save_units(std::uint64_t offset, std::size_t bytes);
  [[nodiscard]] bool save_chunks(std::uint64_t offset, std::size_t bytes);
  /// Returns true if the arena is so large that overwriting all of it could fill the undo log.
  [[nodiscard]] bool can_fill_log() const {
    return !is_final() && std::min(undo_limit_, header().high_water_bytes) > barrier_->budget_bytes() / 4 * 3;
  }
  [[nodiscard]] bool join();
  [[nodiscard]] bool is_final() const { return undo_limit_ == 0 || in_query_; }
  void leave_step() {
    undo_limit_ = not_joined;
    if (!overflow_.empty()) [[unlikely]]
      absorb_overflow();
  }
  void absorb_overflow();

  [[nodiscard]] FreeBlock& free_block(Link link) const {
    return *reinterpret_cast<FreeBlock*>(at_offset(offset_of(link)));
  }
  [[nodiscard]] bool is_block(Link link, std::uint64_t bytes) const;
  [[nodiscard]] bool check_free_list(std::uint32_t list) const;
  [[nodiscard]] Link& anchor_position(std::uint32_t list) const;
  [[nodiscard]] Link top_free_block(std::uint32_t list) const;

  Link take_free_block(Link link, std::uint32_t list, std::uint32_t bytes);
  Link take_fresh_block(std::uint64_t bytes);
  void charge_quota(std::uint64_t bytes);
  [[nodiscard]] bool push_free_block(Link link, std::uint32_t list, std::uint32_t bytes);
  void undo_growth(std::uint64_t high_water_bytes);

  void check_unchanged(const Outgrown& block) const;
  void release(Outgrown& block);
  [[gnu::cold]] void release_outgrown_for(std::uint32_t list);
  void forget_outgrown();

  inline static constinit thread_local Arena* current_ = nullptr;

  std::byte* base_ = nullptr;
  std::uint64_t contiguous_bytes_ = 0;  // Size of the part stored at base_. The rest of the arena is in overflow_.
  // A write is saved in the undo log only if its offset is below this limit. 0 disables undo logging.
  std::uint64_t undo_limit_ = not_joined;
  WriteBarrier* barrier_;
  // Normally points to the header at base_. A query uses a separate header, so that allocating its temporary containers
  // does not change the actor's state.
  ArenaHeader* header_ = nullptr;
  const PageState* pages_ = nullptr;
  std::uint32_t index_ = 0;
  bool in_query_ = false;
  std::uint64_t outgrown_count_ = 0;  // Number of blocks that growing containers have freed in the running handler.
  Overflow overflow_;
  std::uint64_t memory_bytes_ = 0;
  ArenaOwner* owner_;
  MemoryQuota* quota_;
  // The old blocks of the containers that grew most recently, as a circular buffer. They are freed only later, so that
  // a write through a stale reference can be detected.
  Outgrown outgrown_[8];
};

inline bool WriteBarrier::enter(Arena& arena) {
  constexpr std::uint32_t units = (sizeof(Enter) + 15) / 16;
  std::byte* const payload = append({.at = 0, .payload = units, .zeros = 0, .kind = Kind::enter});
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
/// back. Written memory is still marked dirty. Also makes `arena` this thread's current arena.
class FinalStep {
 public:
  explicit FinalStep(Arena& arena) : arena_(arena), current_(arena) {
    LOCKSTEP_ASSERT(arena.barrier_->arena_ == nullptr, "earlier writes must be committed or undone before a FinalStep");
    arena.barrier_->arena_ = &arena;
    arena.undo_limit_ = 0;
  }
  ~FinalStep() {
    arena_.barrier_->arena_ = nullptr;
    arena_.leave_step();
  }
  FinalStep(const FinalStep&) = delete;
  FinalStep& operator=(const FinalStep&) = delete;

 private:
  Arena& arena_;
  CurrentArena current_;
};

/// Makes `arena` read-only and current for the scope of a query. Blocks that the query allocates are temporary: they
/// are not part of the actor's state, and are discarded at the end of the scope. Writing or freeing an older block
/// traps with `misuse`. Call WriteBarrier::undo_query() after the scope.
class QueryStep {
 public:
  /// A query's temporary blocks are limited to the arena's capacity or to this value, whichever is larger.
  static constexpr std::uint64_t min_temporary_bytes = 64U << 20U;

  explicit QueryStep(Arena& arena) : arena_(arena), current_(arena) {
    const std::uint64_t end = arena.header().high_water_bytes;
    header_.high_water_bytes = arena.contiguous_bytes_ = arena.undo_limit_ = end;
    header_.capacity_bytes =
        std::min(end + std::max(arena.capacity_bytes(), min_temporary_bytes), Arena::max_capacity_bytes);
    arena.header_ = &header_;
    arena.in_query_ = true;
  }
  ~QueryStep() {
    arena_.header_ = reinterpret_cast<ArenaHeader*>(arena_.base_);
    arena_.in_query_ = false;
    arena_.leave_step();
    arena_.contiguous_bytes_ = arena_.memory_bytes_;
  }
  QueryStep(const QueryStep&) = delete;
  QueryStep& operator=(const QueryStep&) = delete;

 private:
  Arena& arena_;
  CurrentArena current_;
  // During the query, the arena uses this header instead of its own, so the query's allocations leave no trace.
  ArenaHeader header_{};
};

}  // namespace lockstep
