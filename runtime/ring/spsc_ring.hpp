// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Bounded, wait-free, single-producer single-consumer queue of trivially copyable items. Only tests and benchmarks use
/// this class. The runtime uses ByteRing.
///
/// Only the constructor allocates, and the ring never wakes a thread. Moving the producer or the consumer to another
/// thread requires external synchronization.
///
/// Publishing moves a cache line between cores, so batching is faster. From slowest to fastest:
///
///     push, pop                      publish every item
///     push_lazy, pop_lazy            publish every lazy_items items; call publish() or flush() for the rest
///     claim/commit, peek/release     access a range of slots in place and publish once

#include <algorithm>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <new>
#include <span>
#include <type_traits>

#include "lockstep/detail/assert.hpp"
#include "runtime/ring/ring_sides.hpp"

namespace lockstep {

template <class T>
  requires std::is_trivially_copyable_v<T> && std::is_default_constructible_v<T>
class SpscRing {
 public:
  /// push_lazy() and pop_lazy() make their progress visible to the other thread once per this many items.
  static constexpr std::size_t lazy_items = 64;

  /// Rounds `capacity_items` up to a power of two, then allocates and prefaults the buffer.
  explicit SpscRing(std::size_t capacity_items) : storage_(allocate(std::bit_ceil(capacity_items))) {
    LOCKSTEP_ASSERT(capacity_items >= 1, "a ring needs at least one slot");
    producer_.buffer = consumer_.buffer = storage_.get();
    producer_.mask = consumer_.mask = std::bit_ceil(capacity_items) - 1;
    producer_.limit = capacity();
  }
  SpscRing(const SpscRing&) = delete;
  SpscRing& operator=(const SpscRing&) = delete;

  [[nodiscard]] std::size_t capacity() const { return producer_.mask + 1; }

  // Methods for the producer thread.

  /// Pushes an item and makes it and all earlier items visible to the consumer. Returns false if the ring is full.
  [[nodiscard]] bool push(const T& item) {
    if (is_full()) return false;
    producer_.buffer[producer_.next++ & producer_.mask] = item;
    producer_.publish(tail_);
    return true;
  }

  /// Pushes an item that the consumer may not see until publish(). If the ring is full, publishes and returns false.
  [[nodiscard]] bool push_lazy(const T& item) {
    if (is_full()) {
      publish();
      return false;
    }
    producer_.buffer[producer_.next++ & producer_.mask] = item;
    if (producer_.next % lazy_items == 0) producer_.publish(tail_);
    return true;
  }

  /// Makes lazily pushed items visible to the consumer.
  void publish() { producer_.publish_if_behind(tail_); }

  /// Returns up to `items` contiguous free slots for the caller to fill. They are not cleared. Repeated calls return
  /// the same slots until commit().
  [[nodiscard]] std::span<T> claim(std::size_t items) {
    if (producer_.available() < items) producer_.load(head_, capacity());
    return run(producer_, std::min<std::uint64_t>(items, producer_.available()));
  }

  /// Publishes the first `items` slots of the last claim, which the caller has written.
  void commit(std::size_t items) {
    LOCKSTEP_ASSERT(items <= producer_.available(), "commit() must not exceed the claimed slots");
    producer_.next += items;
    producer_.publish(tail_);
  }

  // Methods for the consumer thread.

  /// Pops an item and lets the producer reuse every slot read so far. Returns false if the ring is empty.
  [[nodiscard]] bool pop(T& item) {
    if (is_empty()) return false;
    item = consumer_.buffer[consumer_.next++ & consumer_.mask];
    consumer_.publish(head_);
    return true;
  }

  /// Like pop(), but returns slots to the producer only once every `lazy_items` items. If the ring is empty, calls
  /// flush() and returns false.
  [[nodiscard]] bool pop_lazy(T& item) {
    if (is_empty()) {
      flush();
      return false;
    }
    item = consumer_.buffer[consumer_.next++ & consumer_.mask];
    if (consumer_.next % lazy_items == 0) consumer_.publish(head_);
    return true;
  }

  /// Lets the producer reuse the slots consumed by pop_lazy().
  void flush() { consumer_.publish_if_behind(head_); }

  /// Returns up to `items` contiguous items, oldest first.
  [[nodiscard]] std::span<const T> peek(std::size_t items) {
    if (consumer_.available() < items) consumer_.load(tail_, 0);
    return run(consumer_, std::min<std::uint64_t>(items, consumer_.available()));
  }

  /// Consumes the first `items` items that peek() returned, so that the producer can reuse their slots.
  void release(std::size_t items) {
    LOCKSTEP_ASSERT(items <= consumer_.available(), "release() must not exceed the peeked items");
    consumer_.next += items;
    consumer_.publish(head_);
  }

  /// Returns true if no item is available. To avoid a lost wakeup, a consumer about to sleep must set a flag, issue a
  /// seq_cst fence and then call this. The producer must publish, issue the same fence and then read the flag.
  [[nodiscard]] bool is_empty() {
    if (consumer_.available() != 0) return false;
    consumer_.load(tail_, 0);
    return consumer_.available() == 0;
  }

 private:
  using Side = ring_detail::Side<T>;

  struct Deallocate {
    void operator()(T* slots) const { ::operator delete(slots, slot_alignment); }
  };
  static constexpr std::align_val_t slot_alignment{std::max(alignof(T), cache_line_bytes)};

  static T* allocate(std::size_t capacity) {
    T* slots = static_cast<T*>(::operator new(capacity * sizeof(T), slot_alignment));
    std::uninitialized_value_construct_n(slots, capacity);
    return slots;
  }

  [[nodiscard]] bool is_full() {
    if (producer_.available() != 0) return false;
    producer_.load(head_, capacity());
    return producer_.available() == 0;
  }

  /// Returns up to `items` slots from `next`, stopping at the end of the array.
  [[nodiscard]] static std::span<T> run(const Side& side, std::uint64_t items) {
    const std::uint64_t start = side.next & side.mask;
    return {side.buffer + start, std::min(items, side.mask + 1 - start)};
  }

  Side producer_;
  ring_detail::PublishedPosition tail_;
  Side consumer_;
  ring_detail::PublishedPosition head_;
  std::unique_ptr<T, Deallocate> storage_;
};

}  // namespace lockstep
