// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A slice is a range of a journal copied into a new data directory, for replay or to start a standalone node. It
/// contains the batches with their original chain hashes, the starting snapshot and the recorded state hashes. The
/// source is only read and may be a running node or cluster member. Single-threaded and blocking.

#include <cstdint>
#include <optional>
#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/batch.hpp"

namespace lockstep {

struct SliceRequest {
  std::string from;
  std::string to;               ///< Destination directory. Must be empty or not exist yet.
  std::uint64_t first_seq = 1;  ///< First sequence number to copy. Only whole batches are copied.
  std::uint64_t last_seq = UINT64_MAX;
  bool with_snapshot = false;  ///< Copy the newest snapshot before first_seq and start there.
};

struct Slice {
  JournalPosition before;  ///< Position before the first batch.
  JournalPosition last;
  std::optional<std::uint64_t> snapshot;  ///< Batch index of the copied snapshot.
  std::uint64_t segments = 0;
  std::uint64_t skips_left_out = 0;  ///< Number of skipped invocations in the slice whose skip record was not copied.
};

/// Copies a range of a journal into a new data directory. Fails with ErrorCode::usage if the range is empty, or if it
/// needs a snapshot and `with_snapshot` is false.
[[nodiscard]] Result<Slice> cut_slice(Disk& disk, const SliceRequest& request);

}  // namespace lockstep
