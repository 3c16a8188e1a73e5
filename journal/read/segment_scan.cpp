// SPDX-License-Identifier: Apache-2.0
#include "journal/read/segment_scan.hpp"

#include <fmt/format.h>

#include <algorithm>

namespace lockstep {

void UncommittedPositions::start(const JournalPosition& before) {
  positions_.assign(1, before);
  begins_open_ = before.index != 0;
}

void UncommittedPositions::pass(const JournalPosition& position, std::uint64_t commit_index) {
  positions_.push_back(position);
  begins_open_ = begins_open_ && positions_.front().index > commit_index;
  while (positions_.size() > 1 && positions_[1].index <= commit_index) positions_.pop_front();
}

std::optional<std::string_view> UncommittedPositions::defect_of(const JournalPosition& target) const {
  if (begins_open_ && target.index < positions_.front().index) return std::nullopt;
  if (positions_.empty() || target.index < positions_.front().index)
    return "the TRUNCATE block discards committed batches";
  if (target.index > positions_.back().index) return "the TRUNCATE block's target is past the end of the journal";
  const JournalPosition& passed = positions_[target.index - positions_.front().index];
  if (passed.index != target.index || passed.chain != target.chain || passed.seq != target.seq)
    return "the TRUNCATE block's target does not match the batch at that index";
  return std::nullopt;
}

void UncommittedPositions::rewind_to(const JournalPosition& target) {
  if (target.index < positions_.front().index) return positions_.assign(1, target);
  while (positions_.size() > 1 && positions_.back().index > target.index) positions_.pop_back();
}

namespace {

std::optional<std::string_view> seal_defect(const SegmentScan& scan, std::span<const std::byte> payload,
                                            bool from_middle) {
  const auto seal = parse_seal(payload);
  if (!seal) return "inconsistent lengths in the segment summary (SEAL block)";
  const SealSummary& summary = *seal->summary;
  if ((summary.batches != scan.batches && !from_middle) || summary.last_index != scan.position.index ||
      summary.last_seq != scan.position.seq || summary.last_chain != scan.position.chain)
    return "the segment summary (SEAL block) does not match the segment's contents";
  return std::nullopt;
}

/// Checks an individually valid block against the blocks before it. Returns the defect, if any.
std::optional<std::string_view> defect_in_sequence(const SegmentScan& scan, const BlockExamination& block,
                                                   const ScanContext& context) {
  const BlockHeader& header = *block.header;
  if (is_ignorable(header.type)) return std::nullopt;
  if (const auto defect = continuity_defect(scan.position, header)) return defect;
  if (header.type == BlockType::seal) return seal_defect(scan, block.payload, context.from_middle);
  if (header.type == BlockType::truncate && context.uncommitted != nullptr) {
    const auto target = parse_truncate(block.payload);
    return target ? context.uncommitted->defect_of(*target)
                  : std::optional<std::string_view>("invalid TRUNCATE payload length");
  }
  if (!context.check_records) return std::nullopt;
  for (BatchCursor batches(header, block.payload); const auto batch = batches.next();)
    if (const auto defect = batch_defect(*batch)) return *defect;
  return std::nullopt;
}

void take(SegmentScan& scan, const BlockExamination& block, std::uint64_t offset, const ScanContext& context) {
  const BlockHeader& header = *block.header;
  UncommittedPositions* const uncommitted = context.uncommitted;
  ++scan.blocks;
  if (header.type == BlockType::seal) scan.sealed = true;
  if (header.type == BlockType::schema) scan.schema_ids.push_back(header.schema_id);
  if (header.type == BlockType::truncate) {
    scan.position = position_following(scan.position, block);
    scan.seal.rewind_to(scan.position);
    if (uncommitted != nullptr) uncommitted->rewind_to(scan.position);
  }
  if (!holds_batches(header.type)) return observe_position(context.anchors, scan.position);
  scan.seal.add_batches(header, offset);
  scan.records += header.record_count;
  scan.payload_bytes += header.payload_bytes;
  for (BatchCursor batches(header, block.payload); const auto batch = batches.next();) {
    scan.position = position_after(*batch->header);
    observe_position(context.anchors, scan.position);
    scan.has_skips = scan.has_skips || is_skip(*batch);
    if (uncommitted != nullptr) uncommitted->pass(scan.position, header.commit_index);
    if (scan.batches++ == 0) scan.first_index = scan.position.index;
  }
}

std::string evidence_text(const TailEvidence& evidence, std::string_view cause, const ScanContext& context) {
  std::string text(cause);
  if (evidence.highest_durable >= evidence.bad_block)
    text += fmt::format("; a later block records that block {} was durable", evidence.highest_durable);
  if (evidence.exceeds_inflight_limit())
    text += fmt::format("; block {} was submitted only after this one was durable", evidence.highest_block);
  if (evidence.later_segment_has_blocks) text += "; a later segment has blocks";
  if (evidence.hard_state_covers)
    text += fmt::format("; {} records batch {} as durable", context.durable_source, context.durable_index);
  if (evidence.short_file) text += "; the file is shorter than its allocated size";
  return text;
}

/// Validates the block at the current offset. Reports an out-of-sequence block as `garbage`.
BlockExamination examine_in_sequence(BlockStream& segment, const SegmentScan& scan, const ScanContext& context) {
  BlockExamination block = segment.examine();
  if (block.verdict != BlockVerdict::valid) return block;
  const auto defect = defect_in_sequence(scan, block, context);
  if (!defect) return block;
  block.verdict = BlockVerdict::garbage;
  block.bad_offset = segment.offset();
  block.cause = *defect;
  return block;
}

void start_journal(SegmentScan& scan, BlockStream& segment, const ScanContext& context) {
  if (context.before) {
    scan.position = *context.before;
  } else if (const BlockExamination first = segment.examine(); first.verdict == BlockVerdict::valid) {
    scan.position = position_before(*first.header);
  }
  scan.before = scan.position;
  if (context.uncommitted != nullptr && !context.before) context.uncommitted->start(scan.position);
  observe_position(context.anchors, scan.position);
  scan.seal.start(segment.header(), scan.position);
}

}  // namespace

bool is_ignorable(BlockType type) {
  return (static_cast<std::uint8_t>(type) & ignorable_block_bit) != 0;
}

EndClassification classify_end(BlockStream& segment, const BlockExamination& bad, const JournalPosition& position,
                               const ScanContext& context) {
  const BlockStream::Remainder remainder = segment.scan_after();
  TailEvidence evidence;
  evidence.bad_block = segment.next_block_no();
  evidence.max_inflight = segment.header().max_inflight;
  evidence.highest_durable = remainder.highest_durable;
  evidence.highest_block = remainder.highest_block;
  evidence.later_segment_has_blocks = context.later_segment_has_blocks;
  evidence.hard_state_covers =
      context.durable_index > position.index || (context.begins_journal && segment.next_block_no() == 1);
  evidence.garbage = bad.verdict == BlockVerdict::garbage;
  evidence.short_file = segment.file_bytes() < segment.header().segment_bytes;
  evidence.data_follows = !remainder.blank;
  EndClassification result;
  result.tail = classify_tail(evidence);
  result.blank = remainder.blank;
  if (result.tail == TailClass::clean) return result;
  const std::string_view cause = remainder.blank ? std::string_view("the block is missing") : bad.cause;
  result.finding =
      Finding{segment.path(), std::max(bad.bad_offset, segment.offset()), segment.next_block_no(), position.index + 1,
              result.tail,    evidence_text(evidence, cause, context)};
  return result;
}

std::optional<Error> block_incompatibility(const BlockStream& segment, const BlockExamination& block,
                                           bool has_truncates) {
  if (block.verdict == BlockVerdict::newer)
    return Error{ErrorCode::incompatible,
                 fmt::format("{}: offset {}: {}; use a newer lockstep", segment.path(), segment.offset(), block.cause)};
  if (block.verdict == BlockVerdict::valid && block.header->type == BlockType::truncate && !has_truncates)
    return Error{ErrorCode::incompatible,
                 fmt::format("{}: offset {}: found a TRUNCATE block, but the hard state records no log truncation; the "
                             "segment may have been copied from a cluster member",
                             segment.path(), segment.offset())};
  return std::nullopt;
}

bool is_blank(BlockStream& segment) {
  return segment.examine().verdict != BlockVerdict::valid && segment.scan_after().blank;
}

bool holds_block(BlockStream& segment) {
  const BlockVerdict first = segment.examine().verdict;
  return first == BlockVerdict::valid || first == BlockVerdict::newer || segment.scan_after().highest_block > 0;
}

std::optional<Error> segment_incompatibility(const BlockStream& segment, const HardState& state) {
  const auto& defect = segment.header_defect();
  if (defect && defect->incompatible)
    return Error{ErrorCode::incompatible, fmt::format("{}: {}", segment.path(), defect->cause)};
  const SegmentHeader& header = segment.header();
  if (!segment.header_known() || (header.cluster_id == state.cluster_id && header.replica_id == state.replica_id))
    return std::nullopt;
  return Error{ErrorCode::incompatible,
               fmt::format("{} belongs to cluster {}, replica {}, but the hard state belongs to cluster {}, replica "
                           "{}; restore the correct file, or move the segment away if this node never used it",
                           segment.path(), header.cluster_id.hex(), header.replica_id, state.cluster_id.hex(),
                           state.replica_id)};
}

Result<SegmentScan> scan_segment(BlockStream& segment, const ScanContext& context) {
  SegmentScan scan;
  start_journal(scan, segment, context);
  EndClassification end;
  while (!scan.sealed) {
    BlockExamination block = examine_in_sequence(segment, scan, context);
    if (block.verdict == BlockVerdict::old_content || block.verdict == BlockVerdict::garbage) {
      end = classify_end(segment, block, scan.position, context);
      // Reread the block: a concurrent writer may have completed it during the scan.
      segment.refresh();
      block = examine_in_sequence(segment, scan, context);
    }
    if (auto error = block_incompatibility(segment, block, context.uncommitted != nullptr))
      return std::unexpected(std::move(*error));
    if (block.verdict != BlockVerdict::valid) break;
    end = {};
    take(scan, block, segment.offset(), context);
    segment.accept(block);
  }
  scan.end_offset = segment.offset();
  scan.next_block_no = segment.next_block_no();
  scan.last_checksum = segment.last_checksum();
  scan.blank = scan.blocks == 0 && end.blank;
  scan.tail = end.tail;
  scan.finding = end.finding;
  return scan;
}

}  // namespace lockstep
