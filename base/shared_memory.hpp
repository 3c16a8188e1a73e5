// SPDX-License-Identifier: Apache-2.0
#pragma once

/// SharedMemory is a writable mapping of a whole memfd, and owns a duplicate of the memfd's descriptor. Thread-safe.

#include <cstddef>
#include <memory>
#include <span>
#include <string_view>

#include "base/descriptor.hpp"
#include "base/error.hpp"

namespace lockstep {

class SharedMemory {
 public:
  /// The smallest range that is worth its own mmap(). A smaller range can be copied about as fast.
  static constexpr std::size_t min_mapped_bytes = std::size_t{64} << 10;

  /// `name` identifies the memory in errors.
  [[nodiscard]] static Result<std::unique_ptr<SharedMemory>> map(int descriptor, std::string_view name);
  ~SharedMemory();

  [[nodiscard]] static std::size_t host_page_bytes();
  [[nodiscard]] int descriptor() const { return file_.get(); }
  [[nodiscard]] std::span<std::byte> bytes() const { return bytes_; }

 private:
  SharedMemory(Descriptor file, std::span<std::byte> mapped) : file_(std::move(file)), bytes_(mapped) {}

  Descriptor file_;
  std::span<std::byte> bytes_;
};

}  // namespace lockstep
