// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A ring buffer whose consumer polls a sequence number in each slot instead of a shared index. A small item needs one
/// cache line transfer instead of two, but items cannot be published in batches. Used only as a benchmark baseline.

#include <atomic>
#include <cstddef>
#include <cstdint>

#include "base/cpu.hpp"

namespace lockstep::bench {

template <class T, std::size_t Capacity>
class FlagRing {
  static_assert((Capacity & (Capacity - 1)) == 0);

 public:
  [[nodiscard]] bool push(const T& item) {
    if (head_ - seen_tail_ >= Capacity) {
      seen_tail_ = tail_.load(std::memory_order_acquire);  // Pairs with the store in pop().
      if (head_ - seen_tail_ >= Capacity) return false;
    }
    Slot& slot = slots_[head_ & (Capacity - 1)];
    slot.item = item;
    slot.number.store(++head_, std::memory_order_release);  // Pairs with the load in pop().
    return true;
  }

  [[nodiscard]] bool pop(T& item) {
    const Slot& slot = slots_[popped_ & (Capacity - 1)];
    if (slot.number.load(std::memory_order_acquire) != popped_ + 1) return false;  // Pairs with the store in push().
    item = slot.item;
    if (++popped_ % (Capacity / 4) == 0) tail_.store(popped_, std::memory_order_release);  // Pairs with push().
    return true;
  }

 private:
  struct alignas(cache_line_bytes) Slot {
    T item;
    std::atomic<std::uint64_t> number{0};  ///< Sequence number, starting at 1.
  };

  Slot slots_[Capacity];
  alignas(cache_line_bytes) std::uint64_t head_ = 0;
  std::uint64_t seen_tail_ = 0;
  alignas(cache_line_bytes) std::uint64_t popped_ = 0;
  alignas(cache_line_bytes) std::atomic<std::uint64_t> tail_{0};
};

}  // namespace lockstep::bench
