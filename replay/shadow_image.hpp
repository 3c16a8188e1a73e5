// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A ShadowImage is a copy of an actor's memory, used to detect writes that bypass the write barrier. A handler
/// "declares" a range to the write barrier before writing it. Declared bytes may have any value, and all other bytes
/// must equal the copy. Not thread-safe.

#include <cstdint>
#include <optional>
#include <vector>

#include "lockstep/detail/arena.hpp"

namespace lockstep {

class ShadowImage {
 public:
  /// Replaces the copy with the arena's current contents. Call only between handlers.
  void assign(const Arena& arena);
  /// Tells the next refresh() to copy this range again, because the framework has changed it between handlers.
  void invalidate(std::uint64_t offset, std::uint64_t bytes) { stale_.push_back({offset, bytes}); }
  /// Brings the copy up to date before the next handler. Copies the invalidated ranges and those that the last handler
  /// touched. Afterwards, no range is declared as writable.
  void refresh(const Arena& arena);

  void declare(std::uint64_t offset, std::uint64_t bytes);
  /// Marks a range as no longer writable and updates the copy with its current bytes, so that any later write to it is
  /// detected. The range must be contiguous in memory.
  void release(const Arena& arena, std::uint64_t offset, std::uint64_t bytes);
  [[nodiscard]] bool is_declared(std::uint64_t offset) const {
    return offset < declared_.size() && declared_[offset] != 0;
  }

  /// Finds and undoes writes that bypassed write tracking. Compares a range of the arena with this object's copy, and
  /// restores each changed byte that was not declared as writable. Returns the offset of the first such byte, if any.
  [[nodiscard]] std::optional<std::uint64_t> revert(const Arena& arena, std::uint64_t offset, std::uint64_t bytes);
  /// Like revert(), but checks only the memory in and near the ranges that the running handler has declared as writable
  /// or has freed.
  [[nodiscard]] std::optional<std::uint64_t> revert_nearby(const Arena& arena);
  /// Makes revert_nearby() also check this range for undeclared writes.
  void suspect(std::uint64_t offset, std::uint64_t bytes);

 private:
  static constexpr std::uint64_t line_bytes = 256;
  struct Range {
    std::uint64_t offset;
    std::uint64_t bytes;
  };

  void cover(std::uint64_t end);
  void touch(std::uint64_t offset, std::uint64_t bytes, bool declared);
  void copy(const Arena& arena, Range range);
  [[nodiscard]] std::uint64_t find_flag(std::uint64_t begin, std::uint64_t end, bool declared) const;

  std::vector<std::byte> expected_;     // The copy, padded with zeros to a multiple of line_bytes.
  std::vector<std::uint8_t> declared_;  // For each byte, 1 if the handler may write it, and otherwise 0.
  std::vector<bool> is_touched_;        // For each chunk of line_bytes: whether touched_lines_ lists it.
  std::vector<std::uint64_t> touched_lines_;
  std::vector<Range> stale_;
};

}  // namespace lockstep
