// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The storage of a stream: one arena block that holds a circular buffer of events, followed by a sparse index. An
/// event is a StoredEvent and a message, zero-padded to 16 bytes. A single event never wraps around the end of the
/// buffer.
///
///     wrap == 0:  |        head ... events ... tail              | index |
///     wrap != 0:  | events ... tail     head ... events ... wrap | index |
///
/// The index holds the offset of every 32nd event. The block grows by a factor of four up to the stream's capacity.
/// Dropped events are not zeroed.

#include <cstdint>
#include <span>

#include "lockstep/detail/elements.hpp"
#include "lockstep/stream_position.hpp"

namespace lockstep::detail {

struct StoredEvent {
  std::uint32_t length = 0;  ///< Size of the message that follows.
  std::uint32_t message_type = 0;
  std::int64_t time_ns = 0;

  /// Returns the buffer space that an event needs.
  [[nodiscard]] static constexpr std::uint64_t bytes_for(std::uint64_t message_bytes) {
    return sizeof(StoredEvent) + ((message_bytes + 15) & ~std::uint64_t{15});
  }
  [[nodiscard]] std::span<const std::byte> message() const {
    return {reinterpret_cast<const std::byte*>(this + 1), length};
  }
};
static_assert(sizeof(StoredEvent) == 16 && offsetof(StoredEvent, length) == 0 && offsetof(StoredEvent, time_ns) == 8);

/// The part of a stream that is stored in the actor struct. The stream holds the events from `dropped + 1` to `last`.
struct StoredStream {
  static constexpr std::uint32_t index_interval = 32;

  BlockRef data = {};
  std::uint32_t block_bytes = 0;
  std::uint32_t buffer_bytes = 0;  ///< Size of the circular buffer. The index of event offsets follows the buffer.
  std::uint32_t head = 0;
  std::uint32_t tail = 0;
  std::uint32_t wrap = 0;
  std::uint64_t dropped = 0;
  std::uint64_t last = 0;
  std::int64_t dropped_time_ns = 0;  ///< Timestamp of the newest event that was dropped.

  [[nodiscard]] bool holds(std::uint64_t number) const { return dropped < number && number <= last; }
  /// Returns the offset of the index entry from which to search for event `number`. The index is stored after the
  /// event buffer, and holds the location of one event in every `index_interval`.
  [[nodiscard]] std::uint64_t index_offset(std::uint64_t number) const {
    return buffer_bytes + number / index_interval * sizeof(std::uint32_t) % (block_bytes - buffer_bytes);
  }
  /// Returns the offset that follows the event at `offset`, whose message has `length` bytes.
  [[nodiscard]] std::uint32_t offset_after(std::uint32_t offset, std::uint32_t length) const {
    offset += static_cast<std::uint32_t>(StoredEvent::bytes_for(length));
    return offset == wrap ? 0 : offset;
  }
  /// Returns the offset of event `number`, which the stream must still hold. `load(offset)` must return the 32-bit word
  /// at that offset in the stream's storage.
  template <class Load>
  [[nodiscard]] std::uint32_t offset_of(std::uint64_t number, Load&& load) const {
    std::uint64_t at = std::max(number - number % index_interval, dropped + 1);
    std::uint32_t offset = at == dropped + 1 ? head : load(index_offset(at));
    for (; at != number; ++at) offset = offset_after(offset, load(offset));
    return offset;
  }
};
static_assert(sizeof(StoredStream) == 48 && offsetof(StoredStream, head) == 12 && offsetof(StoredStream, last) == 32);

struct StreamRetention {
  std::uint32_t capacity_bytes = 0;
  bool is_held = false;  ///< If true, publishing to a full stream traps instead of dropping old events.
};

/// Stores the events that an actor has published to one stream. They live in the actor's arena, which must be this
/// thread's current arena.
class EventLog {
 public:
  /// Releasing the events in a block of up to this size causes no compaction, because ordinary bursts fill it again.
  static constexpr std::uint32_t max_kept_block_bytes = 64U << 10U;

  EventLog() = default;
  /// Creates an empty log that continues after event `number`.
  EventLog(std::uint64_t number, std::int64_t time_ns)
      : stored_{.dropped = number, .last = number, .dropped_time_ns = time_ns} {}

