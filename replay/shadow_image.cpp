// SPDX-License-Identifier: Apache-2.0
#include "replay/shadow_image.hpp"

#include <algorithm>
#include <cstring>

#include "base/aligned_buffer.hpp"

namespace lockstep {

void ShadowImage::assign(const Arena& arena) {
  expected_.clear();
  declared_.clear();
  is_touched_.clear();
  touched_lines_.clear();
  stale_.clear();
  copy(arena, {0, arena.image().size()});
}

void ShadowImage::refresh(const Arena& arena) {
  for (const std::uint64_t line : touched_lines_) {
    is_touched_[line] = false;
    std::memset(&declared_[line * line_bytes], 0, line_bytes);
    // A rollback may have shrunk the arena, and copy() stops at the arena's end. Zero the line first, so that no old
    // bytes remain past that end.
    std::memset(&expected_[line * line_bytes], 0, line_bytes);
    copy(arena, {line * line_bytes, line_bytes});
  }
  touched_lines_.clear();
  for (const Range& range : stale_) copy(arena, range);
  stale_.clear();
  copy(arena, {0, sizeof(ArenaHeader)});
}

void ShadowImage::declare(std::uint64_t offset, std::uint64_t bytes) {
  touch(offset, bytes, true);
}

void ShadowImage::release(const Arena& arena, std::uint64_t offset, std::uint64_t bytes) {
  touch(offset, bytes, false);
  copy(arena, {offset, bytes});
}

std::optional<std::uint64_t> ShadowImage::revert(const Arena& arena, std::uint64_t offset, std::uint64_t bytes) {
  const std::uint64_t end = std::min(offset + bytes, arena.header().high_water_bytes);
  cover(end);
  std::optional<std::uint64_t> first;
  while (offset < end && (offset = find_flag(offset, end, false)) < end) {
    const std::span<std::byte> actual = arena.piece_at(offset);
    const std::byte* const expected = &expected_[offset];
    const std::uint64_t count = find_flag(offset, std::min(end, offset + actual.size()), true) - offset;
    if (std::memcmp(actual.data(), expected, count) != 0) {
      const auto equal_bytes = std::mismatch(expected, expected + count, actual.data()).first - expected;
      if (!first) first = offset + static_cast<std::uint64_t>(equal_bytes);
      std::memcpy(actual.data(), expected, count);
    }
    offset += count;
  }
  return first;
}

std::optional<std::uint64_t> ShadowImage::revert_nearby(const Arena& arena) {
  for (const std::uint64_t line : touched_lines_) {
    if (const auto first = revert(arena, line == 0 ? 0 : (line - 1) * line_bytes, 3 * line_bytes)) return first;
  }
  return std::nullopt;
}

void ShadowImage::cover(std::uint64_t end) {
  if (end <= expected_.size()) return;
  expected_.resize(round_up(end, line_bytes));
  declared_.resize(expected_.size());
  is_touched_.resize(expected_.size() / line_bytes);
}

void ShadowImage::touch(std::uint64_t offset, std::uint64_t bytes, bool declared) {
  suspect(offset, bytes);
  std::memset(&declared_[offset], declared ? 1 : 0, bytes);
}

void ShadowImage::suspect(std::uint64_t offset, std::uint64_t bytes) {
  cover(offset + bytes);
  for (std::uint64_t line = offset / line_bytes; line * line_bytes < offset + bytes; ++line) {
    if (!is_touched_[line]) touched_lines_.push_back(line);
    is_touched_[line] = true;
  }
}

/// Updates the copy with the arena's current bytes in `range`, ignoring any part beyond the arena's used size. The
/// bytes must be contiguous in memory.
void ShadowImage::copy(const Arena& arena, Range range) {
  const std::uint64_t end = std::min(range.offset + range.bytes, arena.header().high_water_bytes);
  if (range.offset >= end) return;
  cover(end);
  std::memcpy(&expected_[range.offset], arena.at_offset(range.offset), end - range.offset);
}

/// Returns the first byte in [begin, end) that the handler has declared as writable or, if `declared` is false, the
/// first that it has not. Returns `end` if there is none.
std::uint64_t ShadowImage::find_flag(std::uint64_t begin, std::uint64_t end, bool declared) const {
  const auto* const flag =
      static_cast<const std::uint8_t*>(std::memchr(&declared_[begin], declared ? 1 : 0, end - begin));
  return flag == nullptr ? end : static_cast<std::uint64_t>(flag - declared_.data());
}

}  // namespace lockstep
