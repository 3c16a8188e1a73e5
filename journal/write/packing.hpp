// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Converts finished segments to and from the packed format, which saves space by omitting padding
/// (journal/format/format.hpp). Both conversions sync a temporary file and rename it over the segment, so a crash
/// leaves one complete version. A reader that has the old file open can finish reading it. The calls block, and the
/// caller must hold the directory's lock.

#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "journal/disk/disk.hpp"
#include "journal/disk/pacer.hpp"
#include "journal/format/hard_state.hpp"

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

/// PackingQueue holds the finished segments that a JournalWriter has yet to pack, that is, to rewrite without their
/// padding. It packs one at a time, newest first. If packing fails, the error is logged and the segment stays valid.
/// The next process queues it again.
///
/// run() is called by the writer's background task. All other calls belong to the writer's thread.
class PackingQueue {
 public:
  explicit PackingQueue(std::string directory) : directory_(std::move(directory)) {}

  /// Queues a finished segment for packing if it is mostly padding.
  void add(const SegmentUsage& segment);
  /// Returns true if add() has ever queued a segment.
  [[nodiscard]] bool was_used() const { return was_used_; }
  [[nodiscard]] bool empty() const { return waiting_.empty(); }
  [[nodiscard]] Pacer& pacer() { return pacer_; }

  /// Selects the next segment for run() to pack. Returns false if no segment is ready or one is already being packed.
  /// `stored` is the hard state that is on disk.
  [[nodiscard]] bool begin(const HardState& stored);
  void run(Disk& disk);
  /// Call this after run() completes. If packing was cancelled, queues the segment again.
  void finish();

 private:
  std::string directory_;
  std::vector<SegmentUsage> waiting_;
  std::optional<SegmentUsage> current_;
  bool is_interrupted_ = false;  ///< Set by run() if packing was cancelled. Read it only after run() completes.
  bool was_used_ = false;
  Pacer pacer_;
};

}  // namespace lockstep
