// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A batch index that one thread writes and any thread reads. Aligned to 128 bytes to avoid false sharing, because x86
/// prefetches cache lines in pairs.

#include <atomic>
#include <cstdint>

namespace lockstep {

class alignas(128) SharedCursor {
 public:
  explicit SharedCursor(std::uint64_t start = 0) : value_(start) {}

  /// Marks all batches up to `index` as done. Owner thread only. The release pairs with the acquire in read().
  void publish(std::uint64_t index) { value_.store(index, std::memory_order_release); }
  [[nodiscard]] std::uint64_t read() const { return value_.load(std::memory_order_acquire); }

 private:
  std::atomic<std::uint64_t> value_;
};

}  // namespace lockstep
