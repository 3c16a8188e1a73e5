// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Decides whether a journal's first invalid block is a torn write or corruption. Truncating there is safe only if
/// nothing from that block onwards was acknowledged. Later blocks can prove in two ways that the invalid block was once
/// durable. Each block header records which blocks were already durable. Also, block n + max_inflight is written only
/// after block n is durable.

#include <cstdint>
#include <string>
#include <vector>

namespace lockstep {

enum class TailClass {
  clean,      ///< The segment is finished, or only zeros follow the last valid block.
  torn,       ///< A crash interrupted unacknowledged writes. Safe to truncate.
  ambiguous,  ///< Invalid data that might have been acknowledged. An operator must decide whether to discard it.
  corrupt,    ///< Invalid data that was once durable. Repair needs an intact copy from a peer or backup.
};
[[nodiscard]] const char* name_of(TailClass tail);

/// The facts from which classify_tail() decides whether a segment's first invalid block is a torn write or corruption.
struct TailEvidence {
  std::uint64_t bad_block = 0;        ///< Number of the first invalid block.
  std::uint64_t max_inflight = 0;     ///< The writer's limit on in-flight blocks, or 0 for none.
  std::uint64_t highest_durable = 0;  ///< Highest block number that any block header records as durable.
  std::uint64_t highest_block = 0;    ///< Highest block number with a valid header.
  bool later_segment_has_blocks = false;
  bool hard_state_covers = false;  ///< The hard state or hash log records the batch expected at bad_block as durable.
  bool garbage = false;            ///< A sector is corrupt rather than unwritten.
  bool short_file = false;         ///< The file is shorter than its allocated size.
  bool data_follows = false;       ///< There are nonzero bytes at or after bad_block.

  [[nodiscard]] bool exceeds_inflight_limit() const {
    return max_inflight != 0 && highest_block >= bad_block + max_inflight;
  }
};
[[nodiscard]] TailClass classify_tail(const TailEvidence& evidence);

/// A problem found in a journal.
struct Finding {
  std::string file;
  std::uint64_t offset = 0;
  std::uint64_t block = 0;
  std::uint64_t index = 0;  ///< Index of the batch expected at `offset`.
  TailClass tail = TailClass::corrupt;
  std::string evidence;
};
/// Formats a finding as "seg-…: offset 8192, block 2, batch 17: torn: …".
[[nodiscard]] std::string describe(const Finding& finding);

}  // namespace lockstep
