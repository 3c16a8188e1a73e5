// SPDX-License-Identifier: Apache-2.0
#pragma once

/// PackingQueue holds the sealed segments that a JournalWriter has yet to pack, and packs one at a time, newest first.
/// A failure is logged and leaves the segment valid. The next startup queues that segment again.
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

  /// Queues a sealed segment if it is worth packing.
  void add(const SegmentUsage& segment);
  /// Returns true if any segment has been queued.
  [[nodiscard]] bool was_used() const { return was_used_; }
  [[nodiscard]] Pacer& pacer() { return pacer_; }

  /// Selects a segment for run(). Returns false if none is ready or a task is running. `stored` is the durable hard
  /// state.
  [[nodiscard]] bool begin(const HardState& stored);
  void run(Disk& disk);
  /// Ends the task. Queues its segment again if the task was cancelled.
  void finish();

 private:
  std::string directory_;
  std::vector<SegmentUsage> waiting_;
  std::optional<SegmentUsage> current_;
  bool is_interrupted_ = false;  ///< Set by run(). Read it only after run() completes.
  bool was_used_ = false;
  Pacer pacer_;
};

}  // namespace lockstep
