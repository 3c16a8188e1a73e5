// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An arena stores one actor's state as a contiguous, position-independent byte image. Blocks refer to each other by
/// offset (BlockRef). Unused memory is zero and the free lists are part of the image. The bytes therefore depend only
/// on the messages that the actor has handled, not on the process or compiler.
///
/// The writes of one handler are a *step*, which ends with commit() or undo(). Containers call before_write() before
/// every write, which saves the old bytes in the UndoLog (the write barrier). commit() updates the arena's hash from
/// that log.
///
///     | ArenaHeader | root: ActorHeader, actor struct | blocks from earlier steps | blocks from this step |
///     |                    head                       |           body            |         fresh         |
///
/// Plain fields cannot report their writes, so the head is saved whole. commit() leaves it out of the hash: the
/// ArenaOwner hashes it. Fresh blocks held zeros, so they need no undo entries.
///
/// An arena occupies only the memory that it uses. If a new block does not fit in that memory, the block is kept in
/// temporary storage (Overflow) until the handler ends. The arena then moves to larger memory, so a pointer into an
/// arena is invalid after commit().
///
/// An Arena object is a handle with an undo log. Each executor has one, and attaches it to one actor at a time. A
/// transaction uses another for each further actor. It is not thread-safe. Capacity is 4 KiB to 64 GiB, in whole pages.
/// A block is at most 4 GiB.

#include <algorithm>
#include <atomic>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <span>
#include <utility>
#include <vector>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/overflow.hpp"
#include "lockstep/detail/undo_log.hpp"
#include "lockstep/detail/write_observer.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {

/// Arena size classes. Blocks are rounded up to a class and reused only within it. Classes are 16 bytes apart up to
/// 256, then four per power of two, which wastes at most 25%. Changing them changes every state hash.
inline constexpr std::uint32_t size_class_count = 112;

/// Returns the size class for `bytes`, treating 0 as 1.
[[nodiscard]] constexpr std::uint32_t size_class(std::uint32_t bytes) {
  const std::uint32_t last_unit = bytes == 0 ? 0 : (bytes - 1) >> 4;
  if (last_unit < 16) return last_unit;
  const auto width = static_cast<std::uint32_t>(std::bit_width(last_unit));  // At least 5, because last_unit >= 16.
  return 16 + (width - 5) * 4 + ((last_unit >> (width - 3)) & 3);
}

/// Returns the size in bytes of the blocks in a size class.
[[nodiscard]] constexpr std::uint64_t class_bytes(std::uint32_t size_class) {
  if (size_class < 16) return (std::uint64_t{size_class} + 1) << 4;
  const std::uint32_t doubling = (size_class - 16) / 4;
  const std::uint64_t quarter = std::uint64_t{64} << doubling;
  return 4 * quarter + ((size_class - 16) % 4 + 1) * quarter;
}

/// Returns class_bytes(size_class(bytes)) for a positive `bytes`.
[[nodiscard]] constexpr std::uint64_t block_bytes_for(std::uint32_t bytes) {
  const std::uint32_t last = bytes - 1;
  return std::uint64_t{last < 256 ? last | 15U : last | UINT32_MAX >> (__builtin_clz(last) + 3)} + 1;
}

static_assert(block_bytes_for(1) == 16 && block_bytes_for(256) == 256 && block_bytes_for(257) == 320);
static_assert(block_bytes_for(513) == 640 && block_bytes_for(UINT32_MAX) == std::uint64_t{1} << 32);
static_assert(size_class(1) == 0 && size_class(16) == 0 && size_class(17) == 1 && size_class(256) == 15);
static_assert(size_class(257) == 16 && size_class(320) == 16 && size_class(321) == 17 && size_class(512) == 19);
static_assert(class_bytes(15) == 256 && class_bytes(16) == 320 && class_bytes(19) == 512 && class_bytes(20) == 640);
static_assert(size_class(UINT32_MAX) == size_class_count - 1);
static_assert(class_bytes(size_class_count - 1) == std::uint64_t{1} << 32);

/// An offset into an arena, in 16-byte units. 0 means null, because no block can start where the header is.
struct BlockRef {
  std::uint32_t units = 0;
  friend bool operator==(const BlockRef&, const BlockRef&) = default;
  [[nodiscard]] bool is_null() const { return units == 0; }
  [[nodiscard]] std::uint64_t offset() const { return std::uint64_t{units} << 4; }
};

