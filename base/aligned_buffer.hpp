// SPDX-License-Identifier: Apache-2.0
#pragma once

/// AlignedBuffer owns a zero-initialised buffer whose address and size are multiples of 4096, as O_DIRECT requires.

#include <cstddef>
#include <cstring>
#include <memory>
#include <new>
#include <span>

namespace lockstep {

inline constexpr std::size_t disk_block_bytes = 4096;

[[nodiscard]] constexpr std::size_t round_up(std::size_t bytes, std::size_t unit) {
  return (bytes + unit - 1) / unit * unit;
}

[[nodiscard]] constexpr std::size_t round_up_to_block(std::size_t bytes) {
  return (bytes + disk_block_bytes - 1) & ~(disk_block_bytes - 1);
}

class AlignedBuffer {
 public:
  AlignedBuffer() = default;
  explicit AlignedBuffer(std::size_t bytes) : bytes_(round_up_to_block(bytes)) {
    if (bytes_ == 0) return;
    memory_.reset(static_cast<std::byte*>(::operator new(bytes_, std::align_val_t{disk_block_bytes})));
    std::memset(memory_.get(), 0, bytes_);
  }

  [[nodiscard]] std::byte* data() { return memory_.get(); }
  [[nodiscard]] const std::byte* data() const { return memory_.get(); }
  [[nodiscard]] std::size_t size() const { return bytes_; }
  [[nodiscard]] std::span<std::byte> span() { return {memory_.get(), bytes_}; }
  [[nodiscard]] std::span<const std::byte> span() const { return {memory_.get(), bytes_}; }

 private:
  struct Free {
    void operator()(std::byte* memory) const { ::operator delete(memory, std::align_val_t{disk_block_bytes}); }
  };
  std::unique_ptr<std::byte, Free> memory_;
  std::size_t bytes_ = 0;
};

}  // namespace lockstep
