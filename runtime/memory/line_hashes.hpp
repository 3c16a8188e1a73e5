// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Maintains the sum of the line hashes of one arena (base/state_digest.hpp). A line's hash is subtracted before the
/// line first changes, and update() adds its new hash. The work is therefore proportional to the changed lines.
///
/// The sum misses a change that bypassed the write barrier. Each page has a checksum with which checksum_error() finds
/// such a change.
///
/// `memory` is the arena's current buffer, which must consist of whole lines. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <span>

#include "base/state_digest.hpp"
#include "lockstep/detail/arena.hpp"
#include "runtime/memory/growing_buffer.hpp"

namespace lockstep {

static_assert(dirty_line_bytes == state_line_bytes && page_bytes == state_page_bytes);

[[nodiscard]] constexpr std::uint64_t page_count(std::uint64_t bytes) {
  return (bytes + page_bytes - 1) / page_bytes;
}

class LineHashes {
 public:
  /// Starts with the first `used_bytes` dirty. All later bytes must be zero.
  explicit LineHashes(std::uint64_t used_bytes);

  /// Makes room for a buffer of `bytes`. Invalidates the result of pages().
  void reserve(std::uint64_t bytes);
  [[nodiscard]] const PageState* pages() const { return pages_.data(); }
  [[nodiscard]] std::size_t dirty_count() const { return dirty_count_; }

  /// Marks clean lines as dirty. Call before they change.
  void mark(const std::byte* memory, std::uint64_t page, std::uint64_t lines) {
    PageState& state = pages_[page];
    if (state.dirty_lines == 0) dirty_pages_[dirty_count_++] = static_cast<std::uint32_t>(page);
    state.dirty_lines |= lines;
    if (state.checksum == 0) return;  // The clean lines are zero. Reading them could cause an extra page fault.
    const Digest old = hash_lines(memory + page * page_bytes, page * page_bytes, lines);
    state.checksum -= old.low;
    sum_ -= old;
  }
  /// Hashes the dirty lines and returns the numbers of their pages. The result is valid until the next change.
  std::span<const std::uint32_t> update(const std::byte* memory);
  /// Returns the sum over the clean lines.
  [[nodiscard]] const Digest& sum() const { return sum_; }

  /// Hashes the clean lines of a page again, and returns the difference from its checksum: 0 if the page is intact.
  [[nodiscard]] std::uint64_t checksum_error(std::span<const std::byte> memory, std::uint64_t page) const;
  /// Adds checksum_error() to the page's checksum and to the sum.
  void absorb_error(std::span<const std::byte> memory, std::uint64_t page);

 private:
  GrowingArray<PageState> pages_;  // A checksum is the low half of the sum over the page's clean lines.
  GrowingArray<std::uint32_t> dirty_pages_;
  std::size_t dirty_count_ = 0;
  Digest sum_;
};

}  // namespace lockstep
