// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Hashes one arena incrementally. The arena's hash is the sum of the hashes of its 64-byte lines
/// (base/state_digest.hpp). Before a line first changes, its hash is subtracted and the line becomes dirty. update()
/// adds the new hashes of the dirty lines, which makes them clean. The work is therefore proportional to the changed
/// lines.
///
/// The sum does not reflect a change for which mark() was not called, such as a flipped bit. To detect such changes,
/// each page also has a checksum, which checksum_error() verifies.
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
  /// Starts with nothing hashed: the first update() hashes the first `used_bytes` of the arena. All later bytes must be
  /// zero.
  explicit LineHashes(std::uint64_t used_bytes);

  /// Grows the per-page tables to cover an arena buffer of `bytes` bytes. Invalidates the result of pages().
  void reserve(std::uint64_t bytes);
  [[nodiscard]] const PageState* pages() const { return pages_.data(); }
  [[nodiscard]] std::size_t dirty_count() const { return dirty_count_; }

  /// Marks 64-byte lines of `page` as dirty. Call before they change. `lines` has one bit per line, and must not
  /// include lines that are already dirty.
  void mark(const std::byte* memory, std::uint64_t page, std::uint64_t lines) {
    PageState& state = pages_[page];
    if (state.dirty_lines == 0) dirty_pages_[dirty_count_++] = static_cast<std::uint32_t>(page);
    state.dirty_lines |= lines;
    // Subtract the old hashes of these lines from the totals. A zero checksum means that the unchanged lines of the
    // page are all zero, so there is nothing to subtract, and reading them could cause a needless page fault.
    if (state.checksum == 0) return;
    const Digest old = hash_lines(memory + page * page_bytes, page * page_bytes, lines);
    state.checksum -= old.low;
    sum_ -= old;
  }
  /// Hashes the changed 64-byte lines and returns the numbers of their pages. The result is valid until the next
  /// change.
  std::span<const std::uint32_t> update(const std::byte* memory);
  /// Returns the sum of the hashes of all lines that are not dirty. After update(), this is the hash of the whole
  /// arena.
  [[nodiscard]] const Digest& sum() const { return sum_; }

  /// Recomputes the checksum of a page, excluding its dirty lines. Returns the difference from the stored checksum,
  /// which is 0 if the page is intact.
  [[nodiscard]] std::uint64_t checksum_error(std::span<const std::byte> memory, std::uint64_t page) const;
  /// Accepts the contents of a corrupt page, so that the page is not reported again. Also changes the arena's hash, so
  /// that comparing state hashes with other nodes reveals the corruption.
  void absorb_error(std::span<const std::byte> memory, std::uint64_t page);

 private:
  // For each page, its dirty lines and its checksum: the low 64 bits of the sum of its clean lines' hashes.
  GrowingArray<PageState> pages_;
  GrowingArray<std::uint32_t> dirty_pages_;
  std::size_t dirty_count_ = 0;
  Digest sum_;
};

}  // namespace lockstep
