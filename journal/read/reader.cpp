// SPDX-License-Identifier: Apache-2.0
#include "journal/read/reader.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "journal/format/directory.hpp"
#include "journal/read/corrupt_header.hpp"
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
  if (has_live_tail_ && bad.verdict == BlockVerdict::old_content) return false;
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
  if (segment_.examine().verdict == BlockVerdict::valid) return has_live_tail_ = true;
  if (end.tail != TailClass::corrupt) {
    end_ = here;
    return false;
  }
  corruptions_.push_back({here, commit_index_, {ErrorCode::corrupt, describe(*end.finding)}});
  exhausted_ = !segment_.resume_after();
  return true;
}

Result<JournalReader> JournalReader::open(Disk& disk, const std::string& directory, std::uint64_t from_index) {
  auto reader = LOCKSTEP_TRY(begin(disk, directory, from_index));
  LOCKSTEP_TRY(reader.pass(UINT64_MAX));
  return reader;
}

Result<JournalReader> JournalReader::begin(Disk& disk, const std::string& directory, std::uint64_t from_index) {
  auto hard_state = LOCKSTEP_TRY(load_hard_state(disk, directory));
  JournalReader reader(disk, directory, hard_state, from_index);
  LOCKSTEP_TRY(reader.find_start());
  if ((reader.hard_state_.flags & hard_state_has_truncates) != 0)
    reader.ahead_.emplace(disk, directory, reader.segment_id_ + 1);
  return reader;
}

Result<std::optional<JournalPosition>> JournalReader::start_of(std::uint64_t id) {
  LOCKSTEP_TRY(segment_.open(directory_ + "/" + segment_name(id)));
  if (!segment_.header_known()) return std::nullopt;
  const BlockExamination first = segment_.examine();
  if (first.verdict != BlockVerdict::valid) return std::nullopt;
  return position_before(*first.header);
}

Result<void> JournalReader::find_start() {
  auto files = LOCKSTEP_TRY(list_journal(*disk_, directory_));
  std::vector<std::uint64_t>& ids = files.segments;
  // Read the hard state after listing, so that a concurrently pruned segment is not reported as lost.
  hard_state_ = LOCKSTEP_TRY(load_hard_state(*disk_, directory_));
  std::erase_if(ids, [&](std::uint64_t id) { return id < hard_state_.oldest_segment_id; });
  std::uint64_t start = hard_state_.oldest_segment_id;
  if (!ids.empty() && ids.front() != start)
    return fail(ErrorCode::corrupt, fmt::format("{}/{} is missing; the hard state lists it as the oldest segment",
                                                directory_, segment_name(start)));
  position_known_ = start == 1;
  // Binary search for the last segment that starts at or before from_index_. If the journal has truncations, start one
  // batch earlier, because the start position recorded in a segment may refer to a batch that was later replaced.
  const std::uint64_t passed = (hard_state_.flags & hard_state_has_truncates) != 0 ? 1 : 0;
  std::size_t low = 0;
  for (std::size_t high = ids.size(); from_index_ > 1 && high - low > 1;) {
    const std::size_t middle = low + (high - low) / 2;
    const auto before = LOCKSTEP_TRY(start_of(ids[middle]));
    (before && before->index + passed < from_index_ ? low : high) = middle;
  }
  if (!ids.empty() && ids[low] > 1) {
    start = ids[low];
    const auto before = LOCKSTEP_TRY(start_of(start));
    position_known_ = before.has_value();
    if (position_known_) position_ = *before;
  }
  if (position_known_ && from_index_ != 0 && from_index_ <= position_.index)
    return fail(
        ErrorCode::incomplete,
        fmt::format("{} begins at batch {}: earlier batches were pruned; start from that batch or from a snapshot",
                    directory_, position_.index + 1));
  begins_journal_ = start > 1 && start == hard_state_.oldest_segment_id;
  segment_ = BlockStream(*disk_);
  segment_id_ = start - 1;
  return {};
}

Result<bool> JournalReader::pass(std::uint64_t bytes) {
  for (std::uint64_t done = 0; !pending_error_ && position_.index + 1 < from_index_;) {
    if (done >= bytes) return false;
    const auto passed = next_batch();
    if (!passed && passed.error().code == ErrorCode::corrupt) pending_error_ = passed.error();
    if (!passed && !pending_error_) return std::unexpected(passed.error());
    if (pending_error_ || !*passed) break;
    done += block_total_bytes((*passed)->payload.size());
  }
  return true;
}

