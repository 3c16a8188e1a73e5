// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Owns a zero-filled anonymous mapping. Use allocate() for memory that will be fully used, such as pools and rings.
/// Use reserve() for large sparse ranges.

#include <cstddef>
#include <span>
#include <string_view>
#include <utility>

#include "base/error.hpp"

namespace lockstep {

enum class PageKind {
  huge,         ///< Preallocated hugetlbfs pages.
  transparent,  ///< Transparent huge pages.
  plain,
};

/// Reads sysfs, because madvise(2) succeeds even when transparent huge pages are disabled.
[[nodiscard]] bool transparent_huge_pages_enabled();

class Region {
 public:
  Region() = default;
  /// Maps at least `bytes`. For 2 MiB or more, tries hugetlbfs, then transparent huge pages, and logs the kind used.
  [[nodiscard]] static Result<Region> allocate(std::size_t bytes, std::string_view purpose);
  /// Reserves address space. Physical memory is allocated on first access. Huge pages are disabled, because they would
  /// use 2 MiB for one written byte.
  [[nodiscard]] static Result<Region> reserve(std::size_t bytes, std::string_view purpose);

  Region(Region&& other) noexcept
      : data_(std::exchange(other.data_, nullptr)), size_(std::exchange(other.size_, 0)), pages_(other.pages_) {}
  Region& operator=(Region&& other) noexcept {
    std::swap(data_, other.data_);
    std::swap(size_, other.size_);
    std::swap(pages_, other.pages_);
    return *this;
  }
  ~Region();

  [[nodiscard]] std::byte* data() const { return data_; }
  [[nodiscard]] std::size_t size() const { return size_; }
  [[nodiscard]] std::span<std::byte> bytes() const { return {data_, size_}; }
  [[nodiscard]] PageKind pages() const { return pages_; }

 private:
  Region(void* data, std::size_t size, PageKind pages)
      : data_(static_cast<std::byte*>(data)), size_(size), pages_(pages) {}

  std::byte* data_ = nullptr;
  std::size_t size_ = 0;
  PageKind pages_ = PageKind::plain;
};

}  // namespace lockstep
