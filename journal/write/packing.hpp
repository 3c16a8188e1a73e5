// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Converts finished segments to and from the packed format, which saves space by omitting padding
/// (journal/format/packed_page.hpp). Both conversions sync a temporary file and rename it over the segment, so a crash
/// leaves one complete version. A reader that has the old file open can finish reading it. The calls block, and the
/// caller must hold the directory's lock.

#include <string>

#include "journal/disk/disk.hpp"

namespace lockstep {

/// Describes how the blocks of a segment use its space.
struct SegmentUsage {
  std::uint64_t segment_id = 0;
  std::uint64_t segment_bytes = 0;
  std::uint64_t used_bytes = 0;  ///< Offset after the last block.
  std::uint64_t payload_bytes = 0;
  std::uint64_t records = 0;
  std::uint64_t last_index = 0;

  /// Returns true if the segment is mostly padding, so that rewriting it without the padding would save enough space.
  /// The large batches of a busy node need little padding, so such a node spends no I/O on this.
  [[nodiscard]] bool is_worth_packing() const {
    constexpr std::uint64_t tolerated_bytes_per_record = 640;
    const std::uint64_t overhead = used_bytes - payload_bytes;
    return overhead > payload_bytes && overhead > records * tolerated_bytes_per_record && overhead > segment_bytes / 32;
  }
};

/// Rewrites a finished segment without its padding. `used_bytes` is the offset after its last block. The copy replaces
/// the segment only after every block in the copy has been read back and validated.
[[nodiscard]] Result<void> pack_segment(Disk& disk, const std::string& directory, std::uint64_t segment_id,
                                        std::uint64_t used_bytes);

/// Rewrites a packed segment with its padding restored, so that blocks can be written to it again. Does nothing if the
/// segment is not packed.
[[nodiscard]] Result<void> unpack_segment(Disk& disk, const std::string& directory, std::uint64_t segment_id);

}  // namespace lockstep