Result<bool> JournalReader::open_segment(std::uint64_t id) {
  const std::string path = directory_ + "/" + segment_name(id);
  const SegmentHeader previous = segment_.header();
  if (auto opened = open_past_header(segment_, *disk_, directory_, id, hard_state_); !opened) {
    auto files = LOCKSTEP_TRY(list_journal(*disk_, directory_));
    // Reread the hard state: a node restart may have removed this segment as unused, which is not data loss.
    auto hard_state = LOCKSTEP_TRY(load_hard_state(*disk_, directory_));
    if (id < hard_state.oldest_segment_id)
      return fail(ErrorCode::incomplete, fmt::format("cannot read past batch {}: the running node pruned {} during "
                                                     "the read; repeat the command, or use a copy of the directory",
                                                     position_.index, path));
    const bool expected = id <= hard_state.newest_segment_id ||
                          std::ranges::any_of(files.segments, [&](std::uint64_t other) { return other >= id; });
    if (expected) return fail(ErrorCode::corrupt, fmt::format("{} is missing: {}", path, opened.error().message));
    return false;
  }
  if (auto error = segment_incompatibility(segment_, hard_state_)) return std::unexpected(std::move(*error));
  if (const auto& defect = segment_.header_defect(); defect && reported_header_id_ != id)
    return fail(ErrorCode::corrupt, fmt::format("{}: {}", path, defect->cause));
  const SegmentHeader& header = segment_.header();
  const bool follows = previous.segment_id + 1 != id || header.prev_nonce == previous.nonce;
  if (header.segment_id != id || !follows)
    return fail(ErrorCode::corrupt, fmt::format("{} does not continue from the previous segment", path));
  return true;
}

Result<bool> JournalReader::next_segment() {
  // Do not advance to a preallocated segment that is still empty, because a node restart may remove or recreate that
  // file.
  BlockStream peeked(*disk_);
  const std::uint64_t next = segment_id_ + 1;
  const bool blank = peeked.open(directory_ + "/" + segment_name(next)) && peeked.header_known() &&
                     peeked.header().segment_id == next && !peeked.is_short_file() && is_blank(peeked);
  const bool was_used = known_durable(hard_state_) > position_.index || begins_journal_;
  if (blank && !was_used) return false;
  auto opened = open_segment(next);
  if (!opened || !*opened) return opened;
  segment_id_ = next;
  sealed_ = false;
  classified_offset_ = 0;
  begins_journal_ = next > 1 && next == hard_state_.oldest_segment_id;
  return true;
}

Result<std::optional<BatchView>> JournalReader::next() {
  if (pending_error_) return std::unexpected(*pending_error_);
  for (;;) {
    auto batch = next_batch();
    if (!batch || !*batch || (*batch)->header->index >= from_index_) return batch;
  }
}

Result<std::optional<BatchView>> JournalReader::next_batch() {
  for (;;) {
    if (const auto batch = batches_.next()) {
      position_ = position_after(*batch->header);
      if (!ahead_ || !ahead_->is_truncated({segment_id_, block_offset_}, position_.index)) return batch;
      continue;
    }
    if (sealed_) {
      if (!LOCKSTEP_TRY(next_segment())) return std::nullopt;
    }
    const BlockExamination block = segment_.examine_current();
    if (auto error = block_incompatibility(segment_, block, (hard_state_.flags & hard_state_has_truncates) != 0))
      return std::unexpected(std::move(*error));
    if (block.verdict != BlockVerdict::valid) {
      if (LOCKSTEP_TRY(at_end(block))) return std::nullopt;
      continue;
    }
    const BlockHeader& header = *block.header;
    if (!position_known_) {
      position_known_ = true;
      position_ = position_before(header);
    }
    if (!is_ignorable(header.type))
      if (const auto defect = continuity_defect(position_, header)) {
        gap_ = true;
        return std::unexpected(corruption(*defect));
      }
    if (header.type == BlockType::schema) keep_schema(block);
    if (header.type == BlockType::seal) sealed_ = true;
    if (!is_ignorable(header.type)) commit_index_ = std::max(commit_index_, header.commit_index);
    if (header.type == BlockType::truncate) position_ = position_following(position_, block);
    if (holds_batches(header.type)) {
      term_ = header.term;
      if (header.schema_id != last_schema_id_ && header.schema_id != 0) borrow_schema(header.schema_id);
    }
    batches_ = BatchCursor(header, block.payload);
    block_offset_ = segment_.offset();
    segment_.accept(block);
    tail_.reset();
  }
}

