// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Identifies preallocated segments and decides whether a corrupt or missing one implies data loss. Read-only.
///
/// The writer uses a segment only after the hard state lists it and the previous segment's final (SEAL) block is
/// durable. A segment that is unlisted or follows an unfinished one therefore holds no acknowledged data, and startup
/// recreates it. If the previous segment is finished, only the file's contents can prove that it was unused.

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "journal/format/hard_state.hpp"
#include "journal/read/block_stream.hpp"
#include "journal/read/tail_classification.hpp"

namespace lockstep {

struct PreallocationDefect {
  std::uint64_t segment_id = 0;
  std::string file;
  std::string cause;
  /// Severity of the defect if the writer may have started this segment. `torn` (harmless) if it is provably unused.
  TailClass if_used = TailClass::corrupt;
};

/// Returns how many of the ascending `ids` were used: all up to the last segment with a block. The next segment also
/// counts if it holds nonzero data and the writer may have finished its predecessor.
[[nodiscard]] Result<std::size_t> count_used(Disk& disk, const std::string& directory,
                                             std::span<const std::uint64_t> ids, const HardState& state);

/// Validates an open, unused segment. Returns the defect, if any.
[[nodiscard]] std::optional<PreallocationDefect> preallocation_defect(BlockStream& segment, std::uint64_t id,
                                                                      const HardState& state);
[[nodiscard]] PreallocationDefect missing_preallocated(const std::string& directory, std::uint64_t id,
                                                       const HardState& state);

/// The end of the used segments.
struct UsedEnd {
  std::uint64_t segment_id = 0;  ///< Last used segment.
  JournalPosition position;
  bool unsealed = false;  ///< The segment's final (SEAL) block was certainly never durable.
};
/// Classifies the defects of the segments after `end`.
[[nodiscard]] std::vector<Finding> check_preallocated_segments(std::vector<PreallocationDefect> defects,
                                                               const HardState& state, const UsedEnd& end);

}  // namespace lockstep