/// The header of a free block; the rest of the block is zero. The free blocks of one size class form a stack. For a
/// class of up to 256 bytes, the stack starts in the ArenaHeader. For a larger class, it starts at the oldest free
/// block of that class, which is called its anchor.
struct FreeBlock {
  BlockRef next = {};
  /// Set only in a size class's oldest free block (its anchor). Refers to the anchor of a larger size class.
  BlockRef next_anchor = {};
  std::uint32_t size_class = 0;  ///< Set only in an anchor.
  std::uint32_t zero = 0;

  /// Returns true if this block, which is at `self`, is a plausible free block that is not an anchor.
  [[nodiscard]] bool is_plain(BlockRef self) const {
    return (next_anchor.units | size_class | zero) == 0 && next != self;
  }
};
static_assert(sizeof(FreeBlock) == 16);

/// The start of an arena. The block that holds the actor struct follows.
///
///       0  layout | blocks | capacity_pages | anchors
///      16  high_water_bytes | allocated_bytes     All bytes above the high-water mark are zero.
///      32  small_blocks[16]
struct ArenaHeader {
  std::uint32_t layout;            ///< Version of the arena format. Must equal current_layout.
  std::uint32_t blocks;            ///< Number of live blocks.
  std::uint32_t capacity_pages;    ///< Maximum size of the arena.
  BlockRef anchors;                ///< The first anchor. They are linked in ascending order of size.
  std::uint64_t high_water_bytes;  ///< End of the used part of the arena. A rollback or a compaction lowers it.
  std::uint64_t allocated_bytes;   ///< Total size of live blocks, each rounded up to its size class.
  BlockRef small_blocks[16];       ///< Entry i is the most recently freed block of size class i.

  static constexpr std::uint32_t current_layout = 4;

  [[nodiscard]] std::uint64_t capacity_bytes() const { return capacity_pages * page_bytes; }
};
static_assert(sizeof(ArenaHeader) == 96 && offsetof(ArenaHeader, capacity_pages) == 8);
static_assert(offsetof(ArenaHeader, high_water_bytes) == 16 && offsetof(ArenaHeader, allocated_bytes) == 24);
static_assert(offsetof(ArenaHeader, blocks) == 4 && offsetof(ArenaHeader, small_blocks) == 32);

/// The hash of one page of an arena, and its weight in the arena's hash (base/state_digest.hpp).
struct PageHash {
  HashSum sum = 0;
  std::uint64_t weight = 1;

  /// Sets the weights of the pages from number `first` on.
  static void set_weights(std::span<PageHash> pages, std::uint64_t first = 0);
};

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

class Arena {
 public:
  static constexpr std::uint64_t max_capacity_bytes = std::uint64_t{1} << 36;
  /// An undo budget that no step can reach.
  static constexpr std::size_t unlimited_undo_bytes = 32 * max_capacity_bytes;
  /// The block that holds the ActorHeader and the actor struct.
  static constexpr BlockRef first_block{sizeof(ArenaHeader) / 16};

  /// Creates a handle that is usable after attach(). The arguments are those of its UndoLog.
  explicit Arena(std::size_t undo_budget_bytes, bool is_preallocated = true)
      : log_(undo_budget_bytes, is_preallocated) {}
  Arena(const Arena&) = delete;
  Arena& operator=(const Arena&) = delete;

  /// Writes the header of a new arena to zeroed `memory`. Also allocates the first block, unless `root_bytes` is 0.
  static void format(std::byte* memory, std::uint64_t capacity_bytes, std::uint32_t root_bytes = 0);
  /// Returns the size of the image that format() makes for a nonzero `root_bytes`.
  [[nodiscard]] static constexpr std::uint64_t initial_bytes(std::uint32_t root_bytes) {
    return sizeof(ArenaHeader) + class_bytes(size_class(root_bytes));
  }
  /// Returns true if `image`, a copy of an arena's used bytes, has a header that matches its size and `capacity_bytes`.
  [[nodiscard]] static bool is_image(std::span<const std::byte> image, std::uint64_t capacity_bytes);

  /// Points this handle at an arena. Call only between steps.
  void attach(ArenaOwner& owner, const ArenaMemory& memory) {
    owner_ = &owner;
    base_ = memory.bytes.data();
    header_ = reinterpret_cast<ArenaHeader*>(base_);
    contiguous_bytes_ = memory.bytes.size();
    sum_ = memory.sum;
    pages_ = memory.pages;
    index_ = memory.index;
    publish(/*is_contiguous=*/true);
  }

