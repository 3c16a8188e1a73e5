// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reconstructs corrupt segment headers. A header is restored exactly if a corrected version matches the header's
/// checksum, or the copy of that checksum in block 1. Otherwise a substitute header is derived from the blocks and the
/// adjacent segments. The substitute is good enough to read the blocks. Read-only, blocking and single-threaded.

#include <optional>
#include <string>

#include "base/error.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/read/block_stream.hpp"

namespace lockstep {

/// Tries to repair a segment header that has one flipped bit, or damage in fields whose values never vary. The result
/// must match the header's own checksum or `stated`, the copy of that checksum in the segment's first block. Returns
/// nullopt otherwise.
[[nodiscard]] std::optional<SegmentHeader> restored_segment_header(const SegmentHeader& corrupt, const Digest& stated);

/// Builds a replacement header for segment `id` from its blocks and the adjacent segments. If none of them records the
/// segment's nonce (random id), generates one if `generate_nonce` is set and otherwise returns nullopt.
[[nodiscard]] std::optional<SegmentHeader> derived_segment_header(Disk& disk, const std::string& directory,
                                                                  std::uint64_t id, const HardState& state,
                                                                  bool generate_nonce = false);

/// Opens a segment, reconstructing its header if necessary. The blocks are readable if header_known() is true.
[[nodiscard]] Result<void> open_past_header(BlockStream& segment, Disk& disk, const std::string& directory,
                                            std::uint64_t id, const HardState& state);

}  // namespace lockstep
