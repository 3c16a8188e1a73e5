// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The second layer of an Arena (arena.hpp). It tracks what a step writes, so that the step can be hashed or undone.
/// Containers call before_write() before every write, which saves the old bytes in the UndoLog.
///
///     | ArenaHeader | root: ActorHeader, actor struct | blocks from earlier steps | blocks from this step |
///     |                    head                       |           body            |         fresh         |
///
/// Plain fields cannot report their writes, so the head is saved whole. Fresh blocks held zeros, so they need no undo
/// entries.

#include <cstddef>
#include <cstdint>
#include <vector>

#include "lockstep/detail/arena_view.hpp"
#include "lockstep/detail/padding_notes.hpp"
#include "lockstep/detail/undo_log.hpp"
#include "lockstep/detail/write_observer.hpp"

namespace lockstep {

class Quarantine;

class WriteBarrier : public ArenaView {
 public:
  /// Starts a step, and saves the first `root_bytes` of the first block, so that they can be written without
  /// before_write(). `root_bytes` is a multiple of 16. Returns false if the undo log is too small; call undo() then.
  [[nodiscard]] bool begin_step(std::size_t root_bytes) {
    fresh_begin_ = header().high_water_bytes;
    body_begin_ = sizeof(ArenaHeader) + root_bytes;
    unwatched_bytes_ = fresh_begin_ - body_begin_;
    if (is_observed_ || owner().watches_writes) [[unlikely]]
      unwatched_bytes_ = 0;

    log_.cover(fresh_begin_);
    return log_.save_root({first_block_data(), root_bytes});
  }
  /// Returns true inside a QueryStep.
  [[nodiscard]] bool is_in_query() const { return mode_ == Mode::query; }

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

  /// Notes that the step may write to the padding of `count` objects, which it has passed to before_write().
  void note_padded(const void* first, std::size_t count, ClearPadding clear) noexcept;
  /// Cancels the note_padded() calls for a block that is about to be freed.
  void forget_padded(BlockRef ref, std::uint32_t bytes) noexcept;
  void clear_noted_padding() { padding_.apply(*this); }

  [[nodiscard]] const UndoLog& undo_log() const { return log_; }
  [[nodiscard]] UndoLog& undo_log() { return log_; }
  [[nodiscard]] bool has_grown() const { return header().high_water_bytes != fresh_begin_; }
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
  [[nodiscard]] bool is_observed() const { return is_observed_; }
  /// Reports an event to the WriteObserver, if there is one. Ignores addresses outside the arena.
  void notify(WriteEvent event, const void* address, std::size_t bytes) const {
    if (is_observed_) [[unlikely]]
      notify_observer(event, address, bytes);
  }

 protected:
  enum class Mode : std::uint8_t {
    handler,
    final,     ///< The step cannot be undone, and has no budget.
    disposal,  ///< commit() is freeing postponed blocks.
    query,
    sealed,  ///< See SealedArena.
  };

  static constexpr const char* query_wrote = "a query must not modify the actor's state";

  WriteBarrier(std::size_t undo_budget_bytes, bool is_preallocated) : log_(undo_budget_bytes, is_preallocated) {}
  ~WriteBarrier() = default;

  [[nodiscard]] Mode mode() const { return mode_; }
  void set_mode(Mode mode) { mode_ = mode; }
  [[nodiscard]] bool is_in_head(const void* address) const { return distance_to(address) < body_begin_; }
  [[nodiscard]] std::uint64_t fresh_begin() const { return fresh_begin_; }
  /// Counts the fresh blocks as body from now on, and sends each write through the slow path.
  void absorb_fresh();

  /// Returns true if a block lies in the body, and a write to it needs only an undo entry.
  [[nodiscard]] bool is_unwatched(BlockRef ref, std::uint64_t bytes) const {
    return ref.offset() >= body_begin_ && ref.offset() + bytes - body_begin_ <= unwatched_bytes_;
  }
  /// Does the work of before_write(), but tells no observer and does not throw. Returns false if the log is full.
  [[nodiscard]] bool save(const void* address, std::size_t bytes);
  /// The slow path of save(). A range that `is_zeros` takes no copy in the log.
  [[nodiscard]] bool save_other(const void* address, std::size_t bytes, bool is_zeros = false);
  [[noreturn]] void trap_full_log() const;
  void note_full_log() const;

  /// Notes a large fresh block, of which for_each_fresh() visits only the part that gets written.
  void add_unwritten(std::uint64_t begin, std::uint64_t end) { unwritten_.push_back({begin, end}); }
  void clear_unwritten() { unwritten_.clear(); }
  /// Puts back the root and the body from the undo log, and clears it.
  void restore_saved();

  /// Tells whether the end of the handler has padding to clear, or other checks to make.
  [[nodiscard]] bool needs_finish() const { return needs_finish_; }
  void set_needs_finish(bool needs_finish) { needs_finish_ = needs_finish; }

 private:
  friend class FinalStep;
  friend class Quarantine;
  friend class QueryStep;
  friend class SealedArena;

  /// The end of a large fresh block, after the last byte that was written. It is often a container's unused capacity.
  /// Nothing reads it, so its pages stay untouched.
  struct Unwritten {
    std::uint64_t begin;
    std::uint64_t end;
  };

  /// Saves `units` from the one at `address` on. Returns false, without a change, if that needs more than an undo
  /// entry.
  [[nodiscard, gnu::always_inline]] bool try_save(const void* address, std::size_t units) {
    const std::uint64_t offset = distance_to(address);
    const auto* const unit = static_cast<const std::byte*>(address) - reinterpret_cast<std::uintptr_t>(address) % 16;
    return offset - body_begin_ < unwatched_bytes_ && log_.try_save(unit, offset / 16, units);
  }
  void before_other_write(void* address, std::size_t bytes);
  [[nodiscard]] bool save_at(std::uint64_t begin, const void* address, std::size_t bytes, bool is_zeros,
                             Quarantine* quarantine);
  void before_write_at(std::uint64_t offset, void* address, std::size_t bytes);
  void note_fresh_write(const void* address, std::size_t bytes);
  [[gnu::cold]] void notify_observer(WriteEvent event, const void* address, std::size_t bytes) const noexcept;

  std::uint64_t body_begin_ = 0;
  std::uint64_t fresh_begin_ = 0;
  std::uint64_t unwatched_bytes_ = 0;  // The size of the body, or 0 if a write to it needs more than an undo entry.
  Mode mode_ = Mode::handler;
  bool is_observed_ = false;
  bool needs_finish_ = false;
  UndoLog log_;
  WriteObserver* observer_ = nullptr;
  std::vector<Unwritten> unwritten_;  // Sorted by offset.
  PaddingNotes padding_;
};

}  // namespace lockstep
