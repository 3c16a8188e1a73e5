// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Transport and buffering of actor-to-actor messages. Messages sent in one delivery round are handled in the next.
///
/// Each executor thread has a ring buffer to every other executor. It carries actor messages, and replies or failures
/// returning to the shard that received the client's request. A PassReport in the ring ends one exchange of messages.
///
/// A Mailbox buffers the messages that an executor receives in one exchange with the others (a "pass"). It sorts them
/// by (originating journal record, sender, order of sending). Within a shard, that order is independent of the number
/// of executors. A Mailbox is single-threaded.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <list>
#include <memory>
#include <span>
#include <utility>
#include <vector>

#include "lockstep/detail/delivery.hpp"
#include "runtime/memory/tick_arena.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

/// An effect on its way to another shard, or to the next round or batch, with the cause that it inherits. The effect's
/// payload follows. The trailer comes last: the sender's string key, if it has one, and the request, if the effect is
/// the outcome of a call. Each part is padded to 16 bytes.
struct Envelope {
  std::uint64_t cause_seq = 0;
  std::int64_t cause_time_ns = 0;
  Requester requester = {};
  std::uint64_t request = 0;
  Principal principal = anonymous;
  std::uint64_t sender_key = 0;
  std::uint32_t sender_type = 0;
  std::uint32_t origin = 0;           ///< Shard that received the client's request.
  std::uint16_t shard = 0;            ///< Shard that receives this message.
  std::uint8_t sender_key_units = 0;  ///< Size of the stored StringKey, in 16-byte units.
  std::uint8_t zero = 0;
  std::uint32_t trailer_bytes = 0;
  EffectHeader effect = {};

  [[nodiscard]] Address sender() const {
    return {sender_type, 0, sender_key, StringKey::from_stored(trailer().first(sender_key_units * 16U))};
  }
  [[nodiscard]] std::size_t size() const {
    return offsetof(Envelope, effect) + effect.size() + padded_bytes(trailer_bytes);
  }
  [[nodiscard]] std::span<const std::byte> bytes() const { return {reinterpret_cast<const std::byte*>(this), size()}; }
  [[nodiscard]] std::span<const std::byte> call_request() const { return trailer().subspan(sender_key_units * 16U); }
  [[nodiscard]] std::span<const std::byte> trailer() const {
    return {reinterpret_cast<const std::byte*>(&effect) + effect.size(), trailer_bytes};
  }
  /// Returns the size of the largest Envelope.
  [[nodiscard]] static std::size_t max_bytes(std::size_t message_bytes) {
    return sizeof(Envelope) + 2 * (max_key_bytes + padded_bytes(message_bytes));
  }
};
static_assert(sizeof(Envelope) == 96 && offsetof(Envelope, sender_type) == 48 && offsetof(Envelope, effect) == 64);

/// A Delivery has the first five fields of an Envelope, in the same order. These functions copy them.
inline constexpr std::size_t cause_bytes = offsetof(Envelope, sender_key);
static_assert(offsetof(Delivery, sender) - offsetof(Delivery, cause_seq) == cause_bytes);
inline void copy_cause(Envelope& to, const Delivery& from) {
  std::memcpy(static_cast<void*>(&to), reinterpret_cast<const std::byte*>(&from) + offsetof(Delivery, cause_seq),
              cause_bytes);
}
inline void copy_cause(Delivery& to, const Envelope& from) {
  std::memcpy(reinterpret_cast<std::byte*>(&to) + offsetof(Delivery, cause_seq), &from, cause_bytes);
}

inline void copy_cause(Delivery& to, const Delivery& from) {
  std::memcpy(reinterpret_cast<std::byte*>(&to) + offsetof(Delivery, cause_seq),
              reinterpret_cast<const std::byte*>(&from) + offsetof(Delivery, cause_seq), cause_bytes);
}

/// Identifies the request or timer that caused a message, directly or through other messages.
struct CascadeId {
  std::uint64_t cause_seq = 0;
  std::uint64_t request = 0;
  friend auto operator<=>(const CascadeId&, const CascadeId&) = default;
};
[[nodiscard]] inline CascadeId cascade_of(const Envelope& message) {
  return {message.cause_seq, message.request};
}
struct CascadeSize {
  std::uint64_t bytes = 0;
  CascadeId cascade;
  friend auto operator<=>(const CascadeSize&, const CascadeSize&) = default;
};

