// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Adapts the compared queues to two interfaces, so that they share the measurement loops.
///
///   Single items:  bool push(const Item&), void pushed_all(), bool pop(Item&), void popped_all()
///   Batches:       push_batch(first, limit) and pop_batch(checker, limit) return the number of items moved

#include <readerwriterqueue/readerwriterqueue.h>

#include <algorithm>
#include <array>
#include <boost/lockfree/spsc_queue.hpp>
#include <cstddef>
#include <cstdint>
#include <cstring>

#include "bench/ring/flag_ring.hpp"
#include "bench/ring/items.hpp"
#include "bench/ring/textbook_ring.hpp"
#include "bench/ring/tunable_ring.hpp"
#include "runtime/ring/byte_ring.hpp"
#include "runtime/ring/spsc_ring.hpp"

namespace lockstep::bench {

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

template <class Item>
struct LockstepSingle {
  SpscRing<Item> ring{capacity_items};
  bool push(const Item& item) { return ring.push(item); }
  void pushed_all() {}
  bool pop(Item& item) { return ring.pop(item); }
  void popped_all() {}
};

template <class Item>
struct LockstepLazy {
  SpscRing<Item> ring{capacity_items};
  bool push(const Item& item) { return ring.push_lazy(item); }
  void pushed_all() { ring.publish(); }
  bool pop(Item& item) { return ring.pop_lazy(item); }
  void popped_all() { ring.flush(); }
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

template <class Item>
struct LockstepBatch {
  SpscRing<Item> ring{capacity_items};

  std::size_t push_batch(std::uint64_t first, std::size_t limit) {
    const auto slots = ring.claim(limit);
    for (auto& slot : slots) slot = Item::make(first++);
    if (!slots.empty()) ring.commit(slots.size());
    return slots.size();
  }
  std::size_t pop_batch(Checker& checker, std::size_t limit) {
    const auto items = ring.peek(limit);
    for (const auto& item : items) checker.take(item);
    if (!items.empty()) ring.release(items.size());
    return items.size();
  }
};

/// Sends each item as a ByteRing frame, with 16 bytes of overhead. The consumer sees the items a batch at a time.
struct LockstepFrames {
  ByteRing ring{capacity_items * (sizeof(Line) + ByteRing::frame_alignment)};

  std::size_t push_batch(std::uint64_t first, std::size_t limit) {
    std::size_t pushed = 0;
    for (; pushed < limit; ++pushed) {
      const auto frame = ring.claim(sizeof(Line));
      if (frame.empty()) break;
      const Line item = Line::make(first + pushed);
      std::memcpy(frame.data(), &item, sizeof item);
    }
    ring.publish();
    return pushed;
  }
  std::size_t pop_batch(Checker& checker, std::size_t limit) {
    std::size_t popped = 0;
    for (; popped < limit; ++popped) {
      const auto frame = ring.peek();
      if (frame.size() != sizeof(Line)) break;
      Line item;
      std::memcpy(&item, frame.data(), sizeof item);
      checker.take(item);
      ring.release();
    }
    ring.flush();
    return popped;
  }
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
