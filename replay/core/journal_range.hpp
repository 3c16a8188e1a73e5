// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Parses command-line ranges of sequence numbers: "N", "A..B" (half-open), "A..end" and "-1000..end".

#include <cstdint>
#include <string>
#include <string_view>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep {

struct SeqRange {
  std::uint64_t first = 1;
  std::uint64_t last = UINT64_MAX;  ///< Inclusive.
  [[nodiscard]] bool contains(std::uint64_t seq) const { return seq >= first && seq <= last; }
};

/// Parses a range of sequence numbers, such as "5..9" or "-10..end". Negative bounds count back from `last_seq`, the
/// end of the journal. Empty text selects all records.
[[nodiscard]] Result<SeqRange> parse_seq_range(std::string_view text, std::uint64_t last_seq);

/// Limits `range` to the records of a journal with `since` <= timestamp < `until`. An empty bound is ignored.
/// Fails, and states the times that the journal covers, if no record remains.
[[nodiscard]] Result<SeqRange> limit_to_times(SeqRange range, const std::string& since, const std::string& until,
                                              Disk& disk, const std::string& directory);

}  // namespace lockstep
