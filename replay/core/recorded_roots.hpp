// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Compares a replay's checkpoints (periodic state hashes) with those the original run recorded. Both runs must hash at
/// the same batches, so a checkpoint taken by only one of them is also a divergence.
///
/// Call compare() for each checkpoint in order, then compare_end(). Single-threaded.

#include <cstdint>
#include <functional>
#include <string>

#include "base/error.hpp"
#include "journal/format/hash_log.hpp"
#include "runtime/core/checkpoint.hpp"

namespace lockstep {

class RecordedRoots {
 public:
  explicit RecordedRoots(HashLogContent content) : content_(std::move(content)) {}
  /// Reads the hash log of a directory `window` entries at a time. A missing or corrupt log is not an error.
  [[nodiscard]] static Result<RecordedRoots> open(Disk& disk, const std::string& directory,
                                                  std::uint64_t window = 4096);

  /// Customizes the error for a hash mismatch. `explain` receives the batch and returns advice to include. If it
  /// returns "", the error recommends `verify --checked`.
  void explain_with(std::function<std::string(std::uint64_t batch)> explain) { explain_ = std::move(explain); }

  /// Checks the state loaded from a snapshot against the hash log. Call first when replay starts from a snapshot.
  [[nodiscard]] Result<void> begin_at(const Checkpoint& restored);
  /// Fails with ErrorCode::diverged if `now` differs from the recorded hash. If `now` is past the last recorded hash,
  /// succeeds and counts it in not_recorded(), since a crash may have lost the newest hashes.
  [[nodiscard]] Result<void> compare(const Checkpoint& now);
  /// Compares the hashes of the replay's final state, if the hash log has an entry for batch `now.batch`.
  [[nodiscard]] Result<void> compare_end(const Checkpoint& now);

  [[nodiscard]] std::uint64_t compared() const { return compared_; }
  [[nodiscard]] std::uint64_t not_recorded() const { return not_recorded_; }
  /// Returns the last matching batch. The hashes are cumulative, so all earlier batches match too.
  [[nodiscard]] std::uint64_t last_equal_batch() const { return last_equal_batch_; }
  /// Returns the batch of the current hash log entry, or 0 at the end of the log. The current entry is either the one
  /// compared last or the next one to compare.
  [[nodiscard]] std::uint64_t next_batch() const {
    return next_ == content_.entries.size() ? 0 : content_.entries[next_].index;
  }
  /// Describes the part of the hash log that was found to be unreadable, if any.
  [[nodiscard]] const std::string& unreadable() const { return unreadable_; }

 private:
  [[nodiscard]] Result<void> advance();
  [[nodiscard]] Result<void> pass(std::uint64_t batch);
  [[nodiscard]] Result<void> compare_entry(const HashEntry& then, const Checkpoint& now);
  [[nodiscard]] std::string last_equal() const;

  Disk* disk_ = nullptr;  ///< Used to load further entries. Null if content_ holds the whole hash log.
  std::string directory_;
  std::uint64_t window_ = 0;
  std::uint64_t window_start_ = 0;  ///< Number of hash log entries before those loaded in content_.
  std::string unreadable_;
  std::function<std::string(std::uint64_t)> explain_;
  HashLogContent content_;
  std::size_t next_ = 0;  ///< Index of the next entry to compare.
  std::uint64_t compared_ = 0;
  std::uint64_t not_recorded_ = 0;
  std::uint64_t last_equal_batch_ = 0;
};

}  // namespace lockstep
