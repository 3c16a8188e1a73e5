// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Determines whether a batch was later truncated. Truncation appends a TRUNCATE block instead of erasing batches, so
/// LookAhead reads ahead (usually a few blocks) until a block discards the batch or records it as committed. A running
/// node can still truncate an uncommitted batch afterwards. Single-threaded.

#include <compare>
#include <string>
#include <vector>

#include "journal/read/block_stream.hpp"

namespace lockstep {

struct BlockLocation {
  std::uint64_t segment_id = 0;
  std::uint64_t offset = 0;
  auto operator<=>(const BlockLocation&) const = default;
};

class LookAhead {
 public:
  /// Starts at the first block of `segment_id`.
  LookAhead(Disk& disk, std::string directory, std::uint64_t segment_id)
      : disk_(&disk), directory_(std::move(directory)), segment_(disk), segment_id_(segment_id - 1) {}

  /// Returns true if batch `index`, stored at `batch`, was truncated. Calls must be in ascending journal order.
  [[nodiscard]] bool is_truncated(BlockLocation batch, std::uint64_t index);
  /// Returns an error if the last is_truncated() result may be wrong, because a later block is corrupt and could have
  /// been a TRUNCATE block.
  [[nodiscard]] const std::optional<Error>& corruption_ahead() const { return corruption_ahead_; }

 private:
  struct Truncate {
    BlockLocation at;
    std::uint64_t last_index = 0;  ///< Index of the last batch that the truncation keeps.
  };
  struct Corruption {
    BlockLocation at;
    /// Commit index known before the corrupt block. That block cannot have truncated batches up to this index.
    std::uint64_t commit_index = 0;
    Error error;
  };

  /// Advances by one block. Returns false at the end of the journal.
  [[nodiscard]] bool step();
  [[nodiscard]] bool open_next();
  [[nodiscard]] bool skip_corrupt_block(const BlockExamination& bad);

  Disk* disk_;
  std::string directory_;
  BlockStream segment_;
  std::uint64_t segment_id_;
  bool exhausted_ = true;  ///< The open segment has no more blocks to read, or no segment is open.
  BlockLocation end_;      ///< Where the journal last ended. Cached to avoid rescanning the unused rest of the segment.
  std::uint64_t commit_index_ = 0;
  std::vector<Truncate> truncates_;
  std::vector<Corruption> corruptions_;
  std::optional<Error> corruption_ahead_;
};

}  // namespace lockstep
