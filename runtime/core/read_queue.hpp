// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Carries ordered reads from the sequencer to the executors. An ordered read is a query that is ordered between two
/// journal records, but is not journaled itself. runtime/executor/read_server.hpp explains when such a read runs.
///
/// Each executor has two rings. One holds the reads that must wait for an earlier write of their connection, so that
/// they do not delay the reads in the other ring. Between calls of cancel_all(), the reads in each ring are in
/// nondecreasing order of batch index, sequence number, arrival time and Raft ReadIndex round.

#include <algorithm>
#include <array>
#include <atomic>
#include <cstdint>
#include <cstring>
#include <deque>
#include <span>

#include "runtime/core/frames.hpp"
#include "runtime/core/leadership.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

/// The header of an ordered read: a query that runs at a defined position in the log, but is not written to the log.
/// `query.length` message bytes follow the header.
struct alignas(16) ReadFrame {
  QueryFrame query = {};
  /// The read must wait until this batch has run: the last committed batch at arrival, or the newest batch if
  /// `follows_write` is set. Set by the sequencer.
  std::uint64_t batch = 0;
  /// The newest record at arrival. The read must run before any later record. Set by the sequencer.
  std::uint64_t seq = 0;
  std::int64_t time_ns = 0;  ///< Arrival time.
  std::uint32_t generation = 0;
  std::uint16_t executor = 0;
  bool follows_write = false;  ///< An earlier write of the same connection may be uncommitted.
};

class ReadQueue {
 public:
  static constexpr std::size_t ring_bytes = 256U << 10U;

  ReadQueue(std::uint32_t executors, std::size_t max_message_bytes) {
    for (std::uint32_t i = 0; i < 2 * executors; ++i)
      rings_.emplace_back(ring_bytes, sizeof(ReadFrame) + max_message_bytes);
  }
  /// Makes reads linearizable in a cluster: a read then waits until Raft's ReadIndex check has confirmed that this node
  /// is still the leader. Call before the threads start.
  void confirm_with(ReadRounds& rounds) { rounds_ = &rounds; }

  /// Returns false if the ring is full. Sequencer thread only.
  [[nodiscard]] bool push(const ReadFrame& read, std::span<const std::byte> message) {
    ByteRing& to = ring(read.executor, read.follows_write);
    const std::span<std::byte> frame = to.claim(sizeof read + message.size());
    if (frame.empty()) return false;
    auto* const header = ::new (static_cast<void*>(frame.data())) ReadFrame(read);
    header->generation = generation_.load(std::memory_order_relaxed);
    if (rounds_ != nullptr) header->query.round = rounds_->join();
    std::ranges::copy(message, frame.data() + sizeof read);
    to.publish();
    return true;
  }
  /// Cancels all queued reads. Sequencer thread only.
  void cancel_all() { generation_.fetch_add(1, std::memory_order_relaxed); }
  /// Lets the executors skip the reads of a closed connection. Some of those reads may still run. Thread-safe.
  void cancel(std::uint64_t route) { closed_[slot_of(route)].store(route, std::memory_order_relaxed); }

  [[nodiscard]] ByteRing& ring(std::uint32_t executor, bool follows_write) {
    return rings_[2 * executor + (follows_write ? 1 : 0)];
  }
  [[nodiscard]] bool is_cancelled(const ReadFrame& read) const {
    return read.generation != generation_.load(std::memory_order_relaxed) ||
           closed_[slot_of(read.query.route)].load(std::memory_order_relaxed) == read.query.route;
  }
  /// Returns true if this node is known to have been the leader after the read arrived.
  [[nodiscard]] bool is_confirmed(const ReadFrame& read) const {
    return rounds_ == nullptr || read.query.round <= rounds_->passed();
  }

 private:
  [[nodiscard]] std::size_t slot_of(std::uint64_t route) const {
    return (route + perimeter_of(route) * 509U) % closed_.size();
  }

  std::deque<ByteRing> rings_;
  ReadRounds* rounds_ = nullptr;
  // Each queued read stores this counter's value, so cancel_all() cancels all reads by incrementing it. Relaxed
  // ordering suffices: before an executor runs a later batch, it loads the commit index, and that load also makes the
  // increment visible.
  std::atomic<std::uint32_t> generation_ = 0;
  // A hash table of recently closed connections, whose queued reads the executors skip. A collision overwrites the
  // older entry. Relaxed: publishes no other data.
  std::array<std::atomic<std::uint64_t>, 4096> closed_{};
};

}  // namespace lockstep
