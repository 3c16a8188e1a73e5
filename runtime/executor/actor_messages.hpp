// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Transport and buffering of actor-to-actor messages. Messages sent in one delivery round are handled in the next.
///
/// Each executor thread has a ring buffer to every other executor. It carries actor messages, and replies or failures
/// returning to the shard that received the client's request. A PassReport in the ring ends one exchange of messages.
///
/// A Mailbox buffers the messages that an executor receives in one exchange with the others (a "pass"). It sorts them
/// by (shard, originating journal record, sender, order of sending). That order is independent of the number of
/// executors. A Mailbox is single-threaded.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <list>
#include <memory>
#include <span>
#include <vector>

#include "lockstep/detail/effects.hpp"
#include "runtime/core/placement.hpp"
#include "runtime/memory/tick_arena.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

/// Identifies the request or timer that caused a message, directly or through other messages.
struct CascadeId {
  std::uint64_t cause_seq = 0;
  std::uint64_t request = 0;
  friend auto operator<=>(const CascadeId&, const CascadeId&) = default;
};
[[nodiscard]] inline CascadeId cascade_of(const EffectHeader& effect) {
  return {effect.cause_seq, effect.request};
}
struct CascadeSize {
  std::uint64_t bytes = 0;
  CascadeId cascade;
  friend auto operator<=>(const CascadeSize&, const CascadeSize&) = default;
};

/// Sent to every other executor thread to end a pass, which is one exchange of actor messages (see backlog.hpp).
struct PassReport {
  /// The request or timer whose resulting messages have the most queued bytes in any one shard.
  CascadeSize largest;
  /// Total queued bytes of the messages caused by the request or timer that was `largest` in the previous pass. merge()
  /// adds up the bytes of all executors. The sum reveals a request or timer whose messages multiply without end.
  std::uint64_t measured_bytes = 0;
  bool sent = false;  ///< Some shard sent a message. Also true whenever `round_unfinished` is.
  /// Some shard sent its messages in a different order than the journal records that caused them, so the receivers
  /// must not sort the messages by record. That would change the order in which one sender's messages arrive.
  bool out_of_order = false;
  bool round_unfinished = false;  ///< Backpressure delayed some work, so another pass is needed.

  void merge(const PassReport& other) {
    largest = std::max(largest, other.largest);
    measured_bytes += other.measured_bytes;
    sent |= other.sent;
    out_of_order |= other.out_of_order;
    round_unfinished |= other.round_unfinished;
  }
};
static_assert(sizeof(PassReport) < sizeof(EffectHeader),
              "a PassReport must be smaller than any effect, because the receiver tells them apart by frame size");

/// Returns the destination shard of an effect.
[[nodiscard]] inline std::uint32_t receiving_shard(const EffectHeader& effect, std::uint32_t shards) {
  return effect.kind == EffectKind::send ? home_of(effect.target(), shards).shard : effect.origin;
}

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
    std::uint32_t shard = 0;
    std::uint64_t cause_seq = 0;
    Address sender;
    std::size_t arrival_index = 0;         ///< Insertion order. One sender's messages arrive in the order sent.
    const EffectHeader* effect = nullptr;  ///< Message header, followed in memory by the 16-byte aligned payload.

    [[nodiscard]] std::span<const std::byte> frame() const {
      return {reinterpret_cast<const std::byte*>(effect), effect_bytes(effect->length)};
    }
  };

  explicit Mailbox(std::uint32_t shards);

  /// Copies the effect in `frame` into the mailbox.
  void add(std::uint32_t shard, std::span<const std::byte> frame);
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

  void group_by_shard();

  std::list<Chunk> chunks_;
  std::vector<Entry> entries_;
  std::vector<Entry> grouped_;           // Scratch space for group_by_shard().
  std::vector<std::size_t> shard_ends_;  // After group_by_shard(), the end of each shard's entries.
};

/// Returns the payload that follows `effect` in memory.
[[nodiscard]] inline std::span<const std::byte> effect_payload(const EffectHeader& effect) {
  return {reinterpret_cast<const std::byte*>(&effect + 1), effect.length};
}

}  // namespace lockstep
