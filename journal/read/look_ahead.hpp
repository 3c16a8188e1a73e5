// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LookAhead: which batches of a cluster's member were taken back. The order to do so, a TRUNCATE, stands behind them,
/// so a reader has to know what is further on: as far as to a block that calls the batch committed, for then it never
/// is. As a rule that is a few blocks. Of a live journal an order may still come. One thread.

#include <compare>
#include <string>
#include <vector>

#include "journal/read/block_stream.hpp"

namespace lockstep {

struct BlockPlace {
  std::uint64_t segment_id = 0;
  std::uint64_t offset = 0;
  auto operator<=>(const BlockPlace&) const = default;
};

class LookAhead {
 public:
  /// From the first block of that segment on.
  LookAhead(Disk& disk, std::string directory, std::uint64_t segment_id)
      : disk_(&disk), directory_(std::move(directory)), segment_(disk), segment_id_(segment_id - 1) {}

  /// Whether the batch with that index, whose block stands there, was taken back. Places ascend from call to call.
  [[nodiscard]] bool takes_back(BlockPlace batch, std::uint64_t index);
  /// Damage between the batch last asked for and what calls it committed: it may hide that it was taken back.
  [[nodiscard]] const std::optional<Error>& doubt() const { return doubt_; }

 private:
  struct Truncate {
    BlockPlace at;
    std::uint64_t last_index = 0;  ///< what is before it, with a higher index, is taken back
  };
  struct Corruption {
    BlockPlace at;
    std::uint64_t commit_index = 0;  ///< as it was known before
    Error error;
  };

  /// Goes on by a block; false at the end.
  [[nodiscard]] bool step();
  [[nodiscard]] bool open_next();
  [[nodiscard]] bool pass(const BlockExamination& bad);

  Disk* disk_;
  std::string directory_;
  BlockStream segment_;
  std::uint64_t segment_id_;
  bool is_passed_ = true;  ///< the open segment has nothing more; or none is open yet
  BlockPlace end_;         ///< where the journal was last found to end: judging reads the rest of the segment
  std::uint64_t commit_index_ = 0;
  std::vector<Truncate> truncates_;
  std::vector<Corruption> corruptions_;
  std::optional<Error> doubt_;
};

}  // namespace lockstep
