// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A ShadowImage holds the bytes that an actor's image must have if every write passed the write barrier. A byte that
/// the running handler has declared may have any value. Not thread-safe.

#include <cstdint>
#include <optional>
#include <vector>

#include "lockstep/detail/arena.hpp"

namespace lockstep {

class ShadowImage {
 public:
  /// Copies the whole image. Call only between handlers.
  void assign(const Arena& arena);
  /// Notes that the runtime changes a range between handlers.
  void invalidate(std::uint64_t offset, std::uint64_t bytes) { stale_.push_back({offset, bytes}); }
  /// Copies the invalidated ranges and those that the last handler touched, and ends that handler's declarations.
  void refresh(const Arena& arena);

  void declare(std::uint64_t offset, std::uint64_t bytes);
  /// Ends the declaration of a range that is contiguous in memory, and copies its bytes.
  void release(const Arena& arena, std::uint64_t offset, std::uint64_t bytes);
  [[nodiscard]] bool is_declared(std::uint64_t offset) const {
    return offset < declared_.size() && declared_[offset] != 0;
  }

  /// Reverts the undeclared changes to a range of the arena. Returns the offset of the first changed byte.
  [[nodiscard]] std::optional<std::uint64_t> revert(const Arena& arena, std::uint64_t offset, std::uint64_t bytes);
  /// Like revert(), for the memory in and around the ranges that the running handler has declared or released.
  [[nodiscard]] std::optional<std::uint64_t> revert_nearby(const Arena& arena);
  /// Makes revert_nearby() also compare a range that is not declared.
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

  std::vector<std::byte> expected_;     // A whole number of lines. Zero after the end of the image.
  std::vector<std::uint8_t> declared_;  // 0 or 1 for each byte.
  std::vector<bool> is_touched_;        // For each line: whether it is in touched_lines_.
  std::vector<std::uint64_t> touched_lines_;
  std::vector<Range> stale_;
};

}  // namespace lockstep
