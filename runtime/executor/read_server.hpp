// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs the ordered reads (runtime/core/read_queue.hpp) of one executor. A read runs at the earlier of two points:
///
/// 1. Between batches, once its `batch` has run, its ReadIndex round is complete, and no timer is due at its arrival
///    time. The read sees its arrival time as now(). The timer condition ensures that a read never sees a time past the
///    deadline of a timer that has not fired yet.
/// 2. Just before the first record after its `seq`. The read sees that record's timestamp as now(). No ReadIndex round
///    is needed: this node appended the record after the read arrived, so the record's commit proves that no other
///    leader committed first.
///
/// Batches never wait for a read to become ready, and reads change no state. Executor thread only.

#include <cstdint>
#include <deque>
#include <map>
#include <span>
#include <vector>

#include "journal/format/batch.hpp"
#include "runtime/core/read_queue.hpp"
#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/effect_router.hpp"

namespace lockstep {

class ReadServer {
 public:
  /// Creates a server that runs the queries arriving on `queue`, which is null if the executor serves no clients.
  ReadServer(ReadQueue* queue, std::uint32_t executor, std::uint32_t shards, ActorHost& host, EffectRouter& router);

  /// Runs reads that are ready after the batch `executed`. Returns their count. Call between batches.
  int run_ready(const BatchHeader& executed);

  void begin_batch() { first_seq_ = 0; }
  /// Call before executing record `seq`. Runs the queued reads that were ordered before that record, so that they do
  /// not see its writes. Returns false, and must be called again, if a reply ring is full.
  [[nodiscard]] bool run_before(std::uint64_t seq, std::int64_t time_ns) {
    return seq <= first_seq_ || run_overtaken(seq, time_ns);
  }

  /// Call when request `seq` is postponed because its shard has sent too many messages. Later reads of that shard then
  /// wait until the request has run.
  void note_delayed(std::uint32_t shard, std::uint64_t seq);
  /// Notes that a request which backpressure had delayed has now run. Call run_resumed() before the next handler.
  void note_resumed(std::uint32_t shard, const RecordHeader& request);
  /// Runs the reads that had to wait for a delayed request, once note_resumed() has reported that request. Returns
  /// false, and must be called again, if a reply ring is full.
  [[nodiscard]] bool run_resumed();

  /// Returns true if a read is queued. Thread-safe.
  [[nodiscard]] bool has_reads() const;

 private:
  using Frames = std::deque<std::vector<std::byte>>;
  struct DelayedShard {
    std::uint64_t last_seq = 0;  ///< Sequence number of the newest request delayed by backpressure.
    /// Reads that must run after a delayed request, keyed by that request's sequence number.
    std::map<std::uint64_t, Frames> reads;
  };

  [[nodiscard]] std::span<const std::byte> peek(ByteRing& ring);
  [[nodiscard]] bool run_overtaken(std::uint64_t seq, std::int64_t time_ns);
  void run(std::span<const std::byte> frame, std::int64_t time_ns);
  [[nodiscard]] bool delay(std::span<const std::byte> frame);

  ReadQueue* queue_;
  std::vector<ByteRing*> rings_;
  std::uint32_t shards_;
  ActorHost& host_;
  EffectRouter& router_;
  // No queued read has to run before a record with this sequence number or a lower one, so run_before() skips its
  // search for those records. Reset for each batch.
  std::uint64_t first_seq_ = 0;
  int cancelled_ = 0;  // Cancelled reads discarded since the last run_ready(), which counts them as work done.
  std::map<std::uint32_t, DelayedShard> delayed_;
  Frames resumed_;
  std::int64_t resumed_ns_ = 0;
};

}  // namespace lockstep
