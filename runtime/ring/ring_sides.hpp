// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Write (tail) and read (head) positions of a single-producer single-consumer ring buffer, on four cache lines:
///
///     line 0  producer state   next, limit (cached head + capacity)
///     line 1  tail             stored by the producer, loaded by the consumer
///     line 2  consumer state   next, limit (cached tail)
///     line 3  head             stored by the consumer, loaded by the producer
///
/// Each side loads the other's position only when it reaches its cached limit. Private state is on a separate line, so
/// unpublished updates cause no coherence misses.

#include <atomic>
#include <cstdint>

#include "base/cpu.hpp"

namespace lockstep::ring_detail {

/// The producer's write position or the consumer's read position, shared between the two threads.
struct alignas(cache_line_bytes) PublishedPosition {
  std::atomic<std::uint64_t> value{0};
};

/// Private state of the producer or the consumer.
template <class Element>
struct alignas(cache_line_bytes) Side {
  Element* buffer = nullptr;
  std::uint64_t mask = 0;   ///< Capacity - 1.
  std::uint64_t next = 0;   ///< Next position to write or read.
  std::uint64_t limit = 0;  ///< `next` may advance up to here without reloading the other side's position.

  [[nodiscard]] std::uint64_t available() const { return limit - next; }

  /// Makes `next` and all earlier buffer accesses visible to the other thread. Pairs with its acquire in load().
  void publish(PublishedPosition& own) const { own.value.store(next, std::memory_order_release); }
  void publish_if_behind(PublishedPosition& own) const {
    // Relaxed is enough because only this side stores the value. Skipping the store saves the other core a cache miss.
    if (own.value.load(std::memory_order_relaxed) != next) publish(own);
  }
  /// Recomputes how far this thread may advance: the other thread's position plus `lead`, which is the queue capacity
  /// for the producer and 0 for the consumer. Pairs with the other thread's publish().
  void load(const PublishedPosition& other, std::uint64_t lead) {
    limit = other.value.load(std::memory_order_acquire) + lead;
  }
};

}  // namespace lockstep::ring_detail