/// Sent to every other executor thread to end a pass, which is one exchange of actor messages (see backlog.hpp).
struct PassReport {
  CascadeSize largest;  ///< The cascade that has sent the most from any one shard. See CascadeLimiter.
  /// All that the `largest` cascade of the previous pass has sent in this batch.
  std::uint64_t measured_bytes = 0;
  std::uint64_t sent_bytes = 0;  ///< Of all messages of this pass. Not 0 if `round_unfinished` is set.
  /// Some shard sent its messages in a different order than the journal records that caused them, so the receivers
  /// must not sort the messages by record. That would change the order in which one sender's messages arrive.
  bool out_of_order = false;
  bool round_unfinished = false;  ///< Backpressure delayed some work, so another pass is needed.

  [[nodiscard]] bool has_sent() const { return sent_bytes != 0; }
  void merge(const PassReport& other) {
    largest = std::max(largest, other.largest);
    measured_bytes += other.measured_bytes;
    sent_bytes += other.sent_bytes;
    out_of_order |= other.out_of_order;
    round_unfinished |= other.round_unfinished;
  }
};
static_assert(sizeof(PassReport) < sizeof(Envelope),
              "a PassReport must be smaller than any message, because the receiver tells them apart by frame size");

/// One ring per ordered pair of executors.
class MessageRings {
 public:
  MessageRings(std::uint32_t executors, std::size_t ring_bytes, std::size_t message_bytes);

  [[nodiscard]] std::uint32_t executors() const { return executors_; }
  /// Returns the ring from executor `from` to a different executor `to`.
  [[nodiscard]] ByteRing& ring(std::uint32_t from, std::uint32_t to) { return *rings_[from * executors_ + to]; }

 private:
  std::uint32_t executors_;
  std::vector<std::unique_ptr<ByteRing>> rings_;
};

class Mailbox {
 public:
  struct Entry {
    std::uint64_t cause_seq = 0;
    const Envelope* message = nullptr;
  };

  Mailbox();

  /// Returns `bytes` of space, in which the caller must build an Envelope with this `cause_seq`.
  [[nodiscard]] std::byte* add(std::uint64_t cause_seq, std::size_t bytes) {
    if (bytes % 16 != 0 || bytes > UINT32_MAX) std::unreachable();
    std::byte* space = newest_->allocate_bytes(static_cast<std::uint32_t>(bytes));
    if (space == nullptr) [[unlikely]]
      space = add_chunk(bytes);
    if (space == nullptr) std::unreachable();
    may_be_unsorted_ |= cause_seq < std::exchange(next_seq_, cause_seq + 1);
    if (entries_.size() == entries_.capacity()) [[unlikely]]
      grow();
    if (entries_.size() == entries_.capacity()) std::unreachable();
    entries_.push_back({cause_seq, reinterpret_cast<const Envelope*>(space)});
    return space;
  }
  /// Sorts the entries into delivery order. Pass true if any shard sent its messages in a different order than the
  /// journal records that caused them (PassReport::out_of_order).
  void sort(bool out_of_order);
  [[nodiscard]] std::span<const Entry> entries() const { return entries_; }
  /// Removes all messages and frees all chunks but the first.
  void clear();

 private:
  struct Chunk {
    explicit Chunk(std::size_t bytes) : memory(new std::byte[bytes]), frames({memory.get(), bytes}) {}
    std::unique_ptr<std::byte[]> memory;
    TickArena frames;
  };

  [[nodiscard]] std::byte* add_chunk(std::size_t bytes);
  void grow();

  std::list<Chunk> chunks_;
  TickArena* newest_;
  std::vector<Entry> entries_;
  std::vector<Entry> merged_;  // This and the next member are scratch space for sort().
  std::vector<Entry*> run_ends_;
  std::uint64_t next_seq_ = 0;  // A message with a lower cause_seq may belong before the last one.
  bool may_be_unsorted_ = false;
};

}  // namespace lockstep
