// SPDX-License-Identifier: Apache-2.0
#include "journal/read/look_ahead.hpp"

#include <algorithm>

#include "journal/format/directory.hpp"
#include "journal/read/segment_scan.hpp"
#include "journal/read/verdict.hpp"

namespace lockstep {

bool LookAhead::takes_back(BlockPlace batch, std::uint64_t index) {
  while (commit_index_ < index && step()) {
  }
  std::erase_if(truncates_, [&](const Truncate& truncate) { return truncate.at < batch; });
  std::erase_if(corruptions_, [&](const Corruption& corruption) { return corruption.at < batch; });
  const bool is_doubted = !corruptions_.empty() && corruptions_.front().commit_index < index;
  doubt_ = is_doubted ? std::optional(corruptions_.front().error) : std::nullopt;
  return std::ranges::any_of(truncates_, [&](const Truncate& truncate) { return truncate.last_index < index; });
}

bool LookAhead::step() {
  if (is_passed_ && !open_next()) return false;
  const BlockExamination block = segment_.examine();
  if (block.verdict != BlockVerdict::valid) return pass(block);
  const BlockHeader& header = *block.header;
  if (header.type == BlockType::truncate)
    if (const auto target = parse_truncate(block.payload))
      truncates_.push_back({{segment_id_, segment_.offset()}, target->index});
  if (!is_ignorable(header.type)) commit_index_ = std::max(commit_index_, header.commit_index);
  is_passed_ = header.type == BlockType::seal;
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
    is_passed_ = false;
    return true;
  }
  return false;
}

/// What is behind damage takes back as much as ever.
bool LookAhead::pass(const BlockExamination& bad) {
  const BlockPlace here{segment_id_, segment_.offset()};
  EndJudgement end;
  if (here != end_) {
    BlockStream next(*disk_);
    ScanContext context;
    context.later_segment_has_blocks = next.open(directory_ + "/" + segment_name(segment_id_ + 1)) && holds_block(next);
    end = judge_end(segment_, bad, {}, context);
  }
  // A writer may have gone on since the block was looked at.
  segment_.refresh();
  if (segment_.examine().verdict == BlockVerdict::valid) return true;
  if (end.tail != TailClass::corrupt) {
    end_ = here;
    return false;
  }
  corruptions_.push_back({here, commit_index_, {ErrorCode::corrupt, describe(*end.finding)}});
  is_passed_ = !segment_.resume_after();
  return true;
}

}  // namespace lockstep
