// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The baseline: a textbook single-producer, single-consumer ring. Each thread keeps its index and a cached copy of the
/// other thread's index on one cache line. Every push or pop is immediately visible to the other thread.

#include <atomic>
#include <cstddef>

#include "base/cpu.hpp"

namespace lockstep::bench {

template <class T, std::size_t Capacity>
class TextbookRing {
  static_assert((Capacity & (Capacity - 1)) == 0);

 public:
  [[nodiscard]] bool push(const T& item) {
    const std::size_t head = head_.load(std::memory_order_relaxed);
    if (head - seen_tail_ >= Capacity) {
      seen_tail_ = tail_.load(std::memory_order_acquire);  // Pairs with the store in pop().
      if (head - seen_tail_ >= Capacity) return false;
    }
    slots_[head & (Capacity - 1)] = item;
    head_.store(head + 1, std::memory_order_release);  // Pairs with the load in pop().
    return true;
  }

  [[nodiscard]] bool pop(T& item) {
    const std::size_t tail = tail_.load(std::memory_order_relaxed);
    if (tail == seen_head_) {
      seen_head_ = head_.load(std::memory_order_acquire);  // Pairs with the store in push().
      if (tail == seen_head_) return false;
    }
    item = slots_[tail & (Capacity - 1)];
    tail_.store(tail + 1, std::memory_order_release);  // Pairs with the load in push().
    return true;
  }

 private:
  alignas(cache_line_bytes) T slots_[Capacity];
  alignas(cache_line_bytes) std::atomic<std::size_t> head_{0};
  std::size_t seen_tail_ = 0;
  alignas(cache_line_bytes) std::atomic<std::size_t> tail_{0};
  std::size_t seen_head_ = 0;
};

}  // namespace lockstep::bench
