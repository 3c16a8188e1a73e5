// SPDX-License-Identifier: Apache-2.0
#include "journal/read/preallocated.hpp"

#include <fmt/format.h>

#include <algorithm>

#include "journal/format/directory.hpp"
#include "journal/read/anchors.hpp"
#include "journal/read/corrupt_header.hpp"
#include "journal/read/segment_scan.hpp"

namespace lockstep {
namespace {

/// Returns true if the writer certainly never finished the segment: it ends in zeros or a torn write, not a SEAL block.
bool is_provably_unsealed(BlockStream& segment, const HardState& state) {
  JournalPosition position;
  for (bool first = true;; first = false) {
    const BlockExamination block = segment.examine();
    if (block.verdict == BlockVerdict::newer) return false;
    if (block.verdict != BlockVerdict::valid) {
      ScanContext context;
      context.durable_index = known_durable(state);
      const TailClass tail = classify_end(segment, block, position, context).tail;
      return tail == TailClass::clean || tail == TailClass::torn;
    }
    if (block.header->type == BlockType::seal) return false;
    if (first) position = position_before(*block.header);
    if (!is_ignorable(block.header->type)) position = position_following(position, block);
    segment.accept(block);
  }
}

Finding check_preallocated_segment(const PreallocationDefect& flaw, const HardState& state, const JournalPosition& last,
                                   bool never_used) {
  Finding finding{flaw.file, 0, 0, last.index + 1, never_used ? TailClass::torn : flaw.if_used, flaw.cause};
  const std::uint64_t durable = known_durable(state);
  if (!never_used && durable > last.index) {
    finding.tail = TailClass::corrupt;
    finding.evidence += fmt::format("; batch {} was durable but is not in an earlier segment", durable);
  } else if (finding.tail == TailClass::torn) {
    finding.evidence += "; the segment was preallocated and never used, and startup recreates it";
  } else if (finding.tail == TailClass::ambiguous) {
    finding.evidence += "; the previous segment is finished, so this segment may have held batches";
  }
  return finding;
}

}  // namespace

Result<std::size_t> count_used(Disk& disk, const std::string& directory, std::span<const std::uint64_t> ids,
                               const HardState& state) {
  BlockStream segment(disk);
  std::size_t used = ids.size();
  for (; used > 0; --used) {
    LOCKSTEP_TRY(open_past_header(segment, disk, directory, ids[used - 1], state));
    if (holds_block(segment)) break;
  }
  if (used == ids.size() || ids[used] > state.newest_segment_id) return used;
  BlockStream next(disk);
  LOCKSTEP_TRY(next.open(directory + "/" + segment_name(ids[used])));
  if (is_blank(next) || (used > 0 && is_provably_unsealed(segment, state))) return used;
  return used + 1;
}

std::optional<PreallocationDefect> preallocation_defect(BlockStream& segment, std::uint64_t id,
                                                        const HardState& state) {
  const SegmentHeader& header = segment.header();
  const auto flaw = [&](std::string cause, TailClass if_used) {
    return PreallocationDefect{id, segment.path(), std::move(cause), if_used};
  };
  if (segment.header_known() && (header.segment_id != id || header.cluster_id != state.cluster_id))
    return flaw("the header belongs to another segment or cluster", TailClass::corrupt);
  if (!is_blank(segment)) return flaw("the segment contains data but no valid block", TailClass::ambiguous);
  const auto& defect = segment.header_defect();
  if (segment.is_short_file() && (!defect || segment.header_restored()))
    return flaw("the file is shorter than its allocated size", TailClass::ambiguous);
  if (defect)
    return flaw(std::string(defect->cause), segment.header_restored() ? TailClass::torn : TailClass::ambiguous);
  return std::nullopt;
}

PreallocationDefect missing_preallocated(const std::string& directory, std::uint64_t id, const HardState& state) {
  return {id, directory + "/" + segment_name(id),
          fmt::format("the segment is missing; the hard state lists segments {} to {}", state.oldest_segment_id,
                      state.newest_segment_id),
          TailClass::corrupt};
}

std::vector<Finding> check_preallocated_segments(std::vector<PreallocationDefect> defects, const HardState& state,
                                                 const UsedEnd& end) {
  std::ranges::sort(defects, {}, &PreallocationDefect::segment_id);
  std::vector<Finding> findings;
  for (const PreallocationDefect& flaw : defects) {
    // True if an intact, blank segment lies between the journal's end and this one. Segments are used in order, so this
    // one was then never used either.
    const bool after_blank = flaw.segment_id - end.segment_id - 1 > findings.size();
    const bool never_used = end.unsealed || after_blank || flaw.segment_id > state.newest_segment_id;
    findings.push_back(check_preallocated_segment(flaw, state, end.position, never_used));
  }
  return findings;
}

}  // namespace lockstep