  /// Returns ArenaMemory::index.
  [[nodiscard]] std::uint32_t index() const { return index_; }
  [[nodiscard]] ArenaOwner& owner() const { return *owner_; }
  /// Returns the owner's hosted objects. Returns null if there are none, or before the first attach().
  [[nodiscard]] detail::LiveObjects* live_objects() const { return owner_ == nullptr ? nullptr : owner_->objects; }
  /// Returns true inside a QueryStep.
  [[nodiscard]] bool is_in_query() const { return mode_ == Mode::query; }
  /// Returns the value of ArenaMemory::sum.
  [[nodiscard]] HashSum sum() const { return *sum_; }
  /// Tells this handle that ArenaMemory::sum has moved. May be called during a step.
  void move_sum(HashSum& sum) { sum_ = &sum; }

  /// Returns the arena of the handler running on this thread.
  [[nodiscard]] static Arena& current() {
    LOCKSTEP_ASSERT(current_.arena != nullptr, "lockstep containers must be used inside a handler");
    return *current_.arena;
  }
  /// Like current(), for a caller that has called current_at(), which makes the same check.
  [[nodiscard]] static Arena& current_unchecked() { return *current_.arena; }
  /// Sets this thread's current arena, which may be null, and returns the previous one.
  static Arena* set_current(Arena* arena);
  /// A faster set_current(this).
  void make_current() { current_ = {this, base_, contiguous_bytes_, overflow_.empty()}; }
  /// Makes containers read the contiguous arena at `base`, until the next set_current(). They must not write.
  static void read_at(const std::byte* base) {
    current_.base = const_cast<std::byte*>(base);
    current_.contiguous_bytes = UINT64_MAX;
  }
  /// Returns current().at(ref). Containers call this for every access.
  [[nodiscard, gnu::always_inline]] static std::byte* current_at(BlockRef ref) {
    if (ref.offset() >= current_.contiguous_bytes) [[unlikely]]
      return current_overflow_at(ref);
    return current_.base + ref.offset();
  }

  /// Returns true if current_at() is always current_base() plus an offset. A search can then skip its checks.
  [[nodiscard]] static bool is_current_contiguous() { return current_.is_contiguous; }
  [[nodiscard]] static std::byte* current_base() { return current_.base; }

  /// Starts a step, and saves the first `root_bytes` of the first block, so that they can be written without
  /// before_write(). `root_bytes` is a multiple of 16. Returns false if the undo log is too small; call undo() then.
  [[nodiscard]] bool begin_step(std::size_t root_bytes) {
    fresh_begin_ = header().high_water_bytes;
    body_begin_ = sizeof(ArenaHeader) + root_bytes;
    unwatched_bytes_ = fresh_begin_ - body_begin_;
    if (is_observed_ || owner_->watches_writes) [[unlikely]]
      unwatched_bytes_ = 0;
    log_.cover(fresh_begin_);
    return log_.save_root({first_block_data(), root_bytes});
  }
  /// Keeps the step's writes, updates the hash, and frees the memory whose release was postponed. Must not be called
  /// if detail::pending_trap() reports a failure, even if the handler caught the exception.
  void commit() {
    if (!is_logged_in_full()) return commit_unlogged();
    if (log_.has_entries()) hash_log<false>(nullptr);
    end_logged_step();
  }
  /// Like commit(), for a step that is_logged_in_full(). Also copies the new units of each undo entry to `to`, and
  /// returns the end of the copy.
  [[nodiscard]] std::byte* commit_and_copy(std::byte* to) {
    if (log_.has_entries()) to = hash_log<true>(to);
    end_logged_step();
    return to;
  }
  /// Rolls back the step's writes, including those of the allocator.
  void undo();

