// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Verifies the newest snapshot again and again, so that a node learns of a corrupt file while it still has the state
/// in memory. It reads past the page cache, and rests between two passes for a time that follows the file's size.
/// A pass reads the table of contents at once, and keeps it in memory.
///
/// Blocking and single-threaded, except that unusable_index() is thread-safe.

#include <atomic>
#include <cstdint>
#include <optional>
#include <string>
#include <utility>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/snapshot_format.hpp"
#include "journal/snapshot/snapshot_reader.hpp"

namespace lockstep {

/// There is only one such file, so that a disk that keeps corrupting snapshots does not fill with them.
inline constexpr const char* corrupt_snapshot_name = "corrupt.snp.bad";

class SnapshotScrubber {
 public:
  /// The rest before a pass is one second for each MiB, within these bounds.
  static constexpr std::int64_t min_rest_ns = 10'000'000'000;
  static constexpr std::int64_t max_rest_ns = 3'600'000'000'000;
  /// A pass reads about 1 MiB at this interval.
  static constexpr std::int64_t step_interval_ns = 100'000'000;

  /// `disk` must outlive the scrubber.
  SnapshotScrubber(Disk& disk, std::string directory) : disk_(disk), directory_(std::move(directory)) {}

  /// Turns to the snapshot of batch `index`, or to none if that is 0. Begins with a rest.
  void watch(std::uint64_t index, std::uint64_t file_bytes);
  /// Ends the current pass, which frees its file and its memory. The next poll() begins a new one.
  void interrupt() { verifier_.reset(); }
  /// Verifies the next part, if that is due. `now_ns` is monotonic. Corruption, or another error in two passes in a
  /// row, makes the snapshot unusable. The scrubber logs that, and stops until watch().
  void poll(std::int64_t now_ns);
  /// Renames the watched snapshot if it is corrupt, so that pruning does not count on it. Call once the snapshot of
  /// batch `replacement` is durable.
  void set_aside_if_corrupt(std::uint64_t replacement);

  /// Returns the batch of the watched snapshot if it is corrupt or unreadable, or else 0.
  [[nodiscard]] std::uint64_t unusable_index() const { return unusable_index_.load(std::memory_order_relaxed); }

 private:
  [[nodiscard]] Result<bool> step();
  [[nodiscard]] std::string path() const { return directory_ + "/" + snapshot_name(index_); }

  Disk& disk_;
  const std::string directory_;
  std::uint64_t index_ = 0;
  std::int64_t rest_ns_ = min_rest_ns;
  std::optional<std::int64_t> next_step_ns_;  // Unset until a poll has begun the rest.
  std::optional<SnapshotVerifier> verifier_;
  std::optional<ErrorCode> last_error_;           // Of the last pass.
  std::atomic<std::uint64_t> unusable_index_{0};  // Relaxed: it publishes no data.
};

}  // namespace lockstep
