// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Creates segment files and builds the summary that ends each one. The file functions block, so do not call them on
/// the latency-critical path that appends batches.

#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/block.hpp"

namespace lockstep {

/// Sets the header's checksum and durably creates a zero-filled segment. Returns the file locked and open for direct
/// I/O. If the process is killed, the lock persists until in-flight writes complete, so the next process can wait for
/// those writes by taking the lock. Removes the temporary file on error. Fails with ErrorCode::full if the segment
/// would leave less than `reserved_bytes` of free space.
[[nodiscard]] Result<FileId> make_segment(Disk& disk, const std::string& directory, SegmentHeader& header,
                                          std::uint64_t reserved_bytes = 0);

/// Durably copies a segment to NAME.bad (or NAME.2.bad, and so on), unless an identical copy exists. Never overwrites
/// an earlier copy.
[[nodiscard]] Result<void> keep_bad_copy(Disk& disk, const std::string& directory, std::uint64_t segment_id);

/// Builds the summary and batch index for a segment's final (SEAL) block as batches are appended.
class SealBuilder {
 public:
  void start(const SegmentHeader& segment, const JournalPosition& before);
  void add_batch(const BatchHeader& batch, std::uint64_t offset);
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

/// Returns the header of a non-BATCH block, with the segment identity and journal position set.
[[nodiscard]] BlockHeader control_header(BlockType type, const SegmentHeader& segment, const JournalPosition& position);

}  // namespace lockstep
