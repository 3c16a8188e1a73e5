// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A slice is a range of a journal copied into a new data directory, for replay or to start a standalone node. It
/// contains the batches with their original chain hashes, the starting snapshot, the recorded state hashes and any
/// operator instructions to skip a message. The source is only read and may be a running node or cluster member.
/// Single-threaded and blocking.

#include <cstdint>
#include <functional>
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
  /// Start at the newest valid snapshot, even if it was taken at or after `first_seq`.
  bool from_newest_snapshot = false;
  /// Optional. Writes the starting snapshot into `to`, which exists by then, and returns the snapshot's batch index.
  std::function<Result<std::uint64_t>()> write_snapshot = {};
};

struct Slice {
  JournalPosition before;  ///< Position before the first batch.
  JournalPosition last;
  std::optional<std::uint64_t> snapshot;  ///< Batch index of the copied snapshot.
  std::uint64_t segments = 0;
};

/// Copies a range of a journal into a new data directory. The copy starts at the newest valid snapshot before the
/// range, or else at batch 1. Fails with ErrorCode::usage if the range is empty.
[[nodiscard]] Result<Slice> cut_slice(Disk& disk, const SliceRequest& request);

}  // namespace lockstep