  /// Saves a range in the undo log. Call it before every write. Ignores addresses outside the arena. Throws TrapError
  /// if the log is full, so destructors must not call it.
  void before_write(void* address, std::size_t bytes);
  /// A faster before_write() for a range that is known to overlap exactly this number of units.
  template <std::size_t units>
  [[gnu::noinline]] void before_fixed_write(void* address, std::size_t bytes) {
    if (!try_save(address, units)) before_other_write(address, bytes);
  }
  /// An inline before_write() for a range that starts at a multiple of 16.
  [[gnu::always_inline]] void before_aligned_write(void* address, std::size_t bytes) {
    if (!try_save(__builtin_assume_aligned(address, 16), padded_bytes(bytes) / 16)) [[unlikely]]
      before_other_write(address, bytes);
  }
  /// Saves a const range in the undo log, in case a `mutable` member in the range changes. Unlike before_write(), this
  /// function is allowed in a query, and does not tell the WriteObserver that the range may be written.
  void preserve(const void* address, std::size_t bytes);

  /// Allocates at least `bytes` of zeroed, 16-byte aligned memory, and does the work of before_write() for its first
  /// `written_bytes`. Traps with arena_exhausted or shard_full.
  [[nodiscard]] BlockRef allocate(std::uint32_t bytes, std::uint32_t written_bytes = 0);
  /// Zeroes and frees a block; ignores a null reference. `bytes` must be the size passed to allocate(). If the block is
  /// over 4096 bytes and an earlier step allocated it, freeing may be postponed until commit, which keeps the undo log
  /// small. If the undo log is full, detail::pending_trap() reports the failure.
  void free(BlockRef ref, std::uint32_t bytes) noexcept;
  /// Inline forms of allocate() and free(), fastest with constant sizes. A freed block holds only zeros after
  /// `used_bytes`.
  [[nodiscard, gnu::always_inline]] BlockRef allocate_inline(std::uint32_t bytes, std::uint32_t written_bytes);
  [[gnu::always_inline]] void free_inline(BlockRef ref, std::uint32_t bytes, std::uint32_t used_bytes) noexcept;
  /// Frees the previous block of a container that has grown. The handler may still hold references into the block, so
  /// the most recent such blocks keep their contents until commit. Writing to one fails the handler (TrapKind::misuse).
  void free_outgrown(BlockRef ref, std::uint32_t bytes) noexcept;
  /// Returns the total size of those blocks that are still allocated.
  [[nodiscard]] std::uint64_t outgrown_bytes() const;

  /// Zeroes the padding of consecutive objects of one type (padding.hpp).
  using ClearPadding = void (*)(std::byte* first, std::size_t count);
  /// Notes that the step may write to the padding of `count` objects, which it has passed to before_write().
  void note_padded(const void* first, std::size_t count, ClearPadding clear) noexcept;
  /// Cancels the note_padded() calls for a block that is about to be freed.
  void forget_padded(BlockRef ref, std::uint32_t bytes) noexcept;
  void clear_noted_padding();

  /// Call when a handler returns. Clears padding, and fails the handler if it wrote to a block after passing it to
  /// free_outgrown().
  void finish_handler() {
    if (needs_finish_) [[unlikely]]
      finish_other();
  }

  /// Returns true if a container should postpone destroying `bytes` of elements until commit, because destroying them
  /// now could fill the undo log.
  [[nodiscard]] bool should_defer_disposal(std::uint64_t bytes) const {
    return (bytes > 1024 || has_discarded_much()) && can_fill_log();
  }
  /// Returns true if a container should allocate a new block instead of overwriting `bytes` of its old one. Overwriting
  /// saves the old contents in the undo log, which could fill it. Each call with a large size adds that size to a total
  /// for the running handler, and returns true once the total exceeds an eighth of the log.
  [[nodiscard]] bool should_replace(std::uint64_t bytes) {
    if (bytes <= large_block_bytes || !can_fill_log()) return false;
    use_allocator();
    discarded_bytes_ += bytes;
    return has_discarded_much();
  }
  static constexpr std::size_t max_disposed_bytes = 32;
  /// Postpones the destruction of `object` until commit, so that its contents need not be saved for rollback. Copies
  /// the object's own bytes, at most max_disposed_bytes, and passes the copy to `dispose` at commit. If the undo log is
  /// full, detail::pending_trap() reports the failure.
  void dispose_at_commit(std::span<const std::byte> object, void (*dispose)(const void* copy)) noexcept;

