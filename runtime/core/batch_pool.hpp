// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Fixed memory in which batches are built, journaled and executed in place. The batches use the buffers in turn.
/// As in the Disruptor (https://lmax-exchange.github.io/disruptor/disruptor.html), a buffer is reused only after every
/// reader's cursor has passed it. If no buffer is free, the sequencer cannot open a batch, which applies backpressure.
///
///       sequencer fills N+1    journal           executors
///             │                  │                 │
///     ──┬─────▼──┬────────┬──────▼─┬────────┬──────▼─┬──
///       │  N + 1 │ N      │  N - 1 │  N - 2 │  N - 3 │      buffer = [ payload, 4096-aligned | header beside ]
///     ──┴────────┴────────┴────────┴────────┴────────┴──
///             sealed = N    durable = N - 2   committed = N - 3   executed[i] = N - 4
///
/// A batch is "sealed" once the sequencer has finished filling it. Invariants: durable <= sealed and executed[i] <=
/// committed <= sealed. Buffer reuse ignores `committed`, which runs ahead of `durable` with durability=none.
/// Cursors only increase, except that truncate() lowers `sealed` and `durable` in a cluster.
///
/// Only the sequencer thread calls can_open, payload, header, publish_sealed, release and truncate. Any thread may read
/// the batches up to a cursor value that it has loaded.

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/cpu.hpp"
#include "journal/format/batch.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/memory/region.hpp"

namespace lockstep {

/// A batch index that one thread writes and any thread reads. Aligned to 128 bytes to avoid false sharing, because x86
/// prefetches cache lines in pairs.
class alignas(128) SharedCursor {
 public:
  explicit SharedCursor(std::uint64_t start = 0) : value_(start) {}

  /// Marks all batches up to `index` as done. Owner thread only. The release pairs with the acquire in read().
  void publish(std::uint64_t index) {
    LOCKSTEP_ASSERT(index >= value_.load(std::memory_order_relaxed), "a cursor must not move backwards");
    store(index);
  }
  /// Like publish(), but may lower the cursor.
  void store(std::uint64_t index) { value_.store(index, std::memory_order_release); }
  [[nodiscard]] std::uint64_t read() const { return value_.load(std::memory_order_acquire); }

 private:
  std::atomic<std::uint64_t> value_;
};

class BatchPool {
 public:
  struct Options {
    std::uint32_t buffers = 64;                  ///< Number of batch buffers: a power of two, at least 2.
    std::uint32_t max_batch_bytes = 256 * 1024;  ///< Payload limit; a multiple of 4096.
    std::uint32_t executors = 1;
    std::uint64_t last_index = 0;  ///< Last recovered batch; the initial value of every cursor.
    bool sparse = false;           ///< Only the used part of each buffer takes memory. Disables huge pages.
  };

  /// Allocates all memory up front, on huge pages if available. Throws std::bad_alloc on failure.
  explicit BatchPool(const Options& options);
  BatchPool(const BatchPool&) = delete;
  BatchPool& operator=(const BatchPool&) = delete;

  [[nodiscard]] std::uint32_t max_batch_bytes() const { return options_.max_batch_bytes; }
  [[nodiscard]] std::uint32_t buffers() const { return options_.buffers; }
  [[nodiscard]] std::uint32_t executors() const { return options_.executors; }

  // Sequencer interface.

  /// Returns true if the buffer for batch `index` is free, meaning that all readers have released its previous batch.
  [[nodiscard]] bool can_open(std::uint64_t index);
  /// Returns the writable buffer of batch `index`: max_batch_bytes long and 4096-aligned.
  [[nodiscard]] std::byte* payload(std::uint64_t index) { return buffer(index); }
  [[nodiscard]] BatchHeader& header(std::uint64_t index) { return headers_[index & mask_]; }

  /// Returns where to store the sector hashes of batch `index`, whose payload has this size. See hash_payload().
  [[nodiscard]] std::span<std::uint32_t> sector_hashes(std::uint64_t index, std::size_t payload_bytes) {
    return {&sector_hashes_[(index & mask_) * sector_count(options_.max_batch_bytes)], sector_count(payload_bytes)};
  }
  /// Returns the memory of all buffers. Each is preceded by room for the journal's block header.
  [[nodiscard]] std::span<std::byte> memory() const { return {memory_.data(), options_.buffers * stride_}; }
  /// Returns view(index) with the sector hashes that the sequencer has stored.
  [[nodiscard]] BatchView hashed_view(std::uint64_t index) {
    const BatchView batch = view(index);
    return {batch.header, batch.payload, sector_hashes(index, batch.payload.size())};
  }

