// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lists the objects whose padding a handler may have written, so that it can be zeroed before the arena is hashed
/// (padding.hpp). Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <vector>

#include "lockstep/detail/arena_view.hpp"

namespace lockstep {

/// Zeroes the padding of consecutive objects of one type.
using ClearPadding = void (*)(std::byte* first, std::size_t count);

class PaddingNotes {
 public:
  [[nodiscard]] bool empty() const { return notes_.empty(); }
  /// Notes `count` objects that start at an offset of the arena.
  void add(std::uint64_t offset, std::size_t count, ClearPadding clear) { append({offset, count, clear}); }
  /// Cancels the earlier notes in a block.
  void forget(std::uint64_t offset, std::uint64_t block_bytes) { append({offset, block_bytes, nullptr}); }
  /// Zeroes the noted padding, and removes all notes.
  void apply(const ArenaView& arena);
  void discard() { notes_.clear(); }

 private:
  /// A call of add(), or of forget() if `clear` is null. `count` is then the size of the block.
  struct Note {
    std::uint64_t offset;
    std::uint64_t count;
    ClearPadding clear;
    std::size_t order = 0;
  };

  void append(const Note& note);
  void drop_forgotten();

  std::vector<Note> notes_;
};

}  // namespace lockstep
