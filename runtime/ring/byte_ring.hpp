// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Bounded, wait-free, single-producer single-consumer queue of variable-length frames, written and read in place.
/// Payloads are contiguous and 16-byte aligned. Frame layout (`bytes` is the payload size, `stride` the frame size):
///
///     +-------+--------+---------+---------+   stride = 8 + bytes, rounded up to 16
///     | bytes | stride | payload | padding |   The first header is at offset 8, which aligns the payloads.
///     +-------+--------+---------+---------+
///     0                8         8+bytes
///
/// A frame that would cross the end of the buffer is placed at the start, and a padding frame fills the remainder. A
/// frame occupies at most half the capacity, so it always fits in an empty ring.
///
/// The constructor can allow larger payloads. They are stored outside the ring, in two buffers allocated on first use.
/// Each such payload also takes a frame of half the ring's capacity, which holds its address. At most two can therefore
/// be queued at once.
///
/// The producer calls claim() for each frame, then publish(). The consumer calls peek() and release() for each frame,
/// then flush(). The ring does not wake threads or validate headers.

#include <algorithm>
#include <atomic>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <memory>
#include <new>
#include <span>

#include "base/cpu.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::ring_detail {

// Write (tail) and read (head) positions of a single-producer single-consumer ring buffer, on four cache lines:
//
//     line 0  producer state   next, limit (cached head + capacity)
//     line 1  tail             stored by the producer, loaded by the consumer
//     line 2  consumer state   next, limit (cached tail)
//     line 3  head             stored by the consumer, loaded by the producer
//
// Each side loads the other's position only when it reaches its cached limit. Private state is on a separate line, so
// unpublished updates cause no coherence misses.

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

namespace lockstep {

class ByteRing {
 public:
  static constexpr std::size_t frame_alignment = 16;
  static constexpr std::size_t min_capacity_bytes = 32;
  static constexpr std::size_t max_capacity_bytes = std::size_t{1} << 31;

  /// Rounds `capacity_bytes` up to a power of two, then allocates and prefaults the buffer. A frame is normally limited
  /// to about half the capacity. To allow larger frames, pass their maximum size as `frame_bytes`.
  explicit ByteRing(std::size_t capacity_bytes, std::size_t frame_bytes = 0)
      : storage_(allocate(std::bit_ceil(std::max(capacity_bytes, min_capacity_bytes)))), large_bytes_(frame_bytes) {
    LOCKSTEP_ASSERT(capacity_bytes <= max_capacity_bytes, "byte ring capacity must not exceed 2 GiB");
    producer_.buffer = consumer_.buffer = storage_.get() + sizeof(Header);
    producer_.mask = consumer_.mask = std::bit_ceil(std::max(capacity_bytes, min_capacity_bytes)) - 1;
    producer_.limit = this->capacity_bytes();
  }
  ByteRing(const ByteRing&) = delete;
  ByteRing& operator=(const ByteRing&) = delete;

  [[nodiscard]] std::size_t capacity_bytes() const { return producer_.mask + 1; }

  /// Returns the maximum payload size.
  [[nodiscard]] std::size_t max_frame_bytes() const { return std::max(inline_bytes(), large_bytes_); }

  /// Returns true if the consumer has not yet freed every published frame. Any thread may call it. The loads are
  /// relaxed, because the caller reads no frame.
  [[nodiscard]] bool has_frames() const {
    return head_.value.load(std::memory_order_relaxed) != tail_.value.load(std::memory_order_relaxed);
  }
  /// Estimates the size of those frames, with their headers. Any thread may call it, and the loads are relaxed.
  [[nodiscard]] std::uint64_t queued_bytes() const {
    const std::uint64_t head = head_.value.load(std::memory_order_relaxed);
    return tail_.value.load(std::memory_order_relaxed) - head;
  }

  // Methods for the producer thread.

  /// Reserves an uninitialised frame of `bytes` > 0 bytes, to be filled before publish(). Returns an empty span if the
  /// ring is full or `bytes` exceeds max_frame_bytes(). Publish earlier claims before waiting for space.
  [[nodiscard]] std::span<std::byte> claim(std::size_t bytes) {
    LOCKSTEP_ASSERT(bytes != 0, "a frame must not be empty");
    if (bytes > inline_bytes()) [[unlikely]]
      return claim_large(bytes);
    const std::uint64_t stride = stride_of(bytes);
    const std::uint64_t to_end = capacity_bytes() - (producer_.next & producer_.mask);
    const std::uint64_t padding = stride <= to_end ? 0 : to_end;
    if (producer_.available() < padding + stride) {
      producer_.load(head_, capacity_bytes());
      if (producer_.available() < padding + stride) return {};
    }
    if (padding != 0) [[unlikely]]
      put_header(padding_mark, padding);
    std::byte* const payload = put_header(static_cast<std::uint32_t>(bytes), stride);
    return {payload, bytes};
  }

  /// Makes all claimed frames visible to the consumer.
  void publish() { producer_.publish_if_behind(tail_); }
  /// Makes the frames before `position` visible, which is an earlier result of claimed_position(). Pairs with load().
  void publish_before(std::uint64_t position) {
    if (position > tail_.value.load(std::memory_order_relaxed)) tail_.value.store(position, std::memory_order_release);
  }

  /// Prefetches the next frame's cache lines for writing. Call once per poll iteration, after the last claim().
  void prefetch_next() const {
    prefetch_for_write(producer_.buffer + (producer_.next & producer_.mask));
    prefetch_for_write(producer_.buffer + ((producer_.next + cache_line_bytes) & producer_.mask));
  }