  /// Returns the flag that requests a snapshot after batch `index`. Set it before publish_sealed().
  [[nodiscard]] bool& snapshot_wanted(std::uint64_t index) { return flags_[index & mask_].snapshot_wanted; }

  /// Brings the start of the next batch's buffer into this core's cache, so that the first writes to it do not stall.
  /// Other cores may still cache that memory from an earlier batch. Call once per batch, with the next batch's index.
  void prefetch(std::uint64_t index) {
    prefetch_for_write(payload(index));
    prefetch_for_write(payload(index) + 64);
    prefetch_for_write(&header(index));
    prefetch_for_write(&header(index).prev_chain);
  }

  /// Publishes batch `index` to the readers. The batch is immutable afterwards.
  void publish_sealed(std::uint64_t index) {
    LOCKSTEP_ASSERT(index == sealed() + 1, "batches must be sealed in order");
    LOCKSTEP_ASSERT(index - read_index_ <= options_.buffers || can_open(index),
                    "a buffer must not be reused while it has readers");
    sealed_.store(index);
  }

  /// Reports that the journal no longer needs the buffers up to batch `index`, although they may not be durable.
  void release(std::uint64_t index) { released_ = index; }

  /// Discards the batches after `index` following a leader change. They must be uncommitted and have no readers.
  void truncate(std::uint64_t index);

  // Reader interface.

  /// Returns published batch `index`. The caller's progress cursor must still be below `index`, because the batch's
  /// buffer may be reused after that.
  [[nodiscard]] BatchView view(std::uint64_t index) const {
    const BatchHeader& header = headers_[index & mask_];
    LOCKSTEP_ASSERT(header.index == index, "batch must not be read after its buffer is reused");
    return {&header, {buffer(index), header.payload_bytes}};
  }

  [[nodiscard]] std::uint64_t sealed() const { return sealed_.read(); }
  [[nodiscard]] const SharedCursor& durable() const { return durable_; }
  /// The last committed batch that a quorum is known to have synced, so that no power cut can undo it. It is UINT64_MAX
  /// if that holds for every committed batch. Relaxed: it guards no data.
  [[nodiscard]] std::atomic<std::uint64_t>& synced() { return synced_; }
  [[nodiscard]] const SharedCursor& committed() const { return committed_; }
  [[nodiscard]] const SharedCursor& executed(std::uint32_t executor) const { return executed_[executor]; }

  /// The replicator calls this when a batch is synced. Its buffer can then be reused.
  void publish_durable(std::uint64_t index) {
    LOCKSTEP_ASSERT(index <= sealed(), "only a sealed batch can be durable");
    durable_.publish(index);
  }
  /// The replicator calls this when a batch may be executed and its replies sent.
  void publish_committed(std::uint64_t index) {
    LOCKSTEP_ASSERT(index <= sealed(), "only a sealed batch can be committed");
    committed_.publish(index);
  }
  /// An executor calls this when it no longer needs a batch's buffer.
  void publish_executed(std::uint32_t executor, std::uint64_t index) {
    LOCKSTEP_ASSERT(index <= committed_.read(), "only a committed batch may be executed");
    executed_[executor].publish(index);
  }

  /// Returns the index of the last batch that every executor has finished.
  [[nodiscard]] std::uint64_t executed_by_all() const {
    std::uint64_t slowest = executed_.front().read();
    for (const SharedCursor& cursor : std::span(executed_).subspan(1)) slowest = std::min(slowest, cursor.read());
    return slowest;
  }

  /// Copies a committed batch from a journal into the pool. can_open() must be true for the batch.
  void add_committed(const BatchView& batch);

 private:
  static constexpr std::size_t buffer_alignment = 4096;

  [[nodiscard]] std::byte* buffer(std::uint64_t index) const {
    return memory_.data() + ((index & mask_) + 1) * stride_ - options_.max_batch_bytes;
  }

  struct Flags {
    bool snapshot_wanted = false;
  };

  Options options_;
  std::uint64_t mask_;
  std::size_t stride_;
  Region memory_;
  std::vector<BatchHeader> headers_;
  std::vector<std::uint32_t> sector_hashes_;
  std::vector<Flags> flags_;  // Per-batch metadata that is not journaled.

  std::uint64_t read_index_;  ///< Last batch known to be released by all readers. Used only by the sequencer thread.
  std::uint64_t released_ = 0;
  SharedCursor sealed_;
  SharedCursor durable_;
  SharedCursor committed_;
  std::atomic<std::uint64_t> synced_{UINT64_MAX};
  std::vector<SharedCursor> executed_;
};

}  // namespace lockstep
