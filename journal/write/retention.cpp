// SPDX-License-Identifier: Apache-2.0
#include "journal/write/retention.hpp"

#include <ranges>

#include "journal/format/directory.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/read/block_stream.hpp"
#include "journal/read/segment_scan.hpp"

namespace lockstep {

Result<std::uint64_t> first_batch_to_keep(Disk& disk, const std::string& directory, const Retention& retention,
                                          std::int64_t now_ns) {
  const auto state = LOCKSTEP_TRY(load_hard_state(disk, directory));
  auto files = LOCKSTEP_TRY(list_journal(disk, directory));
  std::uint64_t bytes = 0;
  std::uint64_t keep_from = 0;
  // Iterate from newest to oldest. A segment's first block tells at which batch and time the previous segment ended.
  for (const std::uint64_t id : std::ranges::reverse_view(files.segments)) {
    if (id < state.oldest_segment_id) break;
    BlockStream segment(disk);
    LOCKSTEP_TRY(segment.open(directory + "/" + segment_name(id)));
    if (is_blank(segment)) continue;
    const BlockExamination first = segment.examine();
    if (first.verdict != BlockVerdict::valid) return keep_from;
    const JournalPosition before = position_before(*first.header);
    bytes += segment.file_bytes();
    keep_from = before.index + 1;
    const bool next_is_too_old = retention.max_age_ns != 0 && now_ns - before.time_ns > retention.max_age_ns;
    if (bytes >= retention.max_bytes || next_is_too_old) return keep_from;
  }
  return 0;
}

}  // namespace lockstep
