// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An arena stores one actor's state as a contiguous, position-independent byte image. Blocks refer to each other by
/// offset (BlockRef). Unused memory is zero and the free lists are part of the image. The bytes therefore depend only
/// on the messages that the actor has handled, not on the process or compiler.
///
/// The writes of one handler are a *step*, which begins with begin_step() and ends with commit() or undo(). commit()
/// updates the arena's hash from the undo log. It leaves out the header and the actor's struct, which the ArenaOwner
/// hashes. Arena is the last of four layers. Each has its own subject and fields:
///
///     ArenaView        where the bytes are
///     WriteBarrier     what the step has written
///     ArenaAllocator   which blocks are in use
///     Arena            commit and rollback
///
/// An arena occupies only the memory that it uses. If a new block does not fit in that memory, the block is kept in
/// temporary storage (Overflow) until the handler ends. The arena then moves to larger memory, so a pointer into an
/// arena is invalid after commit().
///
/// An Arena object is a handle with an undo log. Each executor has one, and attaches it to one actor at a time. A
/// transaction uses another for each further actor. It is not thread-safe. Capacity is 4 KiB to 64 GiB, in whole pages.
/// A block is at most 4 GiB.

#include <cstddef>
#include <cstdint>
#include <span>
#include <utility>

#include "lockstep/detail/arena_allocator.hpp"
#include "lockstep/detail/assert.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {

class Arena : public ArenaAllocator {
 public:
  static constexpr std::uint64_t max_capacity_bytes = std::uint64_t{1} << 36;
  /// An undo budget that no step can reach.
  static constexpr std::size_t unlimited_undo_bytes = 32 * max_capacity_bytes;
  /// The block that holds the ActorHeader and the actor struct.
  static constexpr BlockRef first_block{sizeof(ArenaHeader) / 16};

  /// Creates a handle that is usable after attach(). The arguments are those of its UndoLog.
  explicit Arena(std::size_t undo_budget_bytes, bool is_preallocated = true)
      : ArenaAllocator(undo_budget_bytes, is_preallocated) {}

  /// Writes the header of a new arena to zeroed `memory`. Also allocates the first block, unless `root_bytes` is 0.
  static void format(std::byte* memory, std::uint64_t capacity_bytes, std::uint32_t root_bytes = 0);
  /// Returns the size of the image that format() makes for a nonzero `root_bytes`.
  [[nodiscard]] static constexpr std::uint64_t initial_bytes(std::uint32_t root_bytes) {
    return sizeof(ArenaHeader) + class_bytes(size_class(root_bytes));
  }
  /// Returns true if `image`, a copy of an arena's used bytes, has a header that matches its size and `capacity_bytes`.
  [[nodiscard]] static bool is_image(std::span<const std::byte> image, std::uint64_t capacity_bytes);

  /// Returns the arena of the handler running on this thread.
  [[nodiscard]] static Arena& current() {
    LOCKSTEP_ASSERT(current_view() != nullptr, "lockstep containers must be used inside a handler");
    return current_unchecked();
  }
  /// Like current(), for a caller that has called current_at(), which makes the same check.
  [[nodiscard]] static Arena& current_unchecked() { return static_cast<Arena&>(*current_view()); }
  /// Sets this thread's current arena, which may be null, and returns the previous one.
  static Arena* set_current(Arena* arena) { return static_cast<Arena*>(exchange_current(arena)); }

  /// Call when a handler returns. Clears padding, and fails the handler if it wrote to a block after passing it to
  /// free_outgrown().
  void finish_handler() {
    if (needs_finish()) [[unlikely]]
      finish_other();
  }

  /// Keeps the step's writes, updates the hash, and frees the memory whose release was postponed. Must not be called
  /// if detail::pending_trap() reports a failure, even if the handler caught the exception.
  void commit() {
    if (!is_logged_in_full()) return commit_unlogged();
    if (undo_log().has_entries()) hash().add_log_without_zeros<false>(base(), undo_log(), nullptr);
    end_logged_step();
  }
  /// Like commit(), for a step that is_logged_in_full(). Also copies the new units of each undo entry to `to`, and
  /// returns the end of the copy.
  [[nodiscard]] std::byte* commit_and_copy(std::byte* to) {
    if (undo_log().has_entries()) to = hash().add_log_without_zeros<true>(base(), undo_log(), to);
    end_logged_step();
    return to;
  }
  /// Rolls back the step's writes, including those of the allocator.
  void undo();

  /// Returns true if the undo log has a copy of the old bytes of all that the step changes, except the ArenaHeader.
  [[nodiscard]] bool is_logged_in_full() const {
    return !has_used_allocator() || (!has_grown() && !has_disposals() && !undo_log().has_zeros());
  }

 private:
  friend class QueryStep;

  void finish_other();
  void commit_unlogged();
  void absorb_overflow();
  void end_logged_step() {
    undo_log().clear();
    end_simple_allocations();
  }
};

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
  WriteBarrier::Mode mode_ = std::exchange(arena_.mode_, WriteBarrier::Mode::sealed);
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
