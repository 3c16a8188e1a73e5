// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Notices that a running node's files were deleted, overwritten or unmounted. The journal writes through descriptors,
/// so it would go on acknowledging batches that no restart can find.
///
/// A verdict is final, so it needs proof. An error other than a missing file proves nothing, and is left to the
/// journal. Thread-safe. Only the constructor, poll() and check() may block.

#include <atomic>
#include <cstdint>
#include <map>
#include <mutex>
#include <string>

#include "journal/disk/disk.hpp"
#include "journal/write/maintenance.hpp"

namespace lockstep {

class DirectoryWatcher {
 public:
  static constexpr std::int64_t interval_ns = 250'000'000;

  /// Records the identities of the files. `disk` and `segments` must outlive the watcher.
  DirectoryWatcher(Disk& disk, std::string directory, const SegmentMarks& segments);

  /// Calls check() if interval_ns has passed. `now_ns` is monotonic.
  void poll(std::int64_t now_ns);
  /// Looks at the files now, and returns are_files_gone(). Logs the first finding.
  bool check();

  /// Pairs with the release store in check().
  [[nodiscard]] bool are_files_gone() const { return are_files_gone_.load(std::memory_order_acquire); }
  /// Returns a clause such as "the file hardstate was deleted". Valid once are_files_gone() is true.
  [[nodiscard]] const std::string& evidence() const { return evidence_; }
  /// Returns the batch of the snapshot that the hard state lists, if its file has vanished since the start, or 0.
  [[nodiscard]] std::uint64_t missing_snapshot() const { return missing_snapshot_.load(std::memory_order_relaxed); }
  /// Returns true while a segment is missing that the hard state lists, although the state no longer depends on it.
  [[nodiscard]] bool lacks_old_segment() const { return lacks_old_segment_.load(std::memory_order_relaxed); }

 private:
  enum class Fate : std::uint8_t { present, deleted, replaced };

  [[nodiscard]] std::string find_evidence();
  [[nodiscard]] std::string find_lost_segment(const HardState& state, const std::vector<std::string>& names);
  void find_missing_snapshot(const HardState& state, const std::vector<std::string>& names);
  void find_missing_old_segment(const HardState& state, const std::vector<std::string>& names);
  [[nodiscard]] bool is_hard_state_readable();
  [[nodiscard]] bool is_erased(SegmentMarks::Block block);
  [[nodiscard]] Fate fate_of(const std::string& name);

  Disk& disk_;
  const std::string directory_;
  const SegmentMarks& segments_;
  std::atomic<std::int64_t> next_check_ns_{0};      // Relaxed: it publishes no data.
  std::atomic<std::uint64_t> missing_snapshot_{0};  // Likewise.
  std::atomic<bool> lacks_old_segment_{false};      // Likewise.
  std::atomic<bool> are_files_gone_{false};

  std::mutex mutex_;                                // Guards the fields below.
  std::map<std::string, FileIdentity> identities_;  // By name. That of the directory itself is empty.
  std::string evidence_;
  SegmentMarks::Block watched_block_;
  OwnedFile open_segment_;
  std::uint32_t open_segment_id_ = 0;
  std::uint64_t open_segment_bytes_ = 0;  // According to its header.
  bool was_state_corrupt_ = false;        // At the previous check.
  std::uint64_t missing_at_start_ = 0;    // The start has not needed this snapshot.
};

}  // namespace lockstep