  /// Returns the bytes in use, including headers and padding. May still count space that the consumer recently freed.
  [[nodiscard]] std::size_t used_bytes() const { return capacity_bytes() - producer_.available(); }

  /// Returns the position after the last claimed frame.
  [[nodiscard]] std::uint64_t claimed_position() const { return producer_.next; }
  /// Returns true once the consumer has freed all frames before `position`.
  [[nodiscard]] bool is_consumed(std::uint64_t position) {
    producer_.load(head_, capacity_bytes());
    return producer_.limit - capacity_bytes() >= position;
  }

  // Methods for the consumer thread.

  /// Returns the oldest frame without removing it. If the ring is empty, calls flush() and returns an empty span.
  [[nodiscard]] std::span<const std::byte> peek() {
    if (is_empty()) {
      flush();
      return {};
    }
    Header header = header_at(consumer_.next);
    if (header.bytes == padding_mark) [[unlikely]] {
      consumer_.next += header.stride;  // Skip the padding. A published frame always follows it.
      header = header_at(consumer_.next);
    }
    const std::byte* payload = consumer_.buffer + (consumer_.next & consumer_.mask) + sizeof(Header);
    if (header.bytes > header.stride - sizeof(Header)) [[unlikely]]
      std::memcpy(&payload, static_cast<const void*>(payload), sizeof payload);
    return {payload, header.bytes};
  }

  /// Removes the peeked frame. Its space is freed by the next flush(), or when peek() finds the ring empty.
  void release() {
    LOCKSTEP_ASSERT(consumer_.available() != 0, "release() requires a peeked frame");
    consumer_.next += header_at(consumer_.next).stride;
  }

  /// Lets the producer reuse the space of released frames.
  void flush() { consumer_.publish_if_behind(head_); }

  /// Returns true if no frame is available. To avoid a lost wakeup, a consumer about to sleep must set a flag, issue a
  /// seq_cst fence and then call this. The producer must publish, issue the same fence and then read the flag.
  [[nodiscard]] bool is_empty() {
    if (consumer_.available() != 0) return false;
    consumer_.load(tail_, 0);
    return consumer_.available() == 0;
  }

  /// Passes the frames that peek() will return to `visit`, until it returns false or they end. Releases none.
  void look_ahead(auto&& visit) {
    const std::uint64_t position = consumer_.next;
    while (consumer_.available() != 0 && visit(peek())) release();
    consumer_.next = position;
  }

 private:
  struct Header {
    std::uint32_t bytes;   ///< Payload size, or padding_mark.
    std::uint32_t stride;  ///< Distance to the next header.
  };
  static_assert(sizeof(Header) == 8);
  static constexpr std::uint32_t padding_mark = UINT32_MAX;

  static constexpr std::align_val_t buffer_alignment{cache_line_bytes};
  struct Deallocate {
    void operator()(std::byte* buffer) const { ::operator delete(buffer, buffer_alignment); }
  };

  static std::byte* allocate(std::size_t capacity) {
    const std::size_t bytes = sizeof(Header) + capacity;
    void* const buffer = ::operator new(bytes, buffer_alignment);
    return static_cast<std::byte*>(std::memset(buffer, 0, bytes));
  }

  [[nodiscard]] static std::uint64_t stride_of(std::size_t bytes) {
    return (sizeof(Header) + bytes + frame_alignment - 1) & ~std::uint64_t{frame_alignment - 1};
  }

  [[nodiscard]] std::size_t inline_bytes() const { return capacity_bytes() / 2 - sizeof(Header); }

  /// Reserves a separate buffer for a payload too large for the ring. The frame in the ring holds only its address.
  [[gnu::cold, gnu::noinline]] std::span<std::byte> claim_large(std::size_t bytes) {
    if (bytes > large_bytes_) return {};
    const std::span<std::byte> frame = claim(inline_bytes());
    if (frame.empty()) return {};
    large_[0].swap(large_[1]);
    if (large_[0] == nullptr) large_[0] = std::make_unique_for_overwrite<std::byte[]>(large_bytes_);
    std::byte* const payload = large_[0].get();
    const Header header{static_cast<std::uint32_t>(bytes), static_cast<std::uint32_t>(capacity_bytes() / 2)};
    std::memcpy(frame.data() - sizeof header, &header, sizeof header);
    std::memcpy(frame.data(), &payload, sizeof payload);
    return {payload, bytes};
  }

  std::byte* put_header(std::uint32_t bytes, std::uint64_t stride) {
    std::byte* const at = producer_.buffer + (producer_.next & producer_.mask);
    const Header header{bytes, static_cast<std::uint32_t>(stride)};
    std::memcpy(at, &header, sizeof header);
    producer_.next += stride;
    return at + sizeof header;
  }

  [[nodiscard]] Header header_at(std::uint64_t position) const {
    Header header;
    std::memcpy(&header, consumer_.buffer + (position & consumer_.mask), sizeof header);
    return header;
  }

  ring_detail::Side<std::byte> producer_;
  ring_detail::PublishedPosition tail_;
  ring_detail::Side<std::byte> consumer_;
  ring_detail::PublishedPosition head_;
  std::unique_ptr<std::byte, Deallocate> storage_;
  std::size_t large_bytes_;
  std::unique_ptr<std::byte[]> large_[2];
};

}  // namespace lockstep