  /// A compaction that would save less happens only on request.
  static constexpr std::uint32_t min_reclaimed_bytes = 16U << 10U;
  /// The value of spare_bytes() after request_compaction().
  static constexpr std::int64_t compaction_request = INT64_MAX;
  /// Reports that a compaction would take `bytes` of unused capacity from `container`. Ignores a container outside the
  /// arena. undo() cancels this call and the next.
  void note_spare_capacity(const void* container, std::uint64_t bytes) noexcept;
  void request_compaction() noexcept;
  /// Returns true if a container should trade its block for a smaller one of `bytes`. It should not if the arena has no
  /// room for that block, or is so small that no compaction would release the old one.
  [[nodiscard]] bool should_shrink_to(std::uint64_t bytes) const;
  /// Returns the largest report since the last take_spare_bytes(). A step that reports has_used_allocator().
  [[nodiscard]] std::int64_t spare_bytes() const { return spare_bytes_; }
  [[nodiscard]] std::int64_t take_spare_bytes() { return std::exchange(spare_bytes_, 0); }

  /// Keeps `bytes` of the capacity from this step's allocations. A FinalStep may use them.
  void reserve_capacity(std::uint64_t bytes) { reserved_bytes_ = bytes; }

  [[nodiscard]] std::byte* at(BlockRef ref) { return at_offset(ref.offset()); }
  [[nodiscard]] const std::byte* at(BlockRef ref) const { return at_offset(ref.offset()); }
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
  /// Returns the arena's used bytes from `offset` on, as far as they are contiguous in memory.
  [[nodiscard]] std::span<std::byte> piece_at(std::uint64_t offset) const;
  /// Returns the used part of the arena. These bytes are hashed and snapshotted. The result excludes blocks that the
  /// running handler has allocated outside the arena's contiguous memory (see overflow.hpp).
  [[nodiscard]] std::span<const std::byte> image() const {
    return {base_, std::min(header().high_water_bytes, contiguous_bytes_)};
  }
  [[nodiscard]] const ArenaHeader& header() const { return *header_; }
  [[nodiscard]] std::uint64_t capacity_bytes() const { return header().capacity_bytes(); }
  /// Returns the capacity that is left for new blocks.
  [[nodiscard]] std::uint64_t unused_bytes() const {
    return capacity_bytes() - std::min(capacity_bytes(), header().high_water_bytes + reserved_bytes_);
  }
  [[nodiscard]] std::byte* first_block_data() const { return base_ + sizeof(ArenaHeader); }

  [[nodiscard]] const UndoLog& undo_log() const { return log_; }
  [[nodiscard]] UndoLog& undo_log() { return log_; }
  /// Returns true if the step has allocated or freed memory.
  [[nodiscard]] bool has_used_allocator() const { return has_used_allocator_; }
  /// Returns the header from before the latest step that used the allocator.
  [[nodiscard]] const ArenaHeader& old_header() const { return old_header_; }
  /// Returns true if commit() has blocks to free. The undo log then does not list every change of the step.
  [[nodiscard]] bool has_disposals() const { return !disposals_.empty(); }
  [[nodiscard]] bool has_grown() const { return header().high_water_bytes != fresh_begin_; }
  /// Returns true if the undo log has a copy of the old bytes of all that the step changes, except the ArenaHeader.
  [[nodiscard]] bool is_logged_in_full() const {
    return !has_used_allocator_ || (!has_grown() && !has_disposals() && !log_.has_zeros());
  }
  /// Calls visit(begin, end) for ranges of offsets that together hold all that the step wrote to fresh blocks.
  template <class Visit>
  void for_each_fresh(Visit&& visit) const {
    std::uint64_t begin = fresh_begin_;
    for (const Unwritten& gap : unwritten_) {
      if (begin < gap.begin) visit(begin, gap.begin);
      begin = gap.end;
    }
    if (begin < header().high_water_bytes) visit(begin, header().high_water_bytes);
  }

  /// Sets the observer, which may be null. Call only between steps.
  void observe_writes(WriteObserver* observer) {
    observer_ = observer;
    is_observed_ = observer != nullptr;
  }
  /// Reports an event to the WriteObserver, if there is one. Ignores addresses outside the arena.
  void notify(WriteEvent event, const void* address, std::size_t bytes) const {
    if (is_observed_) [[unlikely]]
      notify_observer(event, address, bytes);
  }
  /// Grows the arena's memory to at least `min_bytes`, followed by `arena_guard_bytes` of unused memory in which
  /// out-of-bounds writes can be detected. May move the arena, so call only between steps.
  void reserve_guard(std::uint64_t min_bytes);

 private:
  friend class FinalStep;
  friend class QueryStep;
  friend class SealedArena;

