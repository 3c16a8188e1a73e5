// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Identifies preallocated segments and decides whether a corrupt or missing one implies data loss. Read-only.
///
/// The writer starts using a segment only after the hard state lists it and the previous segment is finished, that is,
/// ends in a durable SEAL block. A segment that is unlisted or follows an unfinished one therefore holds no
/// acknowledged data, and startup recreates it. For a segment that follows a finished one, only its own contents can
/// prove that it was unused.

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
  /// How to classify the defect if the previous segment is finished, so that the writer may have started using this
  /// one. `torn` means harmless: the file is known to have held no batches.
  TailClass if_used = TailClass::corrupt;
};

/// Returns how many of the segments in `ids` (ascending) were written to. The remaining ones are only preallocated. All
/// segments up to the last one with a valid block count as written to. So does the next segment, if it holds nonzero
/// data and the writer could have advanced to it.
[[nodiscard]] Result<std::size_t> count_used(Disk& disk, const std::string& directory,
                                             std::span<const std::uint64_t> ids, const HardState& state);

/// Validates an open, unused segment. Returns the defect, if any.
[[nodiscard]] std::optional<PreallocationDefect> preallocation_defect(BlockStream& segment, std::uint64_t id,
                                                                      const HardState& state);
[[nodiscard]] PreallocationDefect missing_preallocated(const std::string& directory, std::uint64_t id,
                                                       const HardState& state);

/// Describes the last segment that was written to. Only preallocated segments follow it.
struct UsedEnd {
  std::uint64_t segment_id = 0;
  JournalPosition position;
  /// True if this segment is known to have been left unfinished. The later segments then cannot have held any data.
  bool unsealed = false;
};
/// Decides for each corrupt or missing preallocated segment whether data might have been lost.
[[nodiscard]] std::vector<Finding> check_preallocated_segments(std::vector<PreallocationDefect> defects,
                                                               const HardState& state, const UsedEnd& end);

}  // namespace lockstep
