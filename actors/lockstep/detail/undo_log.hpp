// SPDX-License-Identifier: Apache-2.0
#pragma once

/// UndoLog holds the old contents of everything that one handler overwrites in its actor's arena. Rollback copies them
/// back. A commit compares them with the new contents to update the state hash. A cluster member keeps them as
/// divergence evidence.
///
///     | old ActorHeader and actor struct | Entry, old units | Entry, old units | Entry of zeros | ...
///
/// A unit is 16 aligned bytes. A bitmap of the saved units ensures that each is saved once, so the entries never
/// overlap. An entry with old units lies within one page of the arena, and within eight bytes of the bitmap.
///
/// The first eighth of the log holds exactly the units that were written. After that, whole 512-byte chunks are saved,
/// so the log cannot grow much larger than the arena.
///
/// All replicas must agree on whether a handler overflows the log. The space used therefore depends only on the
/// handler's writes, and the budget is the same on every replica. Not thread-safe.

#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <memory>
#include <span>
#include <vector>

#include "lockstep/detail/prefetch_line.hpp"
#include "lockstep/detail/units.hpp"

namespace lockstep {

class UndoLog {
 public:
  static constexpr std::size_t min_budget_bytes = 4096;
  static constexpr std::uint64_t max_entry_units = 56;

  struct Entry {
    static constexpr std::uint32_t zeros_flag = 1;

    std::uint32_t first;   ///< Offset in the arena, in units.
    std::uint32_t length;  ///< Size in bytes. With zeros_flag, the units held only zeros and are not stored.

    [[nodiscard]] bool is_zeros() const { return (length & zeros_flag) != 0; }
    [[nodiscard]] std::uint64_t offset() const { return std::uint64_t{first} * 16; }
    [[nodiscard]] std::uint64_t bytes() const { return length & ~zeros_flag; }
    [[nodiscard]] const std::byte* old() const { return reinterpret_cast<const std::byte*>(this + 1); }
    /// Returns the space that the entry takes in the log.
    [[nodiscard]] std::size_t size() const { return sizeof(Entry) + (is_zeros() ? 0 : bytes()); }
  };
  static_assert(sizeof(Entry) == 8);

  /// `budget_bytes` must be at least min_budget_bytes. Only the used part of the log takes physical memory. Unless
  /// `is_preallocated`, the log also takes address space only as it grows.
  explicit UndoLog(std::size_t budget_bytes, bool is_preallocated = true);

  /// Prepares the log for an arena of `bytes`.
  void cover(std::uint64_t bytes) {
    if (bytes > covered_bytes_) [[unlikely]]
      grow_bitmap(bytes);
  }
  /// Saves the ActorHeader and actor struct in the empty log. Returns false if they do not fit.
  [[nodiscard]] bool save_root(std::span<const std::byte> root) {
    if (root.size() >= static_cast<std::size_t>(fast_end_ - begin_)) [[unlikely]] {
      if (root.size() > budget_bytes_) return false;
      reserve(root.size());
    }
    entries_ = top_ = begin_ + root.size();
    std::memcpy(begin_, root.data(), root.size());
    return true;
  }

  /// Saves `count` units at `units`, which is unit number `first` of the arena. Returns false, without a change, if
  /// save() must be called instead.
  [[nodiscard, gnu::always_inline]] bool try_save(const void* units, std::uint64_t first, std::size_t count) {
    if (count - 1 >= max_entry_units || first % page_units > page_units - count || top_ >= fast_end_) return false;
    const std::uint64_t bits =
        (__builtin_constant_p(count) ? (std::uint64_t{2} << (count - 1)) - 1 : low_bits[count - 1]) << first % 8;
    Bits& saved = bits_at(first);
    if ((saved & bits) != 0) return (bits & ~saved) == 0;
    saved |= bits;
    append(static_cast<const std::byte*>(units), first, 16 * count);
    return true;
  }
  /// Saves the units of [begin, end) that are not saved yet. Pass a null `base` if they hold only zeros. Returns false
  /// if the log is full.
  [[nodiscard]] bool save(const std::byte* base, std::uint64_t begin, std::uint64_t end);
  /// Returns true if the caller of save() must widen its range to whole chunks of chunk_bytes.
  [[nodiscard]] bool saves_chunks() const { return contents().size() >= budget_bytes_ / 8; }
  static constexpr std::uint64_t chunk_bytes = 512;

  /// Counts memory that is kept elsewhere against the budget. Returns false if the log is full.
  [[nodiscard]] bool charge(std::size_t bytes);
  /// While `is_unlimited`, the log grows instead of filling up. Call only while the log is empty.
  void set_unlimited(bool is_unlimited);

