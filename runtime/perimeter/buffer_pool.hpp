// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps the unused buffers of one client I/O thread, so that memory grows with the traffic and not with the number of
/// connections. That thread only.

#include <cstddef>
#include <string>
#include <utility>
#include <vector>

namespace lockstep {

class BufferPool {
 public:
  /// The least capacity that provide() gives.
  static constexpr std::size_t min_bytes = 4096;

  /// Gives memory to an empty buffer.
  void provide(std::string& buffer) {
    if (spare_.empty()) return buffer.reserve(min_bytes);

    buffer = std::move(spare_.back());
    spare_.pop_back();
    spare_bytes_ -= buffer.capacity();
  }

  /// Empties a buffer, and takes its memory.
  [[gnu::noinline]] void release(std::string& buffer) {
    std::string taken = std::exchange(buffer, std::string());
    const bool has_pooled_size = taken.capacity() >= min_bytes && taken.capacity() <= max_bytes;
    if (!has_pooled_size || spare_bytes_ > max_spare_bytes) return;

    taken.clear();
    spare_bytes_ += taken.capacity();
    spare_.push_back(std::move(taken));
  }

 private:
  /// Larger buffers are freed instead of kept. The replies of one poll fit in this size.
  static constexpr std::size_t max_bytes = 512U << 10U;
  static constexpr std::size_t max_spare_bytes = 16U << 20U;

  std::vector<std::string> spare_;
  std::size_t spare_bytes_ = 0;
};

}  // namespace lockstep
