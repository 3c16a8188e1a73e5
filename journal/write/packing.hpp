// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Converts sealed segments to and from the packed format (journal/format/packed_page.hpp). Both conversions sync a
/// temporary file and rename it over the segment, so a crash leaves one complete version. A reader that has the old
/// file open can finish reading it. The calls block, and the caller must hold the directory's lock.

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

  /// Returns true if the segment is mostly padding. A busy node writes large batches, and so spends no I/O on packing.
  [[nodiscard]] bool is_worth_packing() const {
    constexpr std::uint64_t tolerated_bytes_per_record = 640;
    const std::uint64_t overhead = used_bytes - payload_bytes;
    return overhead > payload_bytes && overhead > records * tolerated_bytes_per_record && overhead > segment_bytes / 32;
  }
};

/// Packs a sealed segment whose blocks end at `used_bytes`. Replaces the segment only after it has read the copy back
/// and validated every block.
[[nodiscard]] Result<void> pack_segment(Disk& disk, const std::string& directory, std::uint64_t segment_id,
                                        std::uint64_t used_bytes);

/// Restores a packed segment to the layout in which blocks can be written. Does nothing if it is not packed.
[[nodiscard]] Result<void> unpack_segment(Disk& disk, const std::string& directory, std::uint64_t segment_id);

}  // namespace lockstep
