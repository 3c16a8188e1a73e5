// SPDX-License-Identifier: Apache-2.0
#pragma once

/// WriteBarrier is the undo log for one handler call (a "step"), which ends with commit() or undo(). The fixed-size log
/// stores the old contents of each overwritten range. undo() applies it in reverse and restores every arena exactly,
/// including allocator state.
///
/// Each entry ends with a trailer that gives the range's offset and size, so the log can be read backwards. A range
/// that held only zeros needs no saved bytes. An `enter` entry names the arena that the following entries apply to:
///
///     | enter arena A | old bytes, trailer | trailer of a zero range | old bytes, trailer | ...
///
/// The first eighth of the log holds the exact ranges that were written, which is fastest for a short handler. After
/// that, the log saves aligned 512-byte chunks, each at most once. The log therefore cannot grow much larger than the
/// arena.
///
/// Overflowing the log throws TrapError{write_budget}. All replicas must agree on whether a handler overflows the log.
/// The space used therefore depends only on the handler's writes, and the log must have the same size on every replica.
///
/// Each executor owns one barrier. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <new>
#include <span>

#include "lockstep/detail/write_observer.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {

class Arena;

class WriteBarrier {
 public:
  /// Creates a barrier that keeps its undo log in the buffer `log`. The buffer must outlive the barrier and be 16-byte
  /// aligned. Its size must be in [min_log_bytes, 4 GiB).
  explicit WriteBarrier(std::span<std::byte> log);
  WriteBarrier(const WriteBarrier&) = delete;
  WriteBarrier& operator=(const WriteBarrier&) = delete;

  static constexpr std::size_t min_log_bytes = 4096;

  /// Keeps the handler's writes, frees the memory whose release was postponed, and clears the undo log. Must not be
  /// called if raised() reports a failure, even if the handler caught the exception.
  void commit();
  /// Rolls back the handler's writes and clears the undo log.
  void undo();
  /// Call after a query, which must leave `arena` unchanged. Restores the bytes that Arena::preserve() saved during the
  /// query, and clears the undo log.
  void undo_query(Arena& arena);

  /// Returns the handler's first trap, or `none`. This includes traps that did not throw, such as those from
  /// Arena::free(), which runs in destructors.
  [[nodiscard]] TrapKind raised() const { return detail::pending_trap(); }
  [[nodiscard]] std::size_t used_bytes() const { return static_cast<std::size_t>(top_ - begin_); }
  [[nodiscard]] std::size_t budget_bytes() const { return static_cast<std::size_t>(end_ - begin_); }
  /// Sets the observer of all arenas that use this barrier. It may be null. Call only between handlers.
  void observe_writes(WriteObserver* observer) { observer_ = observer; }

  /// Calls visit(offset, bytes, old) for each range in the undo log, newest first. `old` is null if the range was zero.
  /// This function and the next two require that the handler has written to exactly one arena.
  template <class Visit>
  void for_each_saved(Visit&& visit) const {
    for (const std::byte* at = top_; at != reinterpret_cast<const std::byte*>(last_enter_);) {
      const Trailer entry = *std::launder(reinterpret_cast<const Trailer*>(at - sizeof(Trailer)));
      at -= sizeof(Trailer) + (std::size_t{entry.payload} << 4);
      if (entry.kind == Kind::write) visit(std::uint64_t{entry.at} << 4, std::size_t{entry.payload} << 4, at);
      if (entry.kind == Kind::zero) visit(std::uint64_t{entry.at} << 4, std::size_t{entry.zeros} << 4, nullptr);
    }
  }
  /// Returns the number of bytes that the arena used before the handler ran.
  [[nodiscard]] std::uint64_t old_image_bytes() const { return last_enter_->high_water_bytes; }
  /// Returns the saved contents of the first range in the undo log, which is the range passed to Arena::begin_step().
  [[nodiscard]] const std::byte* oldest_saved() const {
    return begin_ + (sizeof(Enter) + 15) / 16 * 16 + sizeof(Trailer);
  }
  /// Returns true if the handler discarded blocks that commit() has yet to free. The undo log then does not list every
  /// change to the arena, because freeing those blocks adds no entries.
  [[nodiscard]] bool has_disposals() const { return last_disposal_ != nullptr; }

 private:
  friend class Arena;
  friend class FinalStep;

  static constexpr std::uint64_t chunk_bytes = 512;