Result<bool> JournalReader::skip_corruption() {
  pending_error_.reset();
  tail_.reset();
  classified_offset_ = 0;
  const bool is_header_error = sealed_ && segment_.header_known() && segment_.header_defect() &&
                               segment_.header().segment_id == segment_id_ + 1 &&
                               reported_header_id_ != segment_id_ + 1;
  if (is_header_error) {
    reported_header_id_ = segment_id_ + 1;
    return true;
  }
  position_known_ = false;
  begins_journal_ = false;
  if (gap_) {  // The block was out of sequence but intact, so resume at it.
    gap_ = false;
    return true;
  }
  if (!sealed_ && segment_.resume_after()) return true;
  if (sealed_) ++segment_id_;  // Skip the segment that failed to open.
  sealed_ = true;
  auto files = LOCKSTEP_TRY(list_journal(*disk_, directory_));
  return !files.segments.empty() && files.segments.back() > segment_id_;
}

Result<bool> JournalReader::at_end(const BlockExamination& bad) {
  // A busy node would add a block during each scan of the rest of the segment, and the reader would never catch up.
  if (has_live_tail_ && bad.verdict == BlockVerdict::old_content) return true;
  ScanContext context;
  context.durable_index = known_durable(hard_state_);
  context.begins_journal = begins_journal_;
  const bool already_classified = std::exchange(classified_offset_, segment_.offset()) == segment_.offset();
  EndClassification end;
  if (!already_classified) {
    context.later_segment_has_blocks = LOCKSTEP_TRY(later_segment_has_blocks());
    end = classify_end(segment_, bad, position_, context);
  }
  // Reread the block: a concurrent writer may have completed it.
  segment_.refresh();
  if (segment_.examine().verdict == BlockVerdict::valid) {
    has_live_tail_ = true;
    return false;
  }
  if (end.tail == TailClass::corrupt) {
    classified_offset_ = 0;  // Make the next call report the corruption again.
    return fail(ErrorCode::corrupt, describe(*end.finding));
  }
  if (!already_classified) tail_ = end.finding;
  return true;
}

Result<bool> JournalReader::later_segment_has_blocks() const {
  auto files = LOCKSTEP_TRY(list_journal(*disk_, directory_));
  for (const std::uint64_t id : files.segments) {
    if (id <= segment_id_) continue;
    BlockStream segment(*disk_);
    LOCKSTEP_TRY(segment.open(directory_ + "/" + segment_name(id)));
    if (holds_block(segment)) return true;
  }
  return false;
}

Error JournalReader::corruption(std::string_view cause) const {
  return {ErrorCode::corrupt, fmt::format("{}: offset {}, block {}, batch {}: {}", segment_.path(), segment_.offset(),
                                          segment_.next_block_no(), position_.index + 1, cause)};
}

void JournalReader::keep_schema(const BlockExamination& block) {
  const std::uint64_t id = block.header->schema_id;
  last_schema_id_ = id;
  if (schema(id).empty()) schemas_.push_back({id, {block.payload.begin(), block.payload.end()}});
}

/// A repaired segment lacks its SCHEMA block if no other copy existed at the time. The next segment then has one.
void JournalReader::borrow_schema(std::uint64_t schema_id) {
  last_schema_id_ = schema_id;
  if (!schema(schema_id).empty()) return;
  std::vector<std::byte> bytes = find_schema(*disk_, directory_, schema_id);
  if (!bytes.empty()) schemas_.push_back({schema_id, std::move(bytes)});
}

std::span<const std::byte> JournalReader::schema(std::uint64_t schema_id) const {
  const auto found = std::ranges::find(schemas_, schema_id != 0 ? schema_id : last_schema_id_, &Schema::id);
  return found == schemas_.end() ? std::span<const std::byte>{} : std::span<const std::byte>(found->bytes);
}

std::vector<std::byte> find_schema(Disk& disk, const std::string& directory, std::uint64_t schema_id) {
  const auto files = list_journal(disk, directory);
  if (!files) return {};
  for (const std::uint64_t id : files->segments) {
    BlockStream segment(disk);
    if (!segment.open(directory + "/" + segment_name(id)) || !segment.header_known()) continue;
    const BlockExamination block = segment.examine();
    if (block.verdict != BlockVerdict::valid || block.header->type != BlockType::schema) continue;
    if (block.header->schema_id == schema_id) return {block.payload.begin(), block.payload.end()};
  }
  return {};
}

}  // namespace lockstep
