// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Min-heap of an executor's timers, ordered by (deadline, actor, id). It is derived from actor state and is never
/// hashed or rolled back. Entries for cancelled timers are removed lazily. A timer that awaits the end of a session
/// joins the heap when that session ends. Neither growth nor a cleanup pauses for the whole heap. Single-threaded.

#include <algorithm>
#include <bit>
#include <compare>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <span>
#include <vector>

#include "lockstep/address.hpp"
#include "lockstep/detail/timers.hpp"
#include "runtime/memory/growing_buffer.hpp"

namespace lockstep {

class TimerIndex {
 public:
  struct Entry {
    std::int64_t deadline_ns = 0;
    ShortAddress actor;  ///< Actors that share it are told apart by their pending timers.
    TimerId id = TimerId::none;
    /// Batch that created the actor. Needed because an actor that is recreated at the same address reuses timer ids.
    std::uint64_t born = 0;
    friend auto operator<=>(const Entry&, const Entry&) = default;
  };

  void add(const Entry& entry) {
    memory_.reserve((size_ + 1) * sizeof(Entry));
    ++size_;
    heap().back() = entry;
    std::ranges::push_heap(heap(), std::greater{});
  }
  void add_at_session_end(std::uint64_t session, const Entry& entry) { by_session_.emplace(session, entry); }
  /// Makes the timers of a session due.
  void end_session(std::uint64_t session) {
    const auto [first, end] = by_session_.equal_range(session);
    for (auto at = first; at != end; ++at) add(at->second);
    by_session_.erase(first, end);
  }
  [[nodiscard]] bool empty() const { return size_ == 0; }
  [[nodiscard]] std::size_t size() const { return size_; }
  [[nodiscard]] const Entry& earliest() const { return heap().front(); }
  Entry pop() {
    const Entry entry = earliest();
    erase(0);
    return entry;
  }

  /// Replaces the contents of `all` by all entries, in order.
  void copy_sorted(std::vector<Entry>& all) const {
    all.reserve(std::bit_ceil(memory_.bytes().size() / sizeof(Entry)));
    all.assign(heap().begin(), heap().end());
    for (const auto& [session, entry] : by_session_) all.push_back(entry);
    std::ranges::sort(all);
  }

  /// Removes some of the entries for which `alive` returns false. Call it after `added` calls of add(). A sweep of the
  /// heap starts when the number of entries has doubled, which keeps memory proportional to the number of live timers.
  void remove_dead(std::size_t added, const auto& alive) {
    if (by_session_.size() >= session_cleanup_size_) {
      std::erase_if(by_session_, [&](const auto& each) { return !alive(each.second); });
      session_cleanup_size_ = cleanup_size_after(by_session_.size());
    }
    if (size_ >= cleanup_size_ || unswept_ != 0) sweep(added * entries_swept_per_add, alive);
  }
  /// Postpones the next sweep until the heap has doubled.
  void postpone_sweep() { cleanup_size_ = cleanup_size_after(size_); }

 private:
  static constexpr std::size_t first_capacity = 1024;
  static constexpr std::size_t entries_swept_per_add = 4;

  [[nodiscard]] static std::size_t cleanup_size_after(std::size_t size) { return std::max(first_capacity, 2 * size); }
  [[nodiscard]] std::span<Entry> heap() const { return {reinterpret_cast<Entry*>(memory_.data()), size_}; }

  /// Moves the hole down to a leaf, and then the last entry up from there.
  void erase(std::size_t hole) {
    const Entry last = heap().back();
    --size_;
    if (hole == size_) return;

    const std::span<Entry> entries = heap();
    for (std::size_t child = 2 * hole + 1; child < size_; child = 2 * hole + 1) {
      if (child + 1 < size_ && entries[child + 1] < entries[child]) ++child;
      entries[hole] = entries[child];
      hole = child;
    }
    entries[hole] = last;
    std::ranges::push_heap(entries.first(hole + 1), std::greater{});
  }

  /// Goes from the leaves to the root. An entry that moves meanwhile may be left to the next sweep.
  [[gnu::noinline]] void sweep(std::size_t count, const auto& alive) {
    unswept_ = unswept_ == 0 ? size_ : std::min(unswept_, size_);
    for (; count != 0 && unswept_ != 0; --count) {
      --unswept_;
      if (!alive(heap()[unswept_])) erase(unswept_);
    }
    if (unswept_ == 0) postpone_sweep();
  }

  GrowingBuffer memory_{first_capacity * sizeof(Entry)};
  std::size_t size_ = 0;
  std::size_t cleanup_size_ = first_capacity;
  std::size_t unswept_ = 0;  // The entries before this index, or 0 between sweeps.
  std::multimap<std::uint64_t, Entry> by_session_;
  std::size_t session_cleanup_size_ = first_capacity;
};

}  // namespace lockstep
