// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Scans a segment, summarizes its valid prefix and classifies its tail (journal/read/tail_classification.hpp). Used by
/// recovery and `journal verify`. Read-only.

#include <optional>
#include <span>
#include <vector>

#include "journal/format/segment_file.hpp"
#include "journal/read/anchors.hpp"
#include "journal/read/block_stream.hpp"
#include "journal/read/tail_classification.hpp"
#include "journal/read/uncommitted_positions.hpp"

namespace lockstep {

struct ScanContext {
  /// End position of the previous segment. If unset, it is taken from the first block, which must then exist.
  std::optional<JournalPosition> before;
  std::uint64_t durable_index = 0;  ///< Highest batch known to be durable.
  std::string_view durable_source = "the hard state";
  bool begins_journal = false;  ///< Oldest segment of a pruned journal; it must hold a durable block.
  bool later_segment_has_blocks = false;
  bool from_middle = false;                     ///< The scan resumes after corruption, so its counts are partial.
  bool check_records = false;                   ///< Also verify each record's checksum.
  UncommittedPositions* uncommitted = nullptr;  ///< Shared across segments; null forbids TRUNCATE blocks.
  std::span<Anchor> anchors;                    ///< Updated with the chain hashes that the scan finds.
};

struct SegmentScan {
  std::uint64_t blocks = 0;
  std::uint64_t batches = 0;
  std::uint64_t records = 0;
  std::uint64_t payload_bytes = 0;
  std::uint64_t first_index = 0;  ///< 0 if there are no batches.
  bool sealed = false;
  bool blank = false;            ///< Only zeros follow the segment header.
  bool has_skips = false;        ///< The segment contains an operator's instruction to skip a message.
  std::uint64_t end_offset = 0;  ///< Offset after the last valid block.
  std::uint32_t next_block_no = 1;
  Digest last_checksum;  ///< Checksum of the last valid block, or of the segment header.
  JournalPosition before;
  JournalPosition position;
  SealBuilder seal;  ///< Summary for the block that would finish the segment at end_offset.
  std::vector<std::uint64_t> schema_ids;
  TailClass tail = TailClass::clean;
  std::optional<Finding> finding;  ///< Set if the tail is not clean.
};

/// Scans an open segment with a known header. Fails only if a block is intact but incompatible.
[[nodiscard]] Result<SegmentScan> scan_segment(BlockStream& segment, const ScanContext& context);

/// Classification of a journal that ends at `position` because the block at segment.offset() is invalid.
struct EndClassification {
  TailClass tail = TailClass::clean;
  bool blank = false;              ///< The rest of the segment is all zero.
  std::optional<Finding> finding;  ///< Set if the tail is not clean.
};
[[nodiscard]] EndClassification classify_end(BlockStream& segment, const BlockExamination& bad,
                                             const JournalPosition& position, const ScanContext& context);

/// Returns true if only zeros follow the header. journal/read/preallocated.hpp decides whether a blank segment with a
/// corrupt header or a short file has lost data.
[[nodiscard]] bool is_blank(BlockStream& segment);
/// Returns true if the segment has a valid block header anywhere, even after corruption.
[[nodiscard]] bool holds_block(BlockStream& segment);

/// Returns an error if the segment belongs to another cluster or replica, or has an unsupported format.
[[nodiscard]] std::optional<Error> segment_incompatibility(const BlockStream& segment, const HardState& state);

/// Returns an error if the block has an unsupported format or is an unexpected TRUNCATE.
[[nodiscard]] std::optional<Error> block_incompatibility(const BlockStream& segment, const BlockExamination& block,
                                                         bool has_truncates);

/// Returns true if readers may skip this block type.
[[nodiscard]] bool is_ignorable(BlockType type);

/// Returns the journal position before a block, according to its header.
[[nodiscard]] JournalPosition position_before(const BlockHeader& block);

}  // namespace lockstep
