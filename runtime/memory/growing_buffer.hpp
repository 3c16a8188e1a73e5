// SPDX-License-Identifier: Apache-2.0
#pragma once

/// GrowingBuffer owns zero-initialised, 16-byte aligned memory that may move when it grows.
///
/// Small buffers come from malloc, so they share pages and reuse freed memory of any size. A large buffer is a mapping
/// of its own and grows with mremap(2), so growth never copies more than `mapped_bytes`. A very large buffer uses
/// transparent huge pages. The size of a buffer above 4096 bytes is a multiple of 64.
///
/// After a live upgrade, a buffer may instead use the shared memory in which its contents arrived; see SharedBuffers.
///
/// Not thread-safe. Running out of host memory aborts the process.

#include <cstddef>
#include <cstdint>
#include <span>
#include <type_traits>
#include <utility>

namespace lockstep {

class SharedMemory;

/// Maps the pages of `bytes` with one system call, which costs less than their page faults. Needs Linux 5.14; with an
/// older kernel, the faults map them.
void populate_for_writing(std::span<std::byte> bytes);

class GrowingBuffer {
 public:
  /// A buffer of at least this size always has its own mmap(2) mapping. A smaller one may also get a mapping, if the
  /// process does not have many yet.
  static constexpr std::size_t mapped_bytes = std::size_t{4} << 20;

  /// Huge pages avoid most TLB misses in a large arena. They are used from this buffer size on, where a partly used
  /// huge page wastes at most an eighth of the buffer.
  static constexpr std::size_t min_huge_bytes = std::size_t{16} << 20;
  static constexpr std::size_t huge_page_bytes = std::size_t{2} << 20;

  /// Returns the size of a new buffer for `size` bytes, if that is below `min_huge_bytes`.
  [[nodiscard]] static constexpr std::size_t rounded_size(std::size_t size) {
    return size > 4096 ? (size + 63) / 64 * 64 : (size + 15) / 16 * 16;
  }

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
    std::swap(kind_, other.kind_);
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

  /// Returns true if the buffer shares pages of a SharedMemory with other buffers. Growth makes it an ordinary buffer.
  [[nodiscard]] bool is_borrowed() const { return kind_ == Kind::borrowed; }
  /// Moves a borrowed buffer to memory of its own, of the same size.
  void end_borrowing() { move_to_own_memory(bytes_.size()); }

 private:
  friend class SharedBuffers;
  enum class Kind : std::uint8_t { heap, mapped, borrowed };

  void move_to_own_memory(std::size_t size);
  void grow(std::size_t size);
  [[nodiscard]] std::size_t shared_bytes() const;

  std::span<std::byte> bytes_;
  // If mapped, the number of host pages at the start of bytes_ that came from a SharedMemory. If borrowed, the number
  // of the first page in that memory.
  std::uint32_t shared_pages_ = 0;
  Kind kind_ = Kind::heap;
};

/// Divides a SharedMemory into buffers without copying it. A large buffer maps its own pages. Small buffers borrow
/// parts of one mapping, and the last one to leave a run of 64 pages frees it. The buffers may outlive this object and
/// the SharedMemory, and may then belong to different threads. Until then, no buffer may grow.
class SharedBuffers {
 public:
  /// The buffers will have `total_bytes` together. `memory` must outlive this object.
  SharedBuffers(const SharedMemory& memory, std::size_t total_bytes);
  /// Frees the pages that no buffer has taken.
  ~SharedBuffers();
  SharedBuffers(const SharedBuffers&) = delete;
  SharedBuffers& operator=(const SharedBuffers&) = delete;

  /// Returns a buffer that starts with the `size` bytes at `offset`, of which the first 16 must not all be zero. A
  /// range of SharedMemory::min_mapped_bytes must have its own pages, padded with zeros.
  [[nodiscard]] GrowingBuffer take(std::size_t offset, std::size_t size);
  /// Starts to load the beginning of a range into the cache.
  void prefetch(std::size_t offset, std::size_t size) const;

 private:
  friend class GrowingBuffer;
  struct Mapping;

  const SharedMemory& memory_;
  std::size_t min_mapped_bytes_;
  Mapping* mapping_;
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
