// SPDX-License-Identifier: Apache-2.0
#include "runtime/storage/stored_history.hpp"

#include <algorithm>
#include <ranges>
#include <utility>

#include "journal/snapshot/snapshots.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/core/genesis.hpp"

namespace lockstep {
namespace {

/// Returns the number of segments that can be pruned if `batch` must stay.
std::size_t segments_before(const StoredHistory& history, std::uint64_t batch) {
  std::size_t count = history.segments.size();
  while (count > 1 && history.segments[count - 1].first_index > batch) --count;
  return std::max<std::size_t>(count, 1) - 1;
}

std::uint64_t journal_bytes_before(const StoredHistory& history, std::uint64_t batch) {
  std::uint64_t bytes = 0;
  for (const SegmentSpan& segment : history.segments | std::views::take(segments_before(history, batch)))
    bytes += segment.bytes;
  return bytes;
}

bool is_in_oldest_segment(const StoredHistory& history, const StoredSnapshot& snapshot) {
  return snapshot.index + 1 >= history.first_index() && segments_before(history, snapshot.index) == 0;
}

/// Returns the last batch at which a replay can start, up to the segment of `batch`, or else 0. Returns `batch` if
/// the journal up to there cannot be replayed anyway.
std::uint64_t older_replay_start(const StoredHistory& history, std::uint64_t batch) {
  if (batch == 0) return 0;
  const std::size_t segment = segments_before(history, batch);
  for (const StoredSnapshot& snapshot : std::views::reverse(history.snapshots)) {
    const std::uint64_t start = snapshot.index + 1;
    if (start >= history.first_index() && segments_before(history, start) <= segment) return start;
  }
  return history.is_replayable() ? 0 : batch;
}

/// Returns the first batch at which a replay can start, from the segment of `batch` on, or else UINT64_MAX.
std::uint64_t newer_replay_start(const StoredHistory& history, std::uint64_t batch) {
  const std::size_t segment = segments_before(history, batch);
  if (segment == 0) return 0;
  for (const StoredSnapshot& snapshot : history.snapshots)
    if (segments_before(history, snapshot.index + 1) >= segment) return snapshot.index + 1;
  return UINT64_MAX;
}

enum class SnapshotNeed {
  optional,  ///< It only makes debugging faster.
  useful,    ///< The journal starts there, now or later. It is removed only to free a full disk.
  essential,
};

/// Returns how much an old snapshot is needed, and the number of batches between its neighbours.
std::pair<SnapshotNeed, std::uint64_t> rank_snapshot(const StoredHistory& history, const HistoryLimits& limits,
                                                     std::size_t i) {
  const StoredSnapshot& snapshot = history.snapshots[i];
  const StoredSnapshot& next = history.snapshots[i + 1];
  if (snapshot.is_pinned) return {SnapshotNeed::essential, 0};
  if (i == 0 && history.first_index() != 1) {
    const bool is_only_start = is_in_oldest_segment(history, snapshot) && !is_in_oldest_segment(history, next);
    return {is_only_start ? SnapshotNeed::essential : SnapshotNeed::useful, UINT64_MAX};
  }
  const StoredSnapshot before = i == 0 ? StoredSnapshot() : history.snapshots[i - 1];
  // A backup can hold much more journal than the limit.
  const std::uint64_t max_gap_bytes = std::max(std::min(limits.journal.max_bytes, limits.spare_bytes) / 2,
                                               journal_bytes_before(history, UINT64_MAX) / 3);
  const std::uint64_t gap_bytes =
      journal_bytes_before(history, next.index + 1) - journal_bytes_before(history, before.index + 1);
  const bool is_gap_long =
      limits.journal.max_age_ns != 0 && next.time_ns - before.time_ns > limits.journal.max_age_ns / 2;
  const bool is_later_start = gap_bytes > max_gap_bytes || (gap_bytes != 0 && is_gap_long);
  return {is_later_start ? SnapshotNeed::useful : SnapshotNeed::optional, next.index - before.index};
}

/// Returns how many of the oldest snapshots recovery does not need.
std::size_t count_old_snapshots(const StoredHistory& history, const HistoryLimits& limits) {
  std::size_t count = history.snapshots.size() - std::min(history.snapshots.size(), limits.keep);
  while (count > 0 && history.snapshots[count - 1].index >= limits.previous_index) --count;
  return count;
}

/// Returns the position of the old snapshot to remove next, or nullopt if all may stay.
std::optional<std::size_t> find_excess_snapshot(const StoredHistory& history, const HistoryLimits& limits) {
  constexpr std::size_t max_count = 64;  // Debugging commands read the header of each.
  const std::size_t count = count_old_snapshots(history, limits);
  if (count == 0) return std::nullopt;
  if (history.snapshots.front().index + 1 < history.first_index()) return 0;
  std::uint64_t bytes = 0;
  for (std::size_t i = 0; i < count; ++i) bytes += history.snapshots[i].bytes;
  const auto rank = [&](std::size_t i) { return rank_snapshot(history, limits, i); };
  const std::size_t least = std::ranges::min(std::views::iota(std::size_t{0}, count), {}, rank);
  const SnapshotNeed need = rank(least).first;
  const std::uint64_t max_bytes =
      need == SnapshotNeed::optional ? std::min(limits.history_bytes, limits.spare_bytes / 4) : limits.spare_bytes;
  if (need == SnapshotNeed::essential || (bytes <= max_bytes && count <= max_count)) return std::nullopt;
  return least;
}

}  // namespace

HistoryLimits HistorySettings::limits_for(std::uint64_t state_bytes) const {
  constexpr std::uint64_t gib_bytes = 1U << 30U;
  constexpr std::int64_t hour_ns = 3'600'000'000'000;
  return {.journal = {journal_bytes.value_or(std::max(16 * gib_bytes, 8 * state_bytes)),
                      static_cast<std::int64_t>(journal_hours) * hour_ns},
          .history_bytes = history_bytes.value_or(std::max(2 * gib_bytes, 4 * state_bytes)),
          .keep = keep,
          .backup_bytes = backup_bytes};
}

Result<StoredHistory> StoredHistory::read(Disk& disk, const std::string& directory) {
  StoredHistory history;
  history.segments = LOCKSTEP_TRY(read_segment_spans(disk, directory));
  const auto indexes = LOCKSTEP_TRY(list_snapshots(disk, directory));
  std::uint64_t earlier_barrier = history.first_index() - 1;
  for (const std::uint64_t index : std::views::reverse(indexes)) {
    const auto summary = read_snapshot_summary(disk, directory + "/" + snapshot_name(index));
    if (!summary && summary.error().code == ErrorCode::corrupt) continue;  // No replay can start from it.
    // Another error may be temporary, and must not cause the removal of a file.
    StoredSnapshot& snapshot = history.snapshots.emplace_back(StoredSnapshot{.index = index, .is_pinned = true});
    if (!summary) continue;
    const std::uint64_t frozen_batch = decode_genesis(summary->genesis()).value_or(Genesis()).frozen_batch;
    const std::uint64_t barrier = std::max(frozen_batch, summary->header.last_break.last_batch);
    snapshot = {index, summary->header.total_bytes, summary->header.time_ns, barrier > earlier_barrier};
    earlier_barrier = std::max(earlier_barrier, barrier);
  }
  return history;
}

bool StoredHistory::is_replayable() const {
  const auto is_start = [this](const StoredSnapshot& snapshot) { return is_in_oldest_segment(*this, snapshot); };
  return first_index() == 1 || std::ranges::any_of(snapshots, is_start);
}

std::uint64_t StoredHistory::prune_segments(const HistoryLimits& limits, std::int64_t now_ns) {
  if (limits.previous_index == 0) return 0;
  const auto within = [&](const Retention& retention) { return first_batch_to_keep(segments, retention, now_ns); };
  std::uint64_t for_backup = UINT64_MAX;
  if (limits.backup_index != 0)
    for_backup = std::max(limits.backup_index, within({limits.journal.max_bytes + limits.backup_bytes}));
  const std::uint64_t by_size = within({limits.journal.max_bytes});
  const std::uint64_t by_age = newer_replay_start(*this, within({UINT64_MAX, limits.journal.max_age_ns}));
  const std::uint64_t by_settings = older_replay_start(*this, std::min(std::max(by_size, by_age), for_backup));
  const std::uint64_t affordable = within({limits.spare_bytes});
  std::uint64_t by_space = newer_replay_start(*this, affordable);
  if (affordable <= for_backup && for_backup < by_space) by_space = older_replay_start(*this, for_backup);
  const std::uint64_t keep_from = std::min(std::max(by_settings, by_space), limits.previous_index + 1);

  const bool was_intact =
      is_replayable() && std::ranges::count(snapshots, limits.previous_index, &StoredSnapshot::index) != 0;
  segments.erase(segments.begin(), segments.begin() + static_cast<std::ptrdiff_t>(segments_before(*this, keep_from)));
  LOCKSTEP_ASSERT(is_replayable() || !was_intact, "the retained journal must start at batch 1 or at a snapshot");
  return keep_from;
}

void StoredHistory::prune_snapshots(const HistoryLimits& limits) {
  const bool was_replayable = is_replayable();
  while (const auto excess = find_excess_snapshot(*this, limits))
    snapshots.erase(snapshots.begin() + static_cast<std::ptrdiff_t>(*excess));
  LOCKSTEP_ASSERT(is_replayable() || !was_replayable, "the retained journal must start at batch 1 or at a snapshot");
}

Result<void> remove_unneeded_snapshots(Disk& disk, const std::string& directory, const HistoryLimits& limits) {
  auto history = LOCKSTEP_TRY(StoredHistory::read(disk, directory));
  history.prune_snapshots(limits);
  return remove_older_snapshots(disk, directory, limits.keep, limits.previous_index, [&](std::uint64_t index) {
    return std::ranges::count(history.snapshots, index, &StoredSnapshot::index) != 0;
  });
}

}  // namespace lockstep
