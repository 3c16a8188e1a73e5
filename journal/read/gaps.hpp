// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Holes: what is missing in a damaged journal, as ranges of batches between sound ones, so that it can be asked for
/// from somebody who has it. A hole without a batch in it is damage of what can be derived again: a SEAL, a MARK, a
/// schema, a segment's header. Reads only; what a process writes meanwhile may be taken for a hole. One
/// thread, blocking.

#include <optional>
#include <string>
#include <vector>

#include "journal/format/hard_state.hpp"
#include "journal/read/block_stream.hpp"

namespace lockstep {

struct Gap {
  /// Whether it is the segment's header that is damaged, and what is known of it; the blocks behind are judged by
  /// themselves.
  enum class Header : std::uint8_t {
    valid,
    restored,  ///< bit for bit: only the header is to be written
    derived,   ///< the segment is to be written anew, since its first block names the lost header's checksum
  };

  std::uint64_t segment_id = 0;  ///< the segment that is to be made whole
  JournalPosition before;        ///< what the first missing batch follows from
  std::uint64_t last_index = 0;  ///< of the last missing batch; at least that when the end is not known
  /// The chain at last_index, as what is behind the hole has it; nothing when the history's end is gone.
  std::optional<Digest> chain;
  std::uint64_t term_after = 0;  ///< consensus' own, of the first batch behind it
  /// The last batch before it that a block before it calls committed, and the segment it is in; index 0: none does.
  /// What is between may have lost an election.
  JournalPosition committed;
  std::uint64_t committed_segment_id = 0;
  std::string cause;
  Header header = Header::valid;
  /// The history's end, of which nobody can tell whether it was acknowledged: a hole since mending another one writes
  /// its segment anew, and would cut it without a word.
  bool is_doubted = false;

  [[nodiscard]] bool lacks_batches() const { return !chain || last_index > before.index; }
};

/// In order. A tail that was never acknowledged is no hole, nor is one alone that may not have been: a start judges it.
/// Where nothing is missing, and a member's history is not the one that was known, its end is one, from behind what was
/// committed.
[[nodiscard]] Result<std::vector<Gap>> find_gaps(Disk& disk, const std::string& directory);

}  // namespace lockstep
