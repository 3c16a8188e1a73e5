// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The engine's in-memory copy of the log, contiguous from first_index(). Used to build AppendRequests and to look up
/// terms and memberships. Not thread-safe.

#include <deque>
#include <span>

#include "cluster/consensus/entry.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::consensus {

class DescriptorLog {
 public:
  [[nodiscard]] Index first_index() const { return first_; }
  /// Returns first_index() - 1 if the log is empty.
  [[nodiscard]] Index last_index() const { return last_; }
  [[nodiscard]] bool holds(Index index) const { return index >= first_ && index <= last_index(); }
  [[nodiscard]] const Entry& at(Index index) const {
    LOCKSTEP_ASSERT(holds(index), "index must be within the log");
    return index == last_ ? entries_.back() : entries_[index - first_];
  }

  /// Replaces the suffix starting at `index` with `entries`. Requires index <= last_index() + 1.
  void replace_from(Index index, std::span<const Entry> entries);
  /// Discards entries up to and including `index`.
  void drop_through(Index index);
  /// Clears the log. The next entry gets index `first`.
  void reset(Index first);

 private:
  Index first_ = 1;
  Index last_ = 0;
  std::deque<Entry> entries_;
};

}  // namespace lockstep::consensus
