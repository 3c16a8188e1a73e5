// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Fixed-size receive buffers shared by all connections of a Network, on huge pages if available. A paused connection
/// keeps its undelivered data in a linked list of them. The caller tracks which buffers are free. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/error.hpp"

namespace lockstep::io {

/// Undelivered buffers of a paused connection, oldest first.
struct HeldBuffers {
  static constexpr std::uint32_t none = UINT32_MAX;
  std::uint32_t first = none;
  std::uint32_t last = none;
  [[nodiscard]] bool empty() const { return first == none; }
};

class ReceiveBuffers {
 public:
  ReceiveBuffers() = default;
  ~ReceiveBuffers();
  ReceiveBuffers(const ReceiveBuffers&) = delete;
  ReceiveBuffers& operator=(const ReceiveBuffers&) = delete;

  [[nodiscard]] Result<void> map(std::uint32_t count, std::uint32_t bytes);

  [[nodiscard]] std::uint32_t count() const { return count_; }
  /// Returns the number of buffers that contain undelivered data of paused connections.
  [[nodiscard]] std::uint32_t held() const { return held_; }
  [[nodiscard]] std::span<std::byte> buffer(std::uint32_t index) {
    return {memory_ + std::size_t{index} * bytes_, bytes_};
  }
  [[nodiscard]] std::uint32_t index_of(std::span<const std::byte> data) const {
    return static_cast<std::uint32_t>(static_cast<std::size_t>(data.data() - memory_) / bytes_);
  }

  /// Appends `data` to a paused connection's undelivered buffers. `data` must begin at the start of a buffer.
  void hold(HeldBuffers& chain, std::span<const std::byte> data);
  /// Removes and returns the oldest buffer. The chain must not be empty.
  [[nodiscard]] std::span<const std::byte> pop_held(HeldBuffers& chain);

 private:
  struct Link {
    std::uint32_t length = 0;
    std::uint32_t next = HeldBuffers::none;
  };

  std::byte* memory_ = nullptr;
  std::size_t mapped_bytes_ = 0;
  std::uint32_t count_ = 0;
  std::uint32_t held_ = 0;
  std::uint32_t bytes_ = 0;
  std::vector<Link> links_;
};

}  // namespace lockstep::io
