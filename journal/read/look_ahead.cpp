// SPDX-License-Identifier: Apache-2.0
#include "journal/read/look_ahead.hpp"

#include <algorithm>

#include "journal/format/directory.hpp"
#include "journal/read/segment_scan.hpp"
#include "journal/read/tail_classification.hpp"

namespace lockstep {

bool LookAhead::is_truncated(BlockLocation batch, std::uint64_t index) {
  while (commit_index_ < index && step()) {
  }
  std::erase_if(truncates_, [&](const Truncate& truncate) { return truncate.at < batch; });
  std::erase_if(corruptions_, [&](const Corruption& corruption) { return corruption.at < batch; });
  const bool is_uncertain = !corruptions_.empty() && corruptions_.front().commit_index < index;
  corruption_ahead_ = is_uncertain ? std::optional(corruptions_.front().error) : std::nullopt;
  return std::ranges::any_of(truncates_, [&](const Truncate& truncate) { return truncate.last_index < index; });
}

bool LookAhead::step() {
  if (exhausted_ && !open_next()) return false;
  const BlockExamination block = segment_.examine_current();
  if (block.verdict != BlockVerdict::valid) return skip_corrupt_block(block);
  const BlockHeader& header = *block.header;
  if (header.type == BlockType::truncate)
    if (const auto target = parse_truncate(block.payload))
      truncates_.push_back({{segment_id_, segment_.offset()}, target->index});
  if (!is_ignorable(header.type)) commit_index_ = std::max(commit_index_, header.commit_index);
  exhausted_ = header.type == BlockType::seal;
  segment_.accept(block);
  return true;
}

bool LookAhead::open_next() {
  const auto files = list_journal(*disk_, directory_);
  if (!files) return false;
  for (const std::uint64_t id : files->segments) {
    if (id <= segment_id_) continue;
    BlockStream next(*disk_);
    if (!next.open(directory_ + "/" + segment_name(id)) || !next.header_known()) continue;
    segment_ = std::move(next);
    segment_id_ = id;
    exhausted_ = false;
    return true;
  }
  return false;
}

/// Skips a corrupt block so that the search for log truncations can continue. Returns false at the end of the journal.
bool LookAhead::skip_corrupt_block(const BlockExamination& bad) {
  const BlockLocation here{segment_id_, segment_.offset()};
  EndClassification end;
  if (here != end_) {
    BlockStream next(*disk_);
    ScanContext context;
    context.later_segment_has_blocks = next.open(directory_ + "/" + segment_name(segment_id_ + 1)) && holds_block(next);
    end = classify_end(segment_, bad, {}, context);
  }
  // Reread the block: a concurrent writer may have completed it.
  segment_.refresh();
  if (segment_.examine().verdict == BlockVerdict::valid) return true;
  if (end.tail != TailClass::corrupt) {
    end_ = here;
    return false;
  }
  corruptions_.push_back({here, commit_index_, {ErrorCode::corrupt, describe(*end.finding)}});
  exhausted_ = !segment_.resume_after();
  return true;
}

}  // namespace lockstep
