// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Builds and validates journal blocks and segment headers in memory. Validation treats its input as untrusted and
/// distinguishes torn writes from corruption. The functions are thread-safe and do not allocate.

#include <optional>
#include <span>
#include <string_view>

#include "journal/format/format.hpp"

namespace lockstep {

/// Sets the header's checksum.
void finish_segment_header(SegmentHeader& header);

struct SegmentHeaderDefect {
  bool incompatible = false;  ///< The header is intact but has a newer version or another byte order.
  std::string_view cause;
};
/// Validates a segment header in isolation. Returns the defect, if any.
[[nodiscard]] std::optional<SegmentHeaderDefect> segment_header_defect(const SegmentHeader& header);

/// Pads `buffer` from `payload_bytes` to the next multiple of 4096, as the journal writer requires. The buffer must be
/// large enough.
void pad_for_journal(std::span<std::byte> buffer, std::size_t payload_bytes);
/// Returns true if the bytes after `payload` were padded by pad_for_journal().
[[nodiscard]] bool is_padded_for_journal(std::span<const std::byte> payload);

/// Writes `header` into `block` and fills in the lengths, sector hashes, padding and checksum. Without `sector_hashes`,
/// also computes the payload digest. Returns the block's payload digest. `block` must be 4096-aligned and hold
/// block_header_bytes(). A payload is copied into `block` only if it fits in the header's sector.
Digest build_block(BlockHeader header, std::span<const std::byte> payload, std::span<std::byte> block,
                   std::span<const std::uint32_t> sector_hashes = {});

/// Extracts the batch header from a BATCH block.
[[nodiscard]] BatchHeader batch_header_of(const BlockHeader& block);

/// Returns a block header filled in from `batch`. The caller sets the node-local fields, such as segment and offset.
[[nodiscard]] BlockHeader batch_block(const BatchHeader& batch);

/// Returns the journal position before a block, according to its header.
[[nodiscard]] JournalPosition position_before(const BlockHeader& block);

/// Iterates over the batches of a block. `payload` must stay valid. A block of another type has no batches.
class BatchCursor {
 public:
  BatchCursor() = default;
  BatchCursor(const BlockHeader& block, std::span<const std::byte> payload);

  /// Returns the next batch, whose header is valid until the next call. Stops at a malformed batch.
  [[nodiscard]] std::optional<BatchView> next();

 private:
  BatchHeader batch_;  // The latest batch of a GROUP block, or the only batch of a BATCH block.
  std::span<const std::byte> rest_;
  std::uint32_t remaining_ = 0;
  bool is_group_ = false;
};

enum class BlockVerdict {
  valid,
  incomplete,   ///< The input is too short. Retry with the first `wanted_bytes` bytes of the block.
  old_content,  ///< Not fully written: the disk still holds zeros, or a block left over from another segment.
  garbage,      ///< Corrupt in a way that an interrupted write cannot explain.
  newer,        ///< Intact, but the version or type is unsupported.
};

struct BlockExamination {
  BlockVerdict verdict = BlockVerdict::garbage;
  /// The block's header, or null if the header is invalid. It is set even if the payload is invalid.
  const BlockHeader* header = nullptr;
  std::span<const std::byte> payload;  ///< The block's payload; empty unless the whole block is valid.
  std::size_t wanted_bytes = 0;
  std::uint64_t bad_offset = 0;  ///< File offset of the first bad sector.
  std::string_view cause;
};

/// Validates the block expected at `offset` in `segment`. `image` holds the file contents from that offset.
[[nodiscard]] BlockExamination examine_block(std::span<const std::byte> image, std::uint64_t offset,
                                             const SegmentHeader& segment);

/// Returns the block header at `offset` if it is valid for `segment`, otherwise null. Ignores the payload.
[[nodiscard]] const BlockHeader* find_block_header(std::span<const std::byte> image, std::uint64_t offset,
                                                   const SegmentHeader& segment);

/// Checks that the block's index, seq, timestamp and chain hash continue from `position`. Returns the defect, if any.
[[nodiscard]] std::optional<std::string_view> continuity_defect(const JournalPosition& position,
                                                                const BlockHeader& block);

[[nodiscard]] bool all_zero(std::span<const std::byte> bytes);

/// The parsed payload of a SEAL block, which ends a segment. parse_seal() returns nullopt for inconsistent lengths.
struct SealView {
  const SealSummary* summary = nullptr;
  std::span<const SealEntry> entries;
};
[[nodiscard]] std::optional<SealView> parse_seal(std::span<const std::byte> payload);

/// Returns the position that a TRUNCATE block rewinds the journal to, or nullopt if the payload has the wrong size.
[[nodiscard]] std::optional<JournalPosition> parse_truncate(std::span<const std::byte> payload);
[[nodiscard]] TruncateTarget truncate_target(const JournalPosition& position);

/// Returns the journal position after applying a valid block at `position`.
[[nodiscard]] JournalPosition position_following(const JournalPosition& position, const BlockExamination& block);

}  // namespace lockstep
