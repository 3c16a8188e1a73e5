// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Adapts the compared queues to two interfaces, so that they share the measurement loops.
///
///   Single items:  bool push(const Item&), void pushed_all(), bool pop(Item&), void popped_all()
///   Batches:       push_batch(first, limit) and pop_batch(checker, limit) return the number of items moved

#include <readerwriterqueue/readerwriterqueue.h>
#include <boost/lockfree/spsc_queue.hpp>

#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <cstring>

#include "base/cpu.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep::bench {

struct Word {
  std::uint64_t number;
  static Word make(std::uint64_t number) { return {number}; }
  [[nodiscard]] std::uint64_t first() const { return number; }
  [[nodiscard]] std::uint64_t last() const { return number; }
};
static_assert(sizeof(Word) == 8);

/// An item that fills one cache line. Aligned, because items that straddle two lines make some queues 1.6 times slower.
struct alignas(cache_line_bytes) Line {
  std::uint64_t words[8];
  static Line make(std::uint64_t number) { return {{number, number, number, number, number, number, number, number}}; }
  [[nodiscard]] std::uint64_t first() const { return words[0]; }
  [[nodiscard]] std::uint64_t last() const { return words[7]; }
};
static_assert(sizeof(Line) == 64);

/// The items of the ring benchmark and their verification.
///
/// Verifies that items arrive numbered consecutively from 0.
class Checker {
 public:
  template <class Item>
  void take(const Item& item) {
    wrong_ |= (item.first() ^ taken_) | (item.last() ^ taken_);
    sum_ += item.first();
    ++taken_;
  }

  /// Exits if an item was lost, duplicated, torn or reordered.
  void expect(std::uint64_t items) const {
    if (wrong_ == 0 && taken_ == items && sum_ == items * (items - 1) / 2) return;
    std::fprintf(stderr, "bench_ring: a queue lost, duplicated or reordered items\n");
    std::exit(1);
  }

 private:
  std::uint64_t taken_ = 0;
  std::uint64_t sum_ = 0;
  std::uint64_t wrong_ = 0;
};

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

/// ByteRing's algorithm, for items of one size and with a switch for each optimization, to measure their effects
/// separately.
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

/// The baseline: a textbook single-producer, single-consumer ring. Each thread keeps its index and a cached copy of the
/// other thread's index on one cache line. Every push or pop is immediately visible to the other thread.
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

/// A ring buffer whose consumer polls a sequence number in each slot instead of a shared index. A small item needs one
/// cache line transfer instead of two, but items cannot be published in batches. Used only as a benchmark baseline.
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

inline constexpr std::size_t capacity_items = 4096;

template <class Item>
struct Textbook {
  TextbookRing<Item, capacity_items> ring;
  bool push(const Item& item) { return ring.push(item); }
  void pushed_all() {}
  bool pop(Item& item) { return ring.pop(item); }
  void popped_all() {}
};

template <class Item>
struct Flagged {
  FlagRing<Item, capacity_items> ring;
  bool push(const Item& item) { return ring.push(item); }
  void pushed_all() {}
  bool pop(Item& item) { return ring.pop(item); }
  void popped_all() {}
};

/// Sends each item as a ByteRing frame, which has an 8-byte header and is padded to 16 bytes. The other thread sees
/// progress at every `interval`th item.
template <class Item, unsigned interval = 1>
struct Lockstep {
  ByteRing ring{capacity_items * (sizeof(Item) + 8)};
  alignas(cache_line_bytes) unsigned pushed = 0;
  alignas(cache_line_bytes) unsigned popped = 0;

  bool put(const Item& item) {
    const auto frame = ring.claim(sizeof item);
    if (!frame.empty()) std::memcpy(frame.data(), &item, sizeof item);
    return !frame.empty();
  }
  bool take(Item& item) {
    const auto frame = ring.peek();
    if (frame.size() != sizeof item) return false;
    std::memcpy(&item, frame.data(), sizeof item);
    ring.release();
    return true;
  }

  bool push(const Item& item) {
    const bool fits = put(item);
    if (!fits || ++pushed % interval == 0) ring.publish();
    return fits;
  }
  void pushed_all() { ring.publish(); }
  bool pop(Item& item) {
    if (!take(item)) return false;
    if (++popped % interval == 0) ring.flush();
    return true;
  }
  void popped_all() { ring.flush(); }

  std::size_t push_batch(std::uint64_t first, std::size_t limit) {
    std::size_t count = 0;
    while (count < limit && put(Item::make(first + count))) ++count;
    ring.publish();
    return count;
  }
  std::size_t pop_batch(Checker& checker, std::size_t limit) {
    std::size_t count = 0;
    for (Item item{}; count < limit && take(item); ++count) checker.take(item);
    ring.flush();
    return count;
  }
};

template <class Item, Optimizations enabled>
struct Tunable {
  TunableRing<Item, capacity_items, enabled> ring;
  bool push(const Item& item) { return ring.push(item); }
  void pushed_all() { ring.pushed_all(); }
  bool pop(Item& item) { return ring.pop(item); }
  void popped_all() { ring.popped_all(); }
};

template <class Item>
struct BoostSingle {
  boost::lockfree::spsc_queue<Item, boost::lockfree::capacity<capacity_items>> queue;
  bool push(const Item& item) { return queue.push(item); }
  void pushed_all() {}
  bool pop(Item& item) { return queue.pop(item); }
  void popped_all() {}
};

template <class Item>
struct Moodycamel {
  moodycamel::ReaderWriterQueue<Item> queue{capacity_items};
  bool push(const Item& item) { return queue.try_enqueue(item); }
  void pushed_all() {}
  bool pop(Item& item) { return queue.try_dequeue(item); }
  void popped_all() {}
};

/// Uses Boost's array operations. The caller retries the rest of a partially pushed batch.
template <class Item>
struct BoostBatch {
  static constexpr std::size_t longest_batch = 256;
  boost::lockfree::spsc_queue<Item, boost::lockfree::capacity<capacity_items>> queue;
  std::array<Item, longest_batch> outgoing;
  std::array<Item, longest_batch> incoming;

  std::size_t push_batch(std::uint64_t first, std::size_t limit) {
    for (std::size_t i = 0; i < limit; ++i) outgoing[i] = Item::make(first + i);
    return queue.push(outgoing.data(), limit);
  }
  std::size_t pop_batch(Checker& checker, std::size_t limit) {
    const std::size_t items = queue.pop(incoming.data(), limit);
    for (std::size_t i = 0; i < items; ++i) checker.take(incoming[i]);
    return items;
  }
};

}  // namespace lockstep::bench
