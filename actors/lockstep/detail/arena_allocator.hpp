// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The third layer of an Arena (arena.hpp). It allocates and frees blocks (arena_layout.hpp), and advises containers on
/// when to do so. Its free lists are part of the arena, so its choices must be the same on every node.

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <span>
#include <utility>
#include <vector>

#include "lockstep/detail/arena_layout.hpp"
#include "lockstep/detail/write_barrier.hpp"

namespace lockstep {

class ArenaAllocator : public WriteBarrier {
 public:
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
  /// Returns the capacity that is left for new blocks.
  [[nodiscard]] std::uint64_t unused_bytes() const {
    return capacity_bytes() - std::min(capacity_bytes(), header().high_water_bytes + reserved_bytes_);
  }

  /// Returns true if the step has allocated or freed memory.
  [[nodiscard]] bool has_used_allocator() const { return has_used_allocator_; }
  /// Returns the header from before the latest step that used the allocator.
  [[nodiscard]] const ArenaHeader& old_header() const { return old_header_; }
  /// Returns true if commit() has blocks to free. The undo log then does not list every change of the step.
  [[nodiscard]] bool has_disposals() const { return !disposals_.empty(); }

 protected:
  ArenaAllocator(std::size_t undo_budget_bytes, bool is_preallocated)
      : WriteBarrier(undo_budget_bytes, is_preallocated) {}
  ~ArenaAllocator() = default;

  /// Fails the handler if it has written to a block after passing it to free_outgrown().
  void check_outgrown() const;
  /// Runs the calls that dispose_at_commit() has postponed, newest first. This arena must be current.
  void run_disposals();
  /// Takes back the step's allocations. The body must have been restored.
  void undo_allocations();
  /// These two functions end the step. The second suffices if it has neither grown nor has disposals.
  void end_allocations();
  void end_simple_allocations() { has_used_allocator_ = false; }

 private:
  friend class Quarantine;

  static constexpr std::uint64_t large_block_bytes = 4096;
  static constexpr std::uint32_t small_classes = sizeof(ArenaHeader::small_blocks) / sizeof(BlockRef);
  /// Freeing a block adds a copy of the block to the undo log, plus this many bytes: the old value of one free-list
  /// reference, and the headers of both log entries.
  static constexpr std::uint64_t free_overhead_bytes = 16 + 2 * sizeof(UndoLog::Entry);

  struct Outgrown {
    BlockRef ref;  ///< Null in an unused slot.
    std::uint32_t bytes = 0;
    /// Hash of the block when its container moved out of it. A later change reveals a write through a stale reference.
    std::uint64_t hash = 0;
  };
  struct Disposal {
    alignas(16) std::byte object[max_disposed_bytes];
    void (*dispose)(const void* copy);
  };
  /// The place in a free list at which a size class has its anchor, or would have it.
  struct FreeList {
    BlockRef* position = nullptr;  ///< Null if the list is corrupt.
    FreeBlock* anchor = nullptr;   ///< Null if the class has no free block.
  };

  /// Returns true if the arena is so large that overwriting all of it could fill the undo log.
  [[nodiscard]] bool can_fill_log() const {
    return mode() == Mode::handler && fresh_begin() > undo_log().budget_bytes() / 4 * 3;
  }
  /// Returns true if the handler has freed or replaced more bytes than an eighth of the undo log. Containers use this
  /// to guess that the log may fill up. They must not use the log's size for that, because its value in the middle of
  /// an expression depends on the compiler's evaluation order, and so could make replicas allocate differently.
  [[nodiscard]] bool has_discarded_much() const {
    return has_used_allocator_ && discarded_bytes_ > undo_log().budget_bytes() / 8;
  }

  /// Returns the size of the memory at base().
  [[nodiscard]] std::uint64_t memory_bytes() const { return has_used_allocator_ ? memory_bytes_ : contiguous_bytes(); }
  void use_allocator() {
    if (has_used_allocator_) return;
    has_used_allocator_ = true;
    old_header_ = header();
    memory_bytes_ = contiguous_bytes();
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
  [[gnu::cold]] void inspect_free_list(std::uint32_t list) const;
  [[gnu::cold]] void report_invalid_block(BlockRef ref, std::uint32_t bytes);

  void check_unchanged(const Outgrown& block) const;
  void release(Outgrown& block);
  [[gnu::cold]] void release_outgrown_for(std::uint32_t list);

  std::uint64_t reserved_bytes_ = 0;
  bool has_used_allocator_ = false;

  // These members change only in a step that uses the allocator.
  ArenaHeader old_header_{};
  std::uint64_t memory_bytes_ = 0;     // Size of the memory at base().
  std::uint64_t discarded_bytes_ = 0;  // Bytes of the body that the step has freed or replaced.
  std::int64_t spare_bytes_ = 0;
  std::vector<Disposal> disposals_;
  std::uint64_t outgrown_count_ = 0;  // Number of blocks that growing containers have freed in the step.
  // The old blocks of the containers that grew most recently, as a circular buffer. They are freed only later, so that
  // a write through a stale reference can be detected.
  Outgrown outgrown_[8];
};

// The next two functions handle the usual case: the block is small, nothing watches it, and the undo log has room.

inline BlockRef ArenaAllocator::allocate_inline(std::uint32_t bytes, std::uint32_t written_bytes) {
  use_allocator();
  const std::size_t list = (bytes - 1) / 16;
  if (list >= small_classes || outgrown_count_ != 0) return allocate_other(bytes, written_bytes);

  const BlockRef ref = header().small_blocks[list];
  if (!is_unwatched(ref, padded_bytes(bytes))) return allocate_other(bytes, written_bytes);
  auto& block = *reinterpret_cast<FreeBlock*>(base() + ref.offset());
  if (!block.is_plain(ref) ||
      !undo_log().try_save(&block, ref.units, padded_bytes(written_bytes != 0 ? written_bytes : bytes) / 16))
    return allocate_other(bytes, written_bytes);

  writable_header().small_blocks[list] = std::exchange(block.next, {});
  writable_header().allocated_bytes += padded_bytes(bytes);
  writable_header().blocks += 1;
  return ref;
}

inline void ArenaAllocator::free_inline(BlockRef ref, std::uint32_t bytes, std::uint32_t used_bytes) noexcept {
  const std::size_t list = (bytes - 1) / 16;
  if (list >= small_classes || !is_unwatched(ref, padded_bytes(bytes))) return free_other(ref, bytes, used_bytes);
  std::byte* const block = base() + ref.offset();
  if (!undo_log().try_save(block, ref.units, padded_bytes(used_bytes) / 16)) return free_other(ref, bytes, used_bytes);

  use_allocator();
  zero_units(block, padded_bytes(used_bytes));
  reinterpret_cast<FreeBlock*>(block)->next = std::exchange(writable_header().small_blocks[list], ref);
  writable_header().allocated_bytes -= padded_bytes(bytes);
  writable_header().blocks -= 1;
  discarded_bytes_ += bytes + free_overhead_bytes;
}

}  // namespace lockstep
