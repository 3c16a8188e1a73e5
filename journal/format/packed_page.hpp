// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Packing saves disk space by rewriting a finished segment without its padding bytes. The file holds the unchanged
/// segment header and then pages of 4096 bytes. Each page can be decoded alone, so corruption affects only the blocks
/// in that page.
///
///     | PackedPageHeader | PackedRun ... | the data of each run ... | zeros |

#include "journal/format/format.hpp"

namespace lockstep {

inline constexpr std::uint64_t packed_page_magic = magic("LKSTPACK");
inline constexpr std::uint16_t packed_page_version = 1;

struct PackedPageHeader {
  /// XXH3-64 from byte 8 to the end of the last PackedRun. It excludes the page's data, which the checksums of the
  /// journal blocks already cover.
  std::uint64_t checksum = 0;
  std::uint64_t magic = packed_page_magic;
  std::uint16_t version = packed_page_version;
  std::uint16_t run_count = 0;
  std::uint32_t file_offset = 0;   ///< The page's own offset; detects misdirected writes.
  std::uint64_t nonce = 0;         ///< The random id from the segment header.
  std::uint32_t image_offset = 0;  ///< Offset in the unpacked segment of the first byte that this page stores.
  std::uint32_t image_bytes = 0;   ///< Size of the unpacked segment, up to the end of its final (SEAL) block.
};
static_assert(sizeof(PackedPageHeader) == 40 && offsetof(PackedPageHeader, version) == 16);
static_assert(offsetof(PackedPageHeader, nonce) == 24 && offsetof(PackedPageHeader, image_offset) == 32);

/// A range of the unpacked segment: data that the page stores, followed by padding that it omits.
struct PackedRun {
  std::uint16_t data_bytes = 0;
  std::uint16_t padding_bytes = 0;
};
static_assert(sizeof(PackedRun) == 4);

/// Returns the offset in a page at which the data starts, after the header and `run_count` PackedRun entries.
[[nodiscard]] constexpr std::size_t packed_data_offset(std::size_t run_count) {
  return sizeof(PackedPageHeader) + run_count * sizeof(PackedRun);
}

[[nodiscard]] inline std::uint64_t packed_page_checksum(std::span<const std::byte> page, std::size_t run_count) {
  return xxh3_64(page.first(packed_data_offset(run_count)).subspan(sizeof(std::uint64_t)));
}

}  // namespace lockstep
