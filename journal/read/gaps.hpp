// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the ranges of batches missing from a corrupt journal, so that they can be fetched from a peer. An empty range
/// means that only metadata (a non-batch block or segment header) is corrupt and can be rebuilt locally. Concurrent
/// writes may be misreported as gaps. Read-only, blocking and single-threaded.

#include <optional>
#include <string>
#include <vector>

#include "journal/format/hard_state.hpp"
#include "journal/read/block_stream.hpp"

namespace lockstep {

struct Gap {
  /// State of the segment header. The segment's blocks are validated separately.
  enum class Header : std::uint8_t {
    valid,
    restored,  ///< The header is corrupt but its original bytes are known. Repair rewrites only the header.
    /// The header is lost. Repair rewrites the whole segment, because each block's checksum depends on the header.
    derived,
  };

  std::uint64_t segment_id = 0;  ///< The segment to repair.
  JournalPosition before;        ///< Position before the first missing batch.
  std::uint64_t last_index = 0;  ///< Index of the last missing batch; a lower bound if the gap's end is unknown.
  /// Chain hash at last_index, taken from the block after the gap. Unset if the gap extends to the end of the journal.
  std::optional<Digest> chain;
  /// Raft term of the first batch after the gap, or 0. No batch that fills the gap may have a higher term.
  std::uint64_t term_after = 0;
  /// Position and segment of the last batch known to be committed before the gap (index 0 if none). Later batches
  /// cannot be trusted, because the lost blocks might have recorded their truncation.
  JournalPosition committed;
  std::uint64_t committed_segment_id = 0;
  std::string cause;
  Header header = Header::valid;
  /// True if this gap is invalid data at the end of the journal that might have been acknowledged. Recovery normally
  /// handles such a tail itself. The tail is reported as a gap if the same segment has an earlier gap, because
  /// repairing that gap would rewrite the segment and silently drop the tail.
  bool is_uncertain = false;
  /// True if the missing batches were pruned and no usable snapshot covers them. find_gaps() never sets this flag.
  bool lacks_snapshot = false;

  [[nodiscard]] bool lacks_batches() const { return !chain || last_index > before.index; }
};

/// Returns the ranges of missing batches in order. Invalid data at the end of the journal counts as a gap only if it is
/// known to have been durable, or in the case described at Gap::is_uncertain. If the scan finds no gap, the uncommitted
/// batches are checked too: they count as missing if their chain hash contradicts the snapshot, hard state or hash log.
[[nodiscard]] Result<std::vector<Gap>> find_gaps(Disk& disk, const std::string& directory);

}  // namespace lockstep
