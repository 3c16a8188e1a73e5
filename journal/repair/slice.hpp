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
#include "journal/format/hard_state.hpp"
#include "journal/repair/segment_builder.hpp"
#include "journal/snapshot/snapshot_reader.hpp"

namespace lockstep {

/// Writes consecutive batches into an existing directory, as the journal of a standalone node.
class JournalBuilder {
 public:
  /// `source` gives the cluster ID, the flags, the last build and the incarnation. The first batch follows `before`.
  JournalBuilder(Disk& disk, std::string directory, const HardState& source, const JournalPosition& before);

  /// `manifest` is the one that the batch names or, if it names none, the current one. It may be empty.
  [[nodiscard]] Result<void> add(const BatchView& batch, std::span<const std::byte> manifest);
  /// Writes the hard state, which marks the directory as complete. Call once all its other files are durable.
  /// `snapshot` is the file in the directory that holds the state at `before`, or null.
  [[nodiscard]] Result<void> finish(const SnapshotReader* snapshot);

  [[nodiscard]] const JournalPosition& position() const { return position_; }
  [[nodiscard]] std::uint64_t segments() const { return header_.segment_id + 1 - state_.oldest_segment_id; }
  [[nodiscard]] bool has_skips() const { return (state_.flags & hard_state_has_skips) != 0; }

 private:
  [[nodiscard]] Result<void> begin_segment(std::span<const std::byte> manifest);

  Disk& disk_;
  std::string directory_;
  HardState state_;
  JournalPosition position_;
  SegmentHeader header_;         // Of the current segment.
  std::uint64_t schema_id_ = 0;  // Of the current segment.
  std::optional<SegmentBuilder> segment_;
};

struct SliceRequest {
  std::string from;
  std::string to;               ///< Destination directory. Must be empty or not exist yet.
  std::uint64_t first_seq = 1;  ///< First sequence number to copy. Only whole batches are copied.
  std::uint64_t last_seq = UINT64_MAX;
  /// Start at the newest valid snapshot, even if it was taken at or after `first_seq`.
  bool from_newest_snapshot = false;
  /// Optional. Writes the starting snapshot into `to`, which exists by then, and returns the snapshot's batch index.
  std::function<Result<std::uint64_t>()> write_snapshot = {};
  /// Optional. Adds further files to `to`, once the batches up to `last` are copied and before the copy is complete.
  std::function<Result<void>(const JournalPosition& before, const JournalPosition& last)> add_files = {};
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
