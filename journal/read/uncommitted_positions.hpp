// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Tracks the end positions of the last committed batch and all later batches. A Raft log truncation recorded in the
/// journal (a TRUNCATE block) is valid only if it targets one of them. Single-threaded.

#include <cstdint>
#include <deque>
#include <optional>
#include <string_view>

#include "journal/format/batch.hpp"

namespace lockstep {

class UncommittedPositions {
 public:
  void start(const JournalPosition& before);
  /// Call for each batch read from the journal. `position` is the end of the batch, and `commit_index` is the Raft
  /// commit index that was stored with it.
  void pass(const JournalPosition& position, std::uint64_t commit_index);
  /// Returns the reason why `target` is not a valid truncation point, if any.
  [[nodiscard]] std::optional<std::string_view> defect_of(const JournalPosition& target) const;
  void rewind_to(const JournalPosition& target);

 private:
  std::deque<JournalPosition> positions_;  // Valid truncation targets, ascending.
  /// True if batches that precede the scanned range may still be uncommitted, so that a truncation may go back to
  /// before that range.
  bool begins_open_ = false;
};

}  // namespace lockstep
