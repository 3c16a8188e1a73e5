// SPDX-License-Identifier: Apache-2.0
#pragma once

/// GrowingBuffer owns zero-initialised, 16-byte aligned memory that may move when it grows.
///
/// Small buffers come from malloc, so they share pages and reuse freed memory of any size. A large buffer is a mapping
/// of its own and grows with mremap(2), so growth never copies more than `mapped_bytes`. A very large buffer uses
/// transparent huge pages. The size of a buffer above 4096 bytes is a multiple of 64.
///
/// Not thread-safe. Running out of host memory aborts the process.

#include <cstddef>
#include <cstdint>
#include <span>
#include <type_traits>
#include <utility>

namespace lockstep {

class SharedMemory;

class GrowingBuffer {
 public:
  /// A buffer of at least this size always has its own mmap(2) mapping. A smaller one may also get a mapping, if the
  /// process does not have many yet.
  static constexpr std::size_t mapped_bytes = std::size_t{4} << 20;

  /// Huge pages avoid most TLB misses in a large arena. They are used from this buffer size on, where a partly used
  /// huge page wastes at most an eighth of the buffer.
  static constexpr std::size_t min_huge_bytes = std::size_t{16} << 20;
  static constexpr std::size_t huge_page_bytes = std::size_t{2} << 20;

  GrowingBuffer() = default;
  explicit GrowingBuffer(std::size_t size) { reserve(size); }
  /// Creates a buffer that uses `size` bytes of the shared `memory` in place, without copying them. `offset` must be
  /// page-aligned. The buffer owns those pages, and its destructor frees them. After fork(), parent and child share
  /// them.
  GrowingBuffer(const SharedMemory& memory, std::size_t offset, std::size_t size);
  GrowingBuffer(GrowingBuffer&& other) noexcept { *this = std::move(other); }
  GrowingBuffer& operator=(GrowingBuffer&& other) noexcept {
    std::swap(bytes_, other.bytes_);
    std::swap(shared_pages_, other.shared_pages_);
    std::swap(is_mapped_, other.is_mapped_);
    return *this;
  }
  ~GrowingBuffer();

  /// Makes the size at least `size`. The buffer grows by an eighth or more, so the amortized cost per byte is constant.
  void reserve(std::size_t size) {
    if (size > bytes_.size()) grow(size);
  }
  [[nodiscard]] std::byte* data() const { return bytes_.data(); }
  [[nodiscard]] std::span<std::byte> bytes() const { return bytes_; }

  /// Returns the number of huge pages that collapse() can make. A SharedMemory starts with small pages.
  [[nodiscard]] std::size_t collapsible_pages() const;
  /// Replaces the small pages in one of those ranges by a huge page, without a change to the addresses or contents.
  /// Takes about a millisecond. Returns 0, or the errno of a kernel that cannot do so.
  [[nodiscard]] int collapse(std::size_t page) const;

 private:
  void grow(std::size_t size);
  [[nodiscard]] std::size_t shared_bytes() const;

  std::span<std::byte> bytes_;
  std::uint32_t shared_pages_ = 0;  // Number of host pages at the start of bytes_ that came from a SharedMemory.
  bool is_mapped_ = false;
};

/// An array in a GrowingBuffer. New elements are zero.
template <class T>
class GrowingArray {
 public:
  void reserve(std::size_t count) {
    static_assert(std::is_trivially_copyable_v<T>);
    buffer_.reserve(count * sizeof(T));
  }
  [[nodiscard]] T* data() const { return reinterpret_cast<T*>(buffer_.data()); }
  [[nodiscard]] T& operator[](std::size_t index) const { return data()[index]; }

 private:
  GrowingBuffer buffer_;
};

}  // namespace lockstep
