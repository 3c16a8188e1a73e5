// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Decides which segments and snapshots a node retains. The invariant is that the retained journal can be replayed: it
/// starts at batch 1, or a retained snapshot lies in its oldest segment. The journal is therefore pruned only up to a
/// snapshot, and snapshots are removed only afterwards.
///
/// Three kinds of old snapshot stay even if they exceed `history_bytes`:
///
/// * The one from which the journal starts.
/// * About one for each half of the journal's size limit and age limit, because the journal will later start there.
/// * The first one after an upgrade or a break, because a replay with one executable cannot cross those.
///
/// A directory lacks the invariant if someone has deleted snapshots. It regains it as its old segments expire.
/// Blocking and single-threaded.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/write/maintenance.hpp"

namespace lockstep {

struct HistoryLimits {
  Retention journal = {};
  std::uint64_t history_bytes = 0;         ///< Disk space for the snapshots beyond `keep`.
  std::size_t keep = 2;                    ///< This many of the newest snapshots always stay.
  std::uint64_t previous_index = 0;        ///< Recovery needs the snapshot of this batch, and all that follows it.
  std::uint64_t spare_bytes = UINT64_MAX;  ///< Free disk space that is not reserved.
  std::uint64_t backup_index = 0;          ///< The first batch that a backup needs, or 0.
  std::uint64_t backup_bytes = 0;          ///< Journal to keep beyond `journal` for that backup.
};

/// The configured limits. A budget that is unset follows the size of the state.
struct HistorySettings {
  std::optional<std::uint64_t> journal_bytes = 0;
  std::uint64_t journal_hours = 0;
  std::optional<std::uint64_t> history_bytes = 0;
  std::size_t keep = 2;
  std::uint64_t backup_bytes = 0;

  [[nodiscard]] HistoryLimits limits_for(std::uint64_t state_bytes) const;
};

struct StoredSnapshot {
  std::uint64_t index = 0;
  std::uint64_t bytes = 0;
  std::int64_t time_ns = 0;
  bool is_pinned = false;  ///< It is the first snapshot after an upgrade or a break.
};

/// The segments and snapshots of a data directory, oldest first.
struct StoredHistory {
  std::vector<SegmentSpan> segments = {};
  std::vector<StoredSnapshot> snapshots = {};

  /// Reads only the headers of the files.
  [[nodiscard]] static Result<StoredHistory> read(Disk& disk, const std::string& directory);

  [[nodiscard]] std::uint64_t first_index() const { return segments.empty() ? 1 : segments.front().first_index; }
  /// Returns true if the invariant holds.
  [[nodiscard]] bool is_replayable() const;

  /// Removes the segments that exceed the limits from this object. Returns the first batch to keep, or 0 for all.
  /// The size limit is rounded to an older snapshot. The age limit and a lack of space are rounded to a newer one.
  std::uint64_t prune_segments(const HistoryLimits& limits, std::int64_t now_ns);
  /// Removes the snapshots that exceed the limits from this object. The remaining ones are evenly spaced.
  void prune_snapshots(const HistoryLimits& limits);
};

/// Deletes the files that StoredHistory::prune_snapshots() selects.
[[nodiscard]] Result<void> remove_unneeded_snapshots(Disk& disk, const std::string& directory,
                                                     const HistoryLimits& limits);

}  // namespace lockstep
