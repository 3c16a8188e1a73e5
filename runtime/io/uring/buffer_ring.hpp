// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The queue of free receive buffers from which io_uring picks (a "provided buffer ring"). Used buffers are returned to
/// the kernel in batches. This object and its buffers must outlive the IoUring. Not thread-safe.

#include <liburing.h>

#include <cstdint>

#include "base/error.hpp"
#include "runtime/io/receive_buffers.hpp"
#include "runtime/io/uring/io_uring.hpp"

namespace lockstep::io {

class BufferRing {
 public:
  BufferRing() = default;
  ~BufferRing();
  BufferRing(const BufferRing&) = delete;
  BufferRing& operator=(const BufferRing&) = delete;

  /// Registers all `buffers` as `group`. Their count must be a power of two up to 32768.
  [[nodiscard]] Result<void> open(IoUring& ring, ReceiveBuffers& buffers, std::uint16_t group);

  [[nodiscard]] std::uint16_t group() const { return group_; }
  /// Returns the number of buffers available to the kernel.
  [[nodiscard]] std::uint32_t available() const { return available_; }

  /// Records that the kernel took a buffer. Call for every completion that carries a buffer id, even a failed one.
  void consumed() { --available_; }
  void recycle(std::uint32_t index);
  /// Makes recycled buffers available to the kernel.
  void publish();

 private:
  io_uring_buf_ring* ring_ = nullptr;
  std::size_t mapped_bytes_ = 0;
  ReceiveBuffers* buffers_ = nullptr;
  std::uint16_t group_ = 0;
  std::uint32_t available_ = 0;
  std::uint32_t recycled_ = 0;
};

}  // namespace lockstep::io
