// SPDX-License-Identifier: Apache-2.0
#include "runtime/memory/line_hashes.hpp"

#include <algorithm>
#include <bit>
#include <utility>

namespace lockstep {
namespace {

/// Returns a bit mask of the 64-byte lines of `page` that hold any of the first `bytes` of an arena.
std::uint64_t lines_below(std::uint64_t bytes, std::uint64_t page) {
  return line_mask(0, std::min(page_bytes, bytes - page * page_bytes));
}

}  // namespace

LineHashes::LineHashes(std::uint64_t used_bytes) {
  reserve(used_bytes);
  for (std::uint64_t page = 0; page < page_count(used_bytes); ++page) {
    pages_[page].dirty_lines = lines_below(used_bytes, page);
    dirty_pages_[dirty_count_++] = static_cast<std::uint32_t>(page);
  }
}

void LineHashes::reserve(std::uint64_t bytes) {
  pages_.reserve(page_count(bytes));
  dirty_pages_.reserve(page_count(bytes));
}

std::span<const std::uint32_t> LineHashes::update(const std::byte* memory) {
  // Prefetch distance in pages. Much of the changed data has left the CPU cache since it was written.
  constexpr std::size_t lookahead = 8;
  const std::span<const std::uint32_t> dirty(dirty_pages_.data(), std::exchange(dirty_count_, 0));
  for (std::size_t i = 0; i < dirty.size(); ++i) {
    if (i + 2 * lookahead < dirty.size()) __builtin_prefetch(&pages_[dirty[i + 2 * lookahead]]);
    if (i + lookahead < dirty.size()) {
      const std::byte* const later = memory + dirty[i + lookahead] * page_bytes;
      const std::uint64_t lines = pages_[dirty[i + lookahead]].dirty_lines;
      __builtin_prefetch(later + static_cast<std::size_t>(std::countr_zero(lines)) * dirty_line_bytes);
      __builtin_prefetch(later + static_cast<std::size_t>(63 - std::countl_zero(lines)) * dirty_line_bytes);
    }
    PageState& state = pages_[dirty[i]];
    const std::uint64_t offset = dirty[i] * page_bytes;
    const Digest added = hash_lines(memory + offset, offset, std::exchange(state.dirty_lines, 0));
    state.checksum += added.low;
    sum_ += added;
  }
  return dirty;
}

std::uint64_t LineHashes::checksum_error(std::span<const std::byte> memory, std::uint64_t page) const {
  const std::uint64_t clean = lines_below(memory.size(), page) & ~pages_[page].dirty_lines;
  return hash_lines(&memory[page * page_bytes], page * page_bytes, clean).low - pages_[page].checksum;
}

void LineHashes::absorb_error(std::span<const std::byte> memory, std::uint64_t page) {
  const std::uint64_t error = checksum_error(memory, page);
  pages_[page].checksum += error;
  sum_.low += error;
}

}  // namespace lockstep
