// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Decides when the results of a batch may leave the node: its replies and events, and the query replies that reflect
/// it. They are *released* once every executor has finished the batch. A batch that crashes the program has then shown
/// nothing to any client, so the node may skip a part of it (runtime/crash/crash_record.hpp).
///
/// The only exception is a batch whose output does not fit in a reply ring. It is released before it has finished.
///
/// Thread-safe, and safe in a signal handler. The accesses are relaxed, because the word publishes no other data.

#include <atomic>
#include <cstdint>

#include "runtime/core/batch_pool.hpp"

namespace lockstep {

class ReleaseGate {
 public:
  explicit ReleaseGate(const BatchPool& pool) : pool_(pool), state_(pool.executed_by_all()) {}

  /// Returns the last batch that every executor has finished.
  [[nodiscard]] std::uint64_t finished() const { return pool_.executed_by_all(); }
  /// Returns the last batch that is durable in the local journal.
  [[nodiscard]] std::uint64_t durable() const { return pool_.durable().read(); }
  /// Returns how many batches an executor can be ahead of finished(). It is a power of two.
  [[nodiscard]] std::uint64_t max_lead() const { return pool_.buffers(); }

  /// Releases the batches up to `batch`. Returns the last batch whose results may leave, or 0 after close().
  std::uint64_t release(std::uint64_t batch) {
    std::uint64_t state = state_.load(std::memory_order_relaxed);
    while (state < batch)
      if (state_.compare_exchange_weak(state, batch, std::memory_order_relaxed)) return batch;
    return (state & closed_bit) != 0 ? 0 : state;
  }

  /// Stops releasing. Returns the last batch that was released.
  std::uint64_t close() { return state_.fetch_or(closed_bit, std::memory_order_relaxed) & ~closed_bit; }
  [[nodiscard]] bool is_closed() const { return (state_.load(std::memory_order_relaxed) & closed_bit) != 0; }

 private:
  static constexpr std::uint64_t closed_bit = std::uint64_t{1} << 63U;

  const BatchPool& pool_;
  alignas(128) std::atomic<std::uint64_t> state_;  // The last released batch, and closed_bit.
};

}  // namespace lockstep
