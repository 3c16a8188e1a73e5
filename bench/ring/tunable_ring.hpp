// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ByteRing's algorithm, for items of one size and with a switch for each optimization, to measure their effects
/// separately.

#include <atomic>
#include <cstddef>
#include <cstdint>

#include "base/cpu.hpp"

namespace lockstep::bench {

struct Optimizations {
  /// Producer and consumer cache each other's position, and reload it only when the ring appears full or empty.
  bool cache_positions = true;
  /// Keeps each thread's private fields on a different cache line from the position that the other thread reads.
  bool pad_private = true;
  /// The producer and the consumer use separate cache lines.
  bool pad_sides = true;
  /// Uses acquire/release ordering, which is free on x86, instead of seq_cst, which makes each store a full fence.
  bool acquire_release = true;
  /// Each thread publishes its position only every 64 items or when idle, instead of after every item.
  bool lazy = true;
};

template <class Item, std::size_t Capacity, Optimizations enabled>
class TunableRing {
  static_assert((Capacity & (Capacity - 1)) == 0);

 public:
  bool push(const Item& item) {
    if (is_full()) {
      pushed_all();
      return false;
    }
    slots_[producer_.next++ & (Capacity - 1)] = item;
    if (!enabled.lazy || producer_.next % lazy_items == 0) publish(tail_, producer_);
    return true;
  }
  void pushed_all() {
    if (tail_.load(std::memory_order_relaxed) != producer_.next) publish(tail_, producer_);
  }

  bool pop(Item& item) {
    if (is_empty()) {
      popped_all();
      return false;
    }
    item = slots_[consumer_.next++ & (Capacity - 1)];
    if (!enabled.lazy || consumer_.next % lazy_items == 0) publish(head_, consumer_);
    return true;
  }
  void popped_all() {
    if (head_.load(std::memory_order_relaxed) != consumer_.next) publish(head_, consumer_);
  }

 private:
  static constexpr std::size_t lazy_items = 64;
  static constexpr std::size_t published_alignment = enabled.pad_sides ? cache_line_bytes : alignof(std::uint64_t);
  static constexpr std::size_t own_alignment =
      enabled.pad_sides && enabled.pad_private ? cache_line_bytes : alignof(std::uint64_t);
  static constexpr std::memory_order store_order =
      enabled.acquire_release ? std::memory_order_release : std::memory_order_seq_cst;
  static constexpr std::memory_order load_order =
      enabled.acquire_release ? std::memory_order_acquire : std::memory_order_seq_cst;

  /// State private to the producer or the consumer.
  struct Side {
    std::uint64_t next = 0;
    std::uint64_t seen = 0;  ///< Cached copy of the other thread's position.
  };

  /// Makes this thread's position visible to the other thread. Pairs with the load in refresh().
  static void publish(std::atomic<std::uint64_t>& position, const Side& side) {
    position.store(side.next, store_order);
  }
  /// Reloads the cached copy of the other thread's position. Pairs with the store in publish().
  static void refresh(const std::atomic<std::uint64_t>& other, Side& side) { side.seen = other.load(load_order); }

  bool is_full() {
    if (enabled.cache_positions && producer_.next - producer_.seen != Capacity) return false;
    refresh(head_, producer_);
    return producer_.next - producer_.seen == Capacity;
  }
  bool is_empty() {
    if (enabled.cache_positions && consumer_.next != consumer_.seen) return false;
    refresh(tail_, consumer_);
    return consumer_.next == consumer_.seen;
  }

  alignas(published_alignment) std::atomic<std::uint64_t> tail_{0};
  alignas(own_alignment) Side producer_;
  alignas(published_alignment) std::atomic<std::uint64_t> head_{0};
  alignas(own_alignment) Side consumer_;
  alignas(cache_line_bytes) Item slots_[Capacity] = {};
};

}  // namespace lockstep::bench
