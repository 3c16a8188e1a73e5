// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/event_log.hpp"

#include "lockstep/detail/actor_header.hpp"

namespace lockstep::detail {
namespace {

constexpr std::uint32_t min_event_block_bytes = 256;

/// Returns how many bytes of a stream's block are available for events. The end of the block is reserved for an index,
/// which has a 4-byte entry for every 32nd event. An event takes at least 32 bytes, so 16 bytes of index are enough for
/// 4 KiB of events.
constexpr std::uint32_t event_buffer_bytes(std::uint32_t block_bytes) {
  return (block_bytes / 16 - block_bytes / 4096 - 1) * 16;
}

}  // namespace

StreamPosition EventLog::position(std::uint64_t number) const {
  const std::uint64_t born = reinterpret_cast<const ActorHeader*>(Arena::current().first_block_data())->born;
  if (number == 0) return {born, 0, 1};
  return {born, number, number == stored_.dropped ? stored_.dropped_time_ns : at(number).time_ns};
}

std::uint32_t EventLog::offset_of(std::uint64_t number) const {
  return stored_.offset_of(
      number, [this](std::uint64_t offset) { return *reinterpret_cast<const std::uint32_t*>(block() + offset); });
}

bool EventLog::has_room(std::uint64_t message_bytes, std::uint32_t capacity_bytes) const {
  const std::uint64_t bytes = StoredEvent::bytes_for(std::min<std::uint64_t>(message_bytes, UINT32_MAX));
  return fits(bytes) ||
         (stored_.block_bytes < capacity_bytes && used_bytes() + bytes <= event_buffer_bytes(capacity_bytes));
}

std::uint32_t EventLog::compacted_block_bytes(const StoredStream& log) {
  if (log.dropped == log.last) return 0;
  const std::uint32_t event_bytes = log.wrap + log.tail - log.head;
  std::uint32_t bytes = log.block_bytes;
  while (bytes / 4 >= min_event_block_bytes && event_bytes <= bytes / 16) bytes = bytes / 64 * 16;
  return bytes;
}

void EventLog::note_spare_capacity() const {
  const std::uint32_t kept = compacted_block_bytes(stored_);
  if (kept == stored_.block_bytes) return;
  Arena::current().note_spare_capacity(this,
                                       block_bytes_for(stored_.block_bytes) - block_bytes_for(std::max(kept, 1U)));
}

void EventLog::allocate(std::uint32_t block_bytes) {
  stored_.data = allocate_block(block_bytes);
  stored_.block_bytes = block_bytes;
  stored_.buffer_bytes = event_buffer_bytes(block_bytes);
}

void EventLog::index_tail() {
  writable(*reinterpret_cast<const std::uint32_t*>(block() + stored_.index_offset(stored_.last))) = stored_.tail;
}

void EventLog::make_room(std::uint64_t bytes, StreamRetention retention) {
  if (bytes > event_buffer_bytes(retention.capacity_bytes))
    trap(TrapKind::stream_full, "one event is larger than the stream's capacity", retention.capacity_bytes);
  if (!fits(bytes) && stored_.block_bytes < retention.capacity_bytes) grow(bytes, retention);
  if (!fits(bytes) && retention.is_held)
    trap(TrapKind::stream_full, "capacity of a HeldStream", retention.capacity_bytes);
  while (!fits(bytes)) drop_oldest();
  if (!fits_at_tail(bytes)) stored_.wrap = std::exchange(stored_.tail, 0U);
}

/// Moves the events to a larger block. If the arena has no space for that block and the stream may drop old events, the
/// stream keeps its current block instead.
void EventLog::grow(std::uint64_t bytes, StreamRetention retention) {
  std::uint32_t larger = retention.capacity_bytes;
  for (std::uint32_t smaller = larger / 64 * 16; smaller >= min_event_block_bytes && smaller > stored_.block_bytes &&
                                                 event_buffer_bytes(smaller) >= used_bytes() + bytes;
       smaller = smaller / 64 * 16)
    larger = smaller;
  const bool is_arena_full = class_bytes(size_class(larger)) > Arena::current().unused_bytes();
  if (is_arena_full && !retention.is_held && bytes <= stored_.buffer_bytes) return;

  EventLog grown(stored_.dropped, stored_.dropped_time_ns);
  grown.allocate(larger);
  if (size() != 0) record_write(grown.block(), used_bytes());
  for_each(0, [&](std::uint64_t, const StoredEvent& event) {
    std::ranges::copy(event.message(), grown.push(event, grown.block() + grown.stored_.tail));
    return true;
  });
  free_block(stored_.data, stored_.block_bytes);
  *this = grown;
}

}  // namespace lockstep::detail