  enum class Kind : std::uint32_t {
    enter,    ///< The following entries apply to another arena. Saves that arena's allocation counters.
    write,    ///< Old contents of a range.
    zero,     ///< A range whose old contents are zero.
    scratch,  ///< Bookkeeping data that is stored in the log. undo() ignores it.
  };
  struct Trailer {          // Ends each undo log entry. Offsets and sizes are in 16-byte units.
    std::uint32_t at;       ///< Offset in the arena.
    std::uint32_t payload;  ///< Size of this entry's saved data, which precedes the trailer.
    std::uint32_t zeros;    ///< For Kind::zero, the size of the range that held only zeros before the write.
    Kind kind;
  };
  static_assert(sizeof(Trailer) == 16);
  /// The data of an `enter` entry, which marks where the log switches to another arena.
  struct Enter {
    Arena* previous;  ///< The arena that the preceding undo log entries apply to.
    Enter* previous_enter;
    std::uint64_t high_water_bytes;
    std::uint64_t allocated_bytes;
    std::uint32_t blocks;
  };
  struct Disposal;
  struct Range {
    std::uintptr_t begin = 0;
    std::size_t size = 0;
    /// Returns true if [from, from + bytes) is inside this range. Relies on unsigned wraparound if `from` is below it.
    [[nodiscard]] bool contains(std::uintptr_t from, std::size_t bytes) const {
      return from - begin < size && bytes <= size - (from - begin);
    }
  };

  /// Returns true if the range is known to be in the undo log. Checks only the first saved range (the actor struct) and
  /// the most recent one.
  [[nodiscard]] bool is_saved(const void* address, std::size_t bytes) const {
    const auto from = reinterpret_cast<std::uintptr_t>(address);
    return first_.contains(from, bytes) || last_.contains(from, bytes);
  }
  void remember(const void* address, std::size_t bytes) { last_ = {reinterpret_cast<std::uintptr_t>(address), bytes}; }

  /// Appends an entry and returns the space for its payload, or null if the log is full.
  [[nodiscard]] std::byte* append(const Trailer& trailer) {
    const std::size_t payload_bytes = std::size_t{trailer.payload} << 4;
    if (static_cast<std::size_t>(end_ - top_) < payload_bytes + sizeof trailer) return nullptr;
    return append_unchecked(trailer);
  }
  [[nodiscard]] std::byte* append_unchecked(const Trailer& trailer) {
    const std::size_t payload_bytes = std::size_t{trailer.payload} << 4;
    std::byte* const payload = top_;
    new (payload + payload_bytes) Trailer(trailer);
    top_ = payload + payload_bytes + sizeof trailer;
    return payload;
  }
  /// Makes subsequent undo log entries apply to `arena`. Returns false if the log is full.
  [[nodiscard]] bool enter(Arena& arena);
  /// Returns true if an entry of `bytes` still fits in the first eighth of the undo log. Entries there save only the
  /// written range. Later entries save the whole 512-byte chunks around it.
  [[nodiscard]] bool fits_exactly(std::size_t bytes) const {
    return exact_end_ - top_ >= static_cast<std::ptrdiff_t>(bytes + sizeof(Trailer));
  }
  /// Returns true if the handler has freed or replaced more bytes than an eighth of the undo log. Containers use this
  /// to guess that the log may fill up. They must not use used_bytes() for that, because it depends on the compiler's
  /// evaluation order, and so could make replicas allocate differently.
  [[nodiscard]] bool has_discarded_much() const { return discarded_bytes_ > budget_bytes() / 8; }
  /// Looks up whether the undo log has already saved the 512-byte chunk at address `chunk`. Returns the entry of the
  /// hash set saved_chunks_ that holds the address, or the empty entry for it. Returns null if the undo log is full.
  [[nodiscard]] const std::byte** chunk_slot(const std::byte* chunk);
  [[nodiscard]] bool add_disposal(Arena& arena, std::span<const std::byte> object, void (*dispose)(const void*));
  void run_disposals();
  [[noreturn]] void raise(TrapKind kind);
  void record_trap(TrapKind kind);
  void end_step();

  std::byte* top_;          // End of the used part of the log.
  Arena* arena_ = nullptr;  // The arena that the newest undo log entries apply to.
  WriteObserver* observer_ = nullptr;
  Range first_;
  Range last_;
  // The large block most recently taken from a free list. Writes to it need no undo entry, because undo() zeroes it.
  Range reused_;
  // The newest undo log entry that marks a switch to another arena. Each such entry links to the one before.
  Enter* last_enter_ = nullptr;
  Disposal* last_disposal_ = nullptr;
  // Bytes of existing state that the running handler has freed or replaced. has_discarded_much() uses this total to
  // predict that the undo log will fill up.
  std::uint64_t discarded_bytes_ = 0;
  std::byte* begin_;
  std::byte* end_;
  std::byte* exact_end_;  // Once the undo log is filled to here, it saves 512-byte chunks, not exact ranges.
  std::span<const std::byte*> saved_chunks_;  // Hash set of the addresses of the chunks saved so far.
};

}  // namespace lockstep