  [[nodiscard]] const StoredStream& stored() const { return stored_; }
  [[nodiscard]] std::uint64_t size() const { return stored_.last - stored_.dropped; }
  [[nodiscard]] std::uint32_t used_bytes() const { return stored_.wrap + stored_.tail - stored_.head; }
  /// Returns the event with this number, which must still be in the log.
  [[nodiscard]] const StoredEvent& at(std::uint64_t number) const { return event_at(offset_of(number)); }
  /// Returns the position after event `number`. That event must be in the log, or be the last one that was dropped.
  [[nodiscard]] StreamPosition position(std::uint64_t number) const;
  /// Calls visit(number, event) for the events after event `after`, until it returns false.
  template <class Visit>
  void for_each(std::uint64_t after, Visit&& visit) const {
    std::uint64_t number = std::max(after, stored_.dropped) + 1;
    if (number > stored_.last) return;
    for (std::uint32_t offset = offset_of(number); number <= stored_.last && visit(number, event_at(offset)); ++number)
      offset = stored_.offset_after(offset, event_at(offset).length);
  }

  /// Returns true if append() can store a message of this size without dropping an event.
  [[nodiscard]] bool has_room(std::uint64_t message_bytes, std::uint32_t capacity_bytes) const;
  /// Adds an event, and returns the space for its message. The caller must write the message, which must not be empty,
  /// and pad it with zeros to a multiple of 16 bytes.
  [[nodiscard, gnu::always_inline]] std::byte* append(const StoredEvent& event, StreamRetention retention) {
    const std::uint64_t bytes = StoredEvent::bytes_for(event.length);
    // A stream that has reached its capacity usually drops one event for each new one.
    if (!retention.is_held && stored_.block_bytes == retention.capacity_bytes && stored_.wrap != 0 &&
        !fits_at_tail(bytes))
      drop_oldest();
    if (!fits_at_tail(bytes)) [[unlikely]]
      make_room(bytes, retention);
    std::byte* const slot = block() + stored_.tail;
    Arena::current_unchecked().before_aligned_write(slot, bytes);
    return push(event, slot);
  }
  [[gnu::always_inline]] void drop_oldest() {
    const StoredEvent& oldest = event_at(stored_.head);
    stored_.dropped_time_ns = oldest.time_ns;
    stored_.head = stored_.offset_after(stored_.head, oldest.length);
    if (stored_.head == 0) stored_.wrap = 0;
    if (++stored_.dropped == stored_.last) stored_.head = stored_.tail = 0;
  }

  /// Reports that the pointers to events are invalid. The log must have a block.
  [[gnu::always_inline]] void invalidate_events() const {
    if constexpr (is_test_build) invalidate(block(), stored_.block_bytes);
  }

  /// Returns the size of a stream's block after a compaction. It is smaller if the events fill at most a sixteenth.
  [[nodiscard]] static std::uint32_t compacted_block_bytes(const StoredStream& log);
  /// Tells the arena how much a compaction would save, if anything.
  void note_spare_capacity() const;
  /// Gives a log that has no block one of `block_bytes`.
  void allocate(std::uint32_t block_bytes);

 private:
  [[nodiscard, gnu::always_inline]] std::byte* block() const { return block_at<std::byte>(stored_.data); }
  [[nodiscard]] const StoredEvent& event_at(std::uint32_t offset) const {
    return *reinterpret_cast<const StoredEvent*>(block() + offset);
  }
  [[nodiscard]] bool fits_at_tail(std::uint64_t bytes) const {
    return stored_.tail + bytes <= (stored_.wrap != 0 ? stored_.head : stored_.buffer_bytes);
  }
  [[nodiscard]] bool fits(std::uint64_t bytes) const {
    return fits_at_tail(bytes) || (stored_.wrap == 0 && bytes <= stored_.head);
  }
  [[nodiscard]] std::uint32_t offset_of(std::uint64_t number) const;

  /// Writes an event's header to `slot`, which is at the tail, and returns the space for its message.
  std::byte* push(const StoredEvent& event, std::byte* slot) {
    const auto bytes = static_cast<std::uint32_t>(StoredEvent::bytes_for(event.length));
    ::new (static_cast<void*>(slot)) StoredEvent{event.length, event.message_type, event.time_ns};
    if (++stored_.last % StoredStream::index_interval == 0) index_tail();
    stored_.tail += bytes;
    return slot + sizeof event;
  }
  void index_tail();
  void make_room(std::uint64_t bytes, StreamRetention retention);
  void grow(std::uint64_t bytes, StreamRetention retention);

  StoredStream stored_;
};

}  // namespace lockstep::detail
