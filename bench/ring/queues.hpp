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
