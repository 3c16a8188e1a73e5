// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Creates segment files and builds the summary that ends each one. The file functions block, so do not call them on
/// the latency-critical path that appends batches.

#include <algorithm>
#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/block.hpp"

namespace lockstep {

/// Sets the header's checksum and durably creates a segment whose space is allocated and reads as zeros. Returns the
/// file locked and open in `mode`, which must create it. If the process is killed, the lock persists until in-flight
/// writes complete, so the next process can wait for those writes by taking the lock. Removes the temporary file on
/// error. Fails with ErrorCode::full if the segment would leave less than `reserved_bytes` of free space.
[[nodiscard]] Result<FileId> make_segment(Disk& disk, const std::string& directory, SegmentHeader& header,
                                          std::uint64_t reserved_bytes = 0, OpenMode mode = OpenMode::create_direct);

/// Durably copies a segment to NAME.bad (or NAME.2.bad, and so on), unless an identical copy exists. Never overwrites
/// an earlier copy.
[[nodiscard]] Result<void> keep_bad_copy(Disk& disk, const std::string& directory, std::uint64_t segment_id);

/// Builds the summary and batch index for a segment's final (SEAL) block as batches are appended.
class SealBuilder {
 public:
  void start(const SegmentHeader& segment, const JournalPosition& before);
  /// Records a BATCH or GROUP block.
  void add_batches(const BlockHeader& block, std::uint64_t offset);
  /// Records a truncation to `position`.
  void rewind_to(const JournalPosition& position);
  [[nodiscard]] std::uint64_t batches() const { return summary_.batches; }
  /// Returns the encoded segment summary, valid until the next call.
  [[nodiscard]] std::span<const std::byte> payload();

 private:
  SealSummary summary_;
  SealEntry entries_[max_seal_entries];
  std::uint64_t stride_ = 0;
  std::uint64_t next_entry_at_ = 0;
  alignas(16) std::byte bytes_[sizeof(SealSummary) + sizeof entries_];
};

/// Collects consecutive small batches of one term as the payload of a GROUP block.
class GroupBuilder {
 public:
  /// The payload will have at most 256 KiB, and at most `max_batch_bytes`. With 0, no batch is small enough.
  explicit GroupBuilder(std::uint32_t max_batch_bytes = 0)
      : capacity_bytes_(std::min<std::uint32_t>(max_batch_bytes, 256U << 10U)), buffer_(capacity_bytes_) {}

  /// Returns false if the batch is so large that sharing a block would save little.
  [[nodiscard]] bool is_small(const BatchView& batch) const { return bytes_of(batch) <= capacity_bytes_ / 4; }
  [[nodiscard]] bool can_add(const BatchView& batch, std::uint64_t term) const {
    return is_small(batch) && (empty() || (term == header_.term && bytes_ + bytes_of(batch) <= capacity_bytes_));
  }
  /// Copies the next batch. Requires can_add().
  void add(const BatchView& batch, std::uint64_t term);
  void clear() { bytes_ = 0; }

  [[nodiscard]] bool empty() const { return bytes_ == 0; }
  [[nodiscard]] std::size_t bytes() const { return bytes_; }
  /// Returns the block's header without its node-local fields. Requires !empty().
  [[nodiscard]] const BlockHeader& header() const { return header_; }
  /// Pads the payload for the journal, and returns it. It stays valid if this object is moved.
  [[nodiscard]] std::span<const std::byte> payload();

  /// Returns the space that a batch takes in a GROUP block.
  [[nodiscard]] static std::size_t bytes_of(const BatchView& batch) { return sizeof(GroupItem) + batch.payload.size(); }

 private:
  std::size_t capacity_bytes_;
  std::size_t bytes_ = 0;
  AlignedBuffer buffer_;
  BlockHeader header_;
};

/// Returns the header of a block without batches, with the segment identity and journal position set.
[[nodiscard]] BlockHeader control_header(BlockType type, const SegmentHeader& segment, const JournalPosition& position);

}  // namespace lockstep
