// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Scans a segment and summarizes its valid blocks. Classifies the bytes after the last valid block as clean, torn,
/// ambiguous or corrupt (journal/read/tail_classification.hpp). Used by recovery and `verify --files`. Read-only.

#include <cstdint>
#include <deque>
#include <optional>
#include <span>
#include <string_view>
#include <vector>

#include "journal/format/batch.hpp"
#include "journal/format/segment_file.hpp"
#include "journal/read/anchors.hpp"
#include "journal/read/block_stream.hpp"
#include "journal/read/tail_classification.hpp"

namespace lockstep {

/// Tracks the end positions of the last committed batch and all later batches. A Raft log truncation recorded in the
/// journal (a TRUNCATE block) is valid only if it targets one of them. Single-threaded.
class UncommittedPositions {
 public:
  void start(const JournalPosition& before);
  /// Call for each batch read from the journal. `position` is the end of the batch, and `commit_index` is the Raft
  /// commit index that was stored with it.
  void pass(const JournalPosition& position, std::uint64_t commit_index);
  /// Returns the reason why `target` is not a valid truncation point, if any.
  [[nodiscard]] std::optional<std::string_view> defect_of(const JournalPosition& target) const;
  void rewind_to(const JournalPosition& target);

 private:
  std::deque<JournalPosition> positions_;  // Valid truncation targets, ascending.
  /// True if batches that precede the scanned range may still be uncommitted, so that a truncation may go back to
  /// before that range.
  bool begins_open_ = false;
};

struct ScanContext {
  /// Journal position at the start of the segment. If unset, the scan takes it from the first block, which must exist.
  std::optional<JournalPosition> before;
  std::uint64_t durable_index = 0;  ///< Highest batch known to be durable.
  std::string_view durable_source = "the hard state";
  /// True for the oldest segment left after pruning. Its first block was once durable, so an invalid first block means
  /// corruption.
  bool begins_journal = false;
  bool later_segment_has_blocks = false;
  bool from_middle = false;    ///< The scan resumes after corruption, so its counts are partial.
  bool check_records = false;  ///< Also validate the records of each batch.
  /// The positions to which a TRUNCATE block may rewind the log. If null, any TRUNCATE block is an error.
  UncommittedPositions* uncommitted = nullptr;
  /// Batches whose chain hash is also recorded outside the journal. The scan stores the hash that it finds for each, so
  /// that the caller can compare the two.
  std::span<Anchor> anchors;
};

struct SegmentScan {
  std::uint64_t blocks = 0;
  std::uint64_t batches = 0;
  std::uint64_t records = 0;
  std::uint64_t payload_bytes = 0;
  std::uint64_t first_index = 0;  ///< Index of the segment's first batch; 0 if there is none.
  bool sealed = false;
  bool blank = false;            ///< Only zeros follow the segment header.
  bool has_skips = false;        ///< The segment contains a skip record.
  std::uint64_t end_offset = 0;  ///< Offset after the last valid block.
  std::uint32_t next_block_no = 1;
  Digest last_checksum;  ///< Checksum of the last valid block, or of the segment header.
  JournalPosition before;
  JournalPosition position;
  SealBuilder seal;  ///< Summary of the valid blocks, for writing the segment's final (SEAL) block.
  std::vector<std::uint64_t> schema_ids;
  TailClass tail = TailClass::clean;
  std::optional<Finding> finding;  ///< Describes the torn or corrupt data after the last valid block, if any.
};

/// Scans an open segment, whose header must be usable. Fails only on an unsupported block, not on corruption.
[[nodiscard]] Result<SegmentScan> scan_segment(BlockStream& segment, const ScanContext& context);

/// Result of classify_end(), which decides whether an invalid block is unused space, a torn write or corruption.
struct EndClassification {
  TailClass tail = TailClass::clean;
  bool blank = false;              ///< The rest of the segment is all zero.
  std::optional<Finding> finding;  ///< Describes the torn or corrupt data, if any.
};
[[nodiscard]] EndClassification classify_end(BlockStream& segment, const BlockExamination& bad,
                                             const JournalPosition& position, const ScanContext& context);

/// Returns true if only zeros follow the header. That alone does not prove the segment unused; see preallocated.hpp.
[[nodiscard]] bool is_blank(BlockStream& segment);
/// Returns true if the segment has a valid block header anywhere, even after corruption.
[[nodiscard]] bool holds_block(BlockStream& segment);

/// Returns an error if the segment belongs to another cluster or replica, or has an unsupported format.
[[nodiscard]] std::optional<Error> segment_incompatibility(const BlockStream& segment, const HardState& state);

/// Returns an error if the block has an unsupported format. A TRUNCATE block is also an error unless `has_truncates`,
/// the hard state's flag that the journal may contain such blocks, is set.
[[nodiscard]] std::optional<Error> block_incompatibility(const BlockStream& segment, const BlockExamination& block,
                                                         bool has_truncates);

/// Returns true if readers may skip this block type.
[[nodiscard]] bool is_ignorable(BlockType type);

}  // namespace lockstep