  /// Moves the empty log to `space`, so that a caller who wants to keep its contents need not copy them. The log writes
  /// less than max_borrowed_bytes there. It returns to its own memory if it needs more, or when give_back() is called.
  void borrow(std::byte* space) {
    begin_ = entries_ = top_ = space;
    fast_end_ = space + borrowed_bytes_;
  }
  void give_back() {
    if (begin_ != buffer_.get()) move_to(buffer_.get());
  }
  /// Frees the memory of an empty log that has grown beyond `bytes`.
  void shrink_if_above(std::size_t bytes) {
    if (buffer_bytes_ > bytes) [[unlikely]]
      replace_buffer(min_budget_bytes);
  }
  static constexpr std::size_t max_borrowed_bytes = 32U << 10U;

  [[nodiscard]] std::size_t used_bytes() const { return contents().size() + charged_bytes_; }
  [[nodiscard]] std::size_t budget_bytes() const { return budget_bytes_; }
  [[nodiscard]] std::span<const std::byte> contents() const { return {begin_, top_}; }
  /// Returns what save_root() saved.
  [[nodiscard]] std::span<const std::byte> root() const { return {begin_, entries_}; }
  [[nodiscard]] bool has_entries() const { return top_ != entries_; }
  [[nodiscard]] bool has_zeros() const { return has_zeros_; }
  [[nodiscard]] const Entry* first_entry() const { return reinterpret_cast<const Entry*>(entries_); }
  template <class Visit>
  void for_each(Visit&& visit) const {
    for (const std::byte* at = entries_; at != top_; at += reinterpret_cast<const Entry*>(at)->size())
      visit(*reinterpret_cast<const Entry*>(at));
  }

  /// To empty the log, call forget() for each entry and then clear().
  void forget(const Entry& entry) { bits_at(entry.first) = 0; }
  /// Loads what forget() will write.
  [[gnu::always_inline]] void prefetch_bits(const Entry& entry) { prefetch_line(&bits_at(entry.first)); }
  void forget_zeros(const Entry& entry);
  void clear() { entries_ = top_ = begin_; }
  /// Gives back what charge() has taken.
  void refund() { charged_bytes_ = 0; }

 private:
  static constexpr std::uint64_t page_units = page_bytes / 16;
  static constexpr std::size_t max_entry_bytes = sizeof(Entry) + 16 * max_entry_units;
  using Bits [[gnu::aligned(1)]] = std::uint64_t;

  /// Element i has its lowest i + 1 bits set.
  static constexpr auto low_bits = [] {
    std::array<std::uint64_t, max_entry_units> masks{};
    for (std::size_t i = 0; i < masks.size(); ++i) masks[i] = (std::uint64_t{2} << i) - 1;
    return masks;
  }();

  /// Returns eight bytes of the bitmap. The first byte holds the bit of `unit`.
  [[nodiscard]] Bits& bits_at(std::uint64_t unit) {
    return *reinterpret_cast<Bits*>(reinterpret_cast<std::byte*>(bitmap_.data()) + unit / 8);
  }
  [[gnu::always_inline]] void append(const std::byte* units, std::uint64_t first, std::size_t bytes) {
    std::byte* const entry = top_;
    top_ = entry + sizeof(Entry) + bytes;
    ::new (entry) Entry{static_cast<std::uint32_t>(first), static_cast<std::uint32_t>(bytes)};
    copy_units(entry + sizeof(Entry), units, bytes);
    // A null dereference can end the handler at any later instruction, so the entry must precede the write.
    std::atomic_signal_fence(std::memory_order_seq_cst);
  }
  [[nodiscard]] bool make_room(std::size_t bytes);
  void reserve(std::size_t bytes);
  void move_to(std::byte* buffer);
  void replace_buffer(std::size_t bytes);
  void grow_bitmap(std::uint64_t bytes);

  std::byte* top_ = nullptr;
  std::byte* fast_end_ = nullptr;  // An entry that starts below this address has the exact range, and always fits.
  std::byte* entries_ = nullptr;
  std::byte* begin_ = nullptr;
  std::vector<std::uint64_t> bitmap_;
  std::uint64_t covered_bytes_ = 0;
  std::unique_ptr<std::byte[]> buffer_;
  std::size_t buffer_bytes_ = 0;
  std::size_t budget_bytes_;
  std::size_t borrowed_bytes_;
  std::size_t charged_bytes_ = 0;
  bool is_unlimited_ = false;
  bool has_zeros_ = false;
};

}  // namespace lockstep