  static constexpr std::uint64_t large_block_bytes = 4096;
  static constexpr std::uint32_t small_classes = sizeof(ArenaHeader::small_blocks) / sizeof(BlockRef);
  /// Freeing a block adds a copy of the block to the undo log, plus this many bytes: the old value of one free-list
  /// reference, and the headers of both log entries.
  static constexpr std::uint64_t free_overhead_bytes = 16 + 2 * sizeof(UndoLog::Entry);

  enum class Mode : std::uint8_t {
    handler,
    final,     ///< The step cannot be undone, and has no budget.
    disposal,  ///< commit() is freeing postponed blocks.
    query,
    sealed,  ///< See SealedArena.
  };
  /// A copy of the fields that current_at() needs, which saves it a dependent load.
  struct Current {
    Arena* arena;
    std::byte* base;
    std::uint64_t contiguous_bytes;
    bool is_contiguous;
  };
  struct Outgrown {
    BlockRef ref;  ///< Null in an unused slot.
    std::uint32_t bytes = 0;
    /// Hash of the block when its container moved out of it. A later change reveals a write through a stale reference.
    std::uint64_t hash = 0;
  };
  /// A call of note_padded(), or of forget_padded() if `clear` is null. `count` is then the size of the block.
  struct PaddingNote {
    std::uint64_t offset;
    std::uint64_t count;
    ClearPadding clear;
    std::size_t order = 0;
  };
  struct Disposal {
    alignas(16) std::byte object[max_disposed_bytes];
    void (*dispose)(const void* copy);
  };
  /// The end of a large fresh block, after the last byte that was written. It is often a container's unused capacity.
  /// Nothing reads it, so its pages stay untouched.
  struct Unwritten {
    std::uint64_t begin;
    std::uint64_t end;
  };
  /// The place in a free list at which a size class has its anchor, or would have it.
  struct FreeList {
    BlockRef* position = nullptr;  ///< Null if the list is corrupt.
    FreeBlock* anchor = nullptr;   ///< Null if the class has no free block.
  };

  [[nodiscard]] std::uint64_t distance_to(const void* address) const {
    return reinterpret_cast<std::uintptr_t>(address) - reinterpret_cast<std::uintptr_t>(base_);
  }
  [[nodiscard]] static BlockRef ref_at(std::uint64_t offset) { return {static_cast<std::uint32_t>(offset >> 4)}; }
  [[nodiscard, gnu::pure, gnu::cold]] static std::byte* current_overflow_at(BlockRef ref) noexcept;
  void publish() { publish(overflow_.empty()); }
  void publish(bool is_contiguous) {
    if (current_.arena != this) return;
    current_.base = base_;
    current_.contiguous_bytes = contiguous_bytes_;
    current_.is_contiguous = is_contiguous;
  }

  [[gnu::cold]] void notify_observer(WriteEvent event, const void* address, std::size_t bytes) const noexcept;
  [[gnu::cold]] void inspect_free_list(std::uint32_t list) const;

  /// Saves `units` from the one at `address` on. Returns false, without a change, if that needs more than an undo
  /// entry.
  [[nodiscard, gnu::always_inline]] bool try_save(const void* address, std::size_t units) {
    const std::uint64_t offset = distance_to(address);
    const auto* const unit = static_cast<const std::byte*>(address) - reinterpret_cast<std::uintptr_t>(address) % 16;
    return offset - body_begin_ < unwatched_bytes_ && log_.try_save(unit, offset / 16, units);
  }
  /// Returns true if a block lies in the body, and a write to it needs only an undo entry.
  [[nodiscard]] bool is_unwatched(BlockRef ref, std::uint64_t bytes) const {
    return ref.offset() >= body_begin_ && ref.offset() + bytes - body_begin_ <= unwatched_bytes_;
  }
  void before_other_write(void* address, std::size_t bytes);
  [[nodiscard]] bool save(const void* address, std::size_t bytes);
  [[nodiscard]] bool save_other(const void* address, std::size_t bytes, bool is_zeros = false);
  void note_fresh_write(const void* address, std::size_t bytes);
  [[noreturn]] void trap_full_log() const;
  void note_full_log() const;
  /// Returns true if the arena is so large that overwriting all of it could fill the undo log.
  [[nodiscard]] bool can_fill_log() const {
    return mode_ == Mode::handler && fresh_begin_ > log_.budget_bytes() / 4 * 3;
  }
  /// Returns true if the handler has freed or replaced more bytes than an eighth of the undo log. Containers use this
  /// to guess that the log may fill up. They must not use the log's size for that, because its value in the middle of
  /// an expression depends on the compiler's evaluation order, and so could make replicas allocate differently.
  [[nodiscard]] bool has_discarded_much() const {
    return has_used_allocator_ && discarded_bytes_ > log_.budget_bytes() / 8;
  }

