// SPDX-License-Identifier: Apache-2.0
#pragma once

/// PackingQueue holds the finished segments that a JournalWriter has yet to pack, that is, to rewrite without their
/// padding. It packs one at a time, newest first. If packing fails, the error is logged and the segment stays valid.
/// The next startup queues that segment again.
///
/// run() is called by the writer's background task. All other calls belong to the writer's thread.

#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "journal/disk/pacer.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/write/packing.hpp"

namespace lockstep {

class PackingQueue {
 public:
  explicit PackingQueue(std::string directory) : directory_(std::move(directory)) {}

  /// Queues a finished segment for packing if it is mostly padding.
  void add(const SegmentUsage& segment);
  /// Returns true if add() has ever queued a segment.
  [[nodiscard]] bool was_used() const { return was_used_; }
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
