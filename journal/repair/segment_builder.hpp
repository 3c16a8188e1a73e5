// SPDX-License-Identifier: Apache-2.0
#pragma once

/// SegmentBuilder writes a complete segment file when a journal is repaired or partly copied. Each block header states
/// that all earlier blocks are durable, although they are not synced yet. This is safe because the file becomes part of
/// a journal only after finish() has synced it. The file is not padded to the segment size. Single-threaded and
/// blocking.

#include <span>
#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/block.hpp"
#include "journal/format/segment_file.hpp"

namespace lockstep {

class SegmentBuilder {
 public:
  /// With `groups`, small batches share blocks. The hard state must then have hard_state_has_groups.
  SegmentBuilder(Disk& disk, std::string path, const SegmentHeader& header, const JournalPosition& before, bool groups)
      : disk_(disk),
        path_(std::move(path)),
        header_(header),
        position_(before),
        group_(groups ? header.max_batch_bytes : 0) {
    seal_.start(header, before);
  }

  Result<void> start();
  /// Appends a block, filling in the location and checksum fields of `header`.
  Result<void> add(BlockHeader header, std::span<const std::byte> payload);
  /// Appends a batch, which requires has_room_for(). `commit_index` is stored with it.
  Result<void> add(const BatchView& batch, std::uint64_t term, std::uint64_t commit_index);
  Result<void> finish();
  /// Returns true if the batch fits, with `reserved_bytes` to spare.
  [[nodiscard]] bool has_room_for(const BatchView& batch, std::uint64_t term, std::uint64_t reserved_bytes = 0) const;
  [[nodiscard]] std::uint64_t remaining_bytes() const {
    return header_.segment_bytes - offset_ - seal_block_bytes -
           (group_.empty() ? 0 : block_total_bytes(group_.bytes()));
  }

 private:
  Result<void> add_group();
  Result<void> add_block(BlockHeader header, std::span<const std::byte> payload);
  Result<void> flush();

  Disk& disk_;
  std::string path_;
  OwnedFile file_;
  SegmentHeader header_;
  JournalPosition position_;
  GroupBuilder group_;
  std::uint64_t group_commit_index_ = 0;
  SealBuilder seal_;
  std::uint64_t offset_ = 0;
  AlignedBuffer buffer_{1U << 20U};  // Holds the blocks that end at offset_ and have not been written.
  std::size_t buffered_bytes_ = 0;
  std::uint32_t blocks_ = 0;
  Digest last_checksum_;
};

}  // namespace lockstep