  void add_to_hash(std::uint64_t page, HashSum change);
  template <bool copies>
  std::byte* hash_log(std::byte* copy);
  template <bool copies>
  void hash_entry(const UndoLog::Entry& entry, std::byte* copy);
  void hash_long_log();
  void hash_log_with_zeros();
  void hash_former_zeros(std::uint64_t begin, std::uint64_t end);
  void commit_unlogged();
  void absorb_overflow();
  void run_disposals();
  void end_allocations();
  void end_logged_step() {
    log_.clear();
    has_used_allocator_ = false;
  }

  void use_allocator() {
    if (has_used_allocator_) return;
    has_used_allocator_ = true;
    old_header_ = header();
    memory_bytes_ = contiguous_bytes_;
    discarded_bytes_ = 0;
    std::atomic_signal_fence(std::memory_order_seq_cst);  // As in UndoLog::append().
  }
  [[nodiscard]] FreeBlock& free_block(BlockRef ref) const {
    return *reinterpret_cast<FreeBlock*>(at_offset(ref.offset()));
  }
  [[nodiscard]] bool is_block(BlockRef ref, std::uint64_t bytes) const;
  [[nodiscard]] FreeList find_free_list(std::uint32_t list) const;
  [[nodiscard]] bool is_stacked(BlockRef ref, std::uint64_t bytes) const;
  [[nodiscard]] bool save_ref(const BlockRef& ref);
  [[nodiscard]] BlockRef allocate_other(std::uint32_t bytes, std::uint32_t written_bytes);
  void free_other(BlockRef ref, std::uint32_t bytes, std::uint32_t used_bytes) noexcept;
  [[nodiscard]] BlockRef take_free_block(BlockRef& referrer, std::uint32_t bytes);
  [[nodiscard]] BlockRef take_fresh_block(std::uint64_t bytes);
  [[nodiscard]] bool push_free_block(BlockRef ref, std::uint32_t list, std::size_t used_bytes);
  void dispose_block(BlockRef ref, std::uint32_t list, std::size_t used_bytes);

  void finish_other();
  void add_padding_note(const PaddingNote& note);
  void drop_forgotten_notes();
  void check_unchanged(const Outgrown& block) const;
  void release(Outgrown& block);
  [[gnu::cold]] void release_outgrown_for(std::uint32_t list);

  inline static constinit thread_local Current current_{};

  std::byte* base_ = nullptr;
  std::uint64_t contiguous_bytes_ = 0;  // Size of the part stored at base_. The rest of the arena is in overflow_.
  std::uint64_t body_begin_ = 0;
  std::uint64_t fresh_begin_ = 0;
  std::uint64_t unwatched_bytes_ = 0;  // The size of the body, or 0 if a write to it needs more than an undo entry.
  std::uint64_t reserved_bytes_ = 0;
  // Normally points to the header at base_. A query uses a separate header, so that allocating its temporary containers
  // does not change the actor's state.
  ArenaHeader* header_ = nullptr;
  HashSum* sum_ = nullptr;
  PageHash* pages_ = nullptr;
  ArenaOwner* owner_ = nullptr;
  std::uint32_t index_ = 0;
  Mode mode_ = Mode::handler;
  bool is_observed_ = false;
  bool has_used_allocator_ = false;
  bool needs_finish_ = false;
  UndoLog log_;
  WriteObserver* observer_ = nullptr;

  // These members change only in a step that uses the allocator.
  ArenaHeader old_header_{};
  std::uint64_t memory_bytes_ = 0;     // Size of the memory at base_.
  std::uint64_t discarded_bytes_ = 0;  // Bytes of the body that the step has freed or replaced.
  std::int64_t spare_bytes_ = 0;
  Overflow overflow_;
  std::vector<Unwritten> unwritten_;  // Sorted by offset.
  std::vector<Disposal> disposals_;
  std::uint64_t outgrown_count_ = 0;  // Number of blocks that growing containers have freed in the step.
  // The old blocks of the containers that grew most recently, as a circular buffer. They are freed only later, so that
  // a write through a stale reference can be detected.
  Outgrown outgrown_[8];

