// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Min-heap of an executor's timers, ordered by (deadline, actor, id). It is derived from actor state and is never
/// hashed or rolled back. Entries for cancelled timers are removed lazily. A timer that awaits the end of a session
/// joins the heap when that session ends. Single-threaded.

#include <algorithm>
#include <compare>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <vector>

#include "lockstep/address.hpp"
#include "lockstep/detail/timers.hpp"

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

  TimerIndex() { heap_.reserve(first_capacity); }

  void add(const Entry& entry) {
    heap_.push_back(entry);
    std::ranges::push_heap(heap_, std::greater{});
  }
  void add_at_session_end(std::uint64_t session, const Entry& entry) { by_session_.emplace(session, entry); }
  /// Makes the timers of a session due.
  void end_session(std::uint64_t session) {
    const auto [first, end] = by_session_.equal_range(session);
    for (auto at = first; at != end; ++at) add(at->second);
    by_session_.erase(first, end);
  }
  [[nodiscard]] bool empty() const { return heap_.empty(); }
  [[nodiscard]] const Entry& earliest() const { return heap_.front(); }
  Entry pop() {
    std::ranges::pop_heap(heap_, std::greater{});
    const Entry entry = heap_.back();
    heap_.pop_back();
    return entry;
  }

  /// Replaces the contents of `all` by all entries, in order.
  void copy_sorted(std::vector<Entry>& all) const {
    all.reserve(heap_.capacity());
    all.assign(heap_.begin(), heap_.end());
    for (const auto& [session, entry] : by_session_) all.push_back(entry);
    std::ranges::sort(all);
  }

  /// Removes the entries for which `alive` returns false, but only if their number has doubled since the last cleanup.
  /// This keeps memory proportional to the number of live timers.
  template <class Alive>
  void remove_dead(Alive&& alive) {
    if (heap_.size() + by_session_.size() < next_cleanup_size_) return;
    std::erase_if(by_session_, [&](const auto& each) { return !alive(each.second); });
    std::erase_if(heap_, [&](const Entry& entry) { return !alive(entry); });
    std::ranges::make_heap(heap_, std::greater{});
    next_cleanup_size_ = std::max(first_capacity, 2 * (heap_.size() + by_session_.size()));
  }

 private:
  static constexpr std::size_t first_capacity = 1024;

  std::vector<Entry> heap_;
  std::multimap<std::uint64_t, Entry> by_session_;
  std::size_t next_cleanup_size_ = first_capacity;
};

}  // namespace lockstep
