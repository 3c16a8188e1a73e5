// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps the hash of an arena up to date (base/state_digest.hpp). The hash is a sum, so a step changes it by the terms
/// of the new bytes, less those of the old ones in the undo log. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <span>

#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/undo_log.hpp"

namespace lockstep {

/// The hash of one page of an arena, and its weight in the arena's hash.
struct PageHash {
  HashSum sum = 0;
  std::uint64_t weight = 1;

  /// Sets the weights of the pages from number `first` on.
  static void set_weights(std::span<PageHash> pages, std::uint64_t first = 0);
};

/// In each function, `base` is the start of the arena, which must be contiguous.
class ArenaHash {
 public:
  /// `pages` has one element for each page of the arena, and `sum` is their weighted sum.
  void attach(HashSum* sum, PageHash* pages) {
    sum_ = sum;
    pages_ = pages;
  }
  [[nodiscard]] HashSum sum() const { return *sum_; }
  void move_sum(HashSum& sum) { sum_ = &sum; }

  /// Applies the changes in a log that has entries, and none of zeros. With `copies`, also copies the new units of each
  /// entry to `copy`, and returns the end of that copy. The caller must clear the log.
  template <bool copies>
  std::byte* add_log_without_zeros(const std::byte* base, UndoLog& log, std::byte* copy);
  /// Applies the changes in any log. The caller must clear it.
  void add_log(const std::byte* base, UndoLog& log);
  /// Adds a range of offsets that held zeros.
  void add_former_zeros(const std::byte* base, std::uint64_t begin, std::uint64_t end);
  /// Removes bytes that are about to become zeros. They start at `offset`, and lie in one page.
  void remove(std::span<const std::byte> bytes, std::uint64_t offset);

 private:
  template <bool copies>
  void add_entry(const std::byte* base, UndoLog& log, const UndoLog::Entry& entry, std::byte* copy);
  void add_long_log(const std::byte* base, UndoLog& log);
  void add_log_with_zeros(const std::byte* base, UndoLog& log);

  HashSum* sum_ = nullptr;
  PageHash* pages_ = nullptr;
};

}  // namespace lockstep