  std::vector<PaddingNote> padding_notes_;
};

// The next two functions handle the usual case: the block is small, nothing watches it, and the undo log has room.

inline BlockRef Arena::allocate_inline(std::uint32_t bytes, std::uint32_t written_bytes) {
  use_allocator();
  const std::size_t list = (bytes - 1) / 16;
  if (list >= small_classes || outgrown_count_ != 0) return allocate_other(bytes, written_bytes);
  const BlockRef ref = header().small_blocks[list];
  if (!is_unwatched(ref, padded_bytes(bytes))) return allocate_other(bytes, written_bytes);
  auto& block = *reinterpret_cast<FreeBlock*>(base_ + ref.offset());
  if (!block.is_plain(ref) ||
      !log_.try_save(&block, ref.units, padded_bytes(written_bytes != 0 ? written_bytes : bytes) / 16))
    return allocate_other(bytes, written_bytes);
  header_->small_blocks[list] = std::exchange(block.next, {});
  header_->allocated_bytes += padded_bytes(bytes);
  header_->blocks += 1;
  return ref;
}

inline void Arena::free_inline(BlockRef ref, std::uint32_t bytes, std::uint32_t used_bytes) noexcept {
  const std::size_t list = (bytes - 1) / 16;
  if (list >= small_classes || !is_unwatched(ref, padded_bytes(bytes))) return free_other(ref, bytes, used_bytes);
  std::byte* const block = base_ + ref.offset();
  if (!log_.try_save(block, ref.units, padded_bytes(used_bytes) / 16)) return free_other(ref, bytes, used_bytes);
  use_allocator();
  zero_units(block, padded_bytes(used_bytes));
  reinterpret_cast<FreeBlock*>(block)->next = std::exchange(header_->small_blocks[list], ref);
  header_->allocated_bytes -= padded_bytes(bytes);
  header_->blocks -= 1;
  discarded_bytes_ += bytes + free_overhead_bytes;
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

/// Lets containers only read the current arena until the end of the scope. An allocation traps with `misuse`. Only some
/// nodes rebuild a hosted object, so its code must leave no trace in the arena or in the undo log.
class SealedArena {
 public:
  SealedArena() = default;
  ~SealedArena() {
    arena_.mode_ = mode_;
    arena_.unwatched_bytes_ = unwatched_bytes_;
  }
  SealedArena(const SealedArena&) = delete;
  SealedArena& operator=(const SealedArena&) = delete;

 private:
  Arena& arena_ = Arena::current_unchecked();
  Arena::Mode mode_ = std::exchange(arena_.mode_, Arena::Mode::sealed);
  std::uint64_t unwatched_bytes_ = std::exchange(arena_.unwatched_bytes_, 0);
};

/// A step that is never rolled back and has no undo budget. It commits at the end of the scope. The executor uses it
/// for its own writes between handlers. `root_bytes` is as for Arena::begin_step(). Also makes `arena` current.
class FinalStep {
 public:
  explicit FinalStep(Arena& arena, std::size_t root_bytes = 0);
  ~FinalStep();
  FinalStep(const FinalStep&) = delete;
  FinalStep& operator=(const FinalStep&) = delete;

 private:
  Arena& arena_;
  CurrentArena current_;
};

/// Makes `arena` read-only and current for the scope of a query. Blocks that the query allocates are temporary: they
/// are not part of the actor's state. Writing or freeing an older block traps with `misuse`. Call Arena::undo() after
/// the scope, to restore what Arena::preserve() saved.
class QueryStep {
 public:
  /// A query's temporary blocks are limited to the arena's capacity or to this value, whichever is larger.
  static constexpr std::uint64_t min_temporary_bytes = 64U << 20U;

  explicit QueryStep(Arena& arena);
  ~QueryStep();
  QueryStep(const QueryStep&) = delete;
  QueryStep& operator=(const QueryStep&) = delete;

 private:
  Arena& arena_;
  CurrentArena current_;
  std::uint64_t memory_bytes_;
  ArenaHeader header_{};  // Replaces the arena's own header, so that the query's allocations leave no trace.
};

}  // namespace lockstep
