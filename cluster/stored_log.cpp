// SPDX-License-Identifier: Apache-2.0
#include "cluster/stored_log.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "cluster/log_entry.hpp"
#include "cluster/saved_entries.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/reader.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "journal/write/maintenance.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::cluster {

namespace {

using consensus::EntryKind;
using consensus::SnapshotMark;

/// Returns the index, term and membership just before the log's first entry. Index 0 means the log starts at batch 1.
Result<SnapshotMark> find_base(const std::string& directory, const HardState& hard_state,
                               const std::optional<SnapshotManifest>& snapshot) {
  if (!snapshot) return SnapshotMark{};
  const auto base = log_base_of(hard_state);
  if (!base) return fail(base.error().code, fmt::format("{}: {}", directory, base.error().message));
  if (!*base) return SnapshotMark{};
  if ((*base)->index > snapshot->index)
    return fail(ErrorCode::corrupt,
                fmt::format("{}: the log starts after batch {}, but the newest valid snapshot is of batch {}; copy a "
                            "newer snap-*.snp from another member into this directory",
                            directory, (*base)->index, snapshot->index));
  auto mark = mark_of(**base);
  if (!mark) return fail(mark.error().code, fmt::format("{}: {}", directory, mark.error().message));
  return mark;
}

/// Computes the term and membership at `index` from the log. `base` counts where the log has no such entry.
SnapshotMark mark_at(consensus::Index index, const SnapshotMark& base, const consensus::StoredState& log) {
  SnapshotMark mark = base;
  for (consensus::Index at = log.first_index; at <= index; ++at) {
    const consensus::Entry& entry = log.entries[at - log.first_index];
    mark.index = at;
    mark.term = entry.term;
    if (entry.kind != EntryKind::membership) continue;
    mark.membership_index = at;
    mark.membership = entry.membership;
  }
  return mark;
}

consensus::Index first_saved_entry(const HardState& hard_state) {
  const LogBase base = log_base_of(hard_state).value_or(std::nullopt).value_or(LogBase());
  return std::max(first_needed_entry(hard_state), base.index + 1);
}

Result<SavedRange> saved_range(Disk& disk, const std::string& directory, const HardState& hard_state,
                               std::uint64_t index) {
  const auto snapshot = LOCKSTEP_TRY(read_snapshot_manifest(disk, directory + "/" + snapshot_name(index)));
  return SavedRange{first_saved_entry(hard_state), index, snapshot.chain};
}

}  // namespace

static_assert(unknown_recovery_target == consensus::unknown_recovery_target);

consensus::HardVote vote_of(const HardState& state) {
  return {state.term, state.voted_for == 0 ? 0 : state.voted_for - 1};
}

std::uint64_t first_needed_entry(const HardState& hard_state) {
  if (snapshot_base_of(hard_state)) return hard_state.snapshot_index;
  return log_base_of(hard_state).value_or(std::nullopt).value_or(LogBase()).index;
}

Result<void> save_log(Disk& disk, const std::string& directory, const consensus::Engine& engine) {
  const auto hard_state = LOCKSTEP_TRY(load_hard_state(disk, directory));
  const auto snapshots = LOCKSTEP_TRY(list_snapshots(disk, directory));
  if (snapshots.empty() || snapshots.front() <= hard_state.snapshot_index) return {};
  const SavedRange range = LOCKSTEP_TRY(saved_range(disk, directory, hard_state, snapshots.front()));
  if (engine.status().last_index < range.last_index || engine.entry(range.first_index) == nullptr) return {};
  const auto segments = LOCKSTEP_TRY(read_segment_spans(disk, directory));
  if (segments.size() < 2 || segments.back().first_index < range.first_index) return {};
  return save_entries(disk, directory, range, [&](consensus::Index index) { return *engine.entry(index); });
}

Result<std::vector<consensus::Entry>> read_saved_log(Disk& disk, const std::string& directory,
                                                     const HardState& hard_state, std::uint64_t index) {
  const SavedRange range = LOCKSTEP_TRY(saved_range(disk, directory, hard_state, index));
  return load_entries(disk, directory, range);
}

Result<StoredLog> read_stored_log(Disk& disk, const std::string& directory, const HardState& hard_state,
                                  const std::optional<SnapshotManifest>& snapshot, std::uint64_t from_index,
                                  std::vector<consensus::Entry> saved) {
  StoredLog log;
  if (const consensus::Index first = first_saved_entry(hard_state); from_index > first) {
    LOCKSTEP_ASSERT(from_index - first <= saved.size(), "the saved entries must reach the first batch that is read");
    saved.resize(from_index - first);
    log.state.entries = std::move(saved);
    from_index = first;
  }

  log.state.vote = vote_of(hard_state);
  if (hard_state.recovery_state != RecoveryState::normal)
    log.state.recovery_target_index = hard_state.recovery_target_index;
  log.state.lost_unsynced = hard_state.recovery_state == RecoveryState::lost_unsynced;

  auto base = LOCKSTEP_TRY(find_base(directory, hard_state, snapshot));
  log.state.first_index = base.index + 1;
  if (from_index > log.state.first_index) {
    const auto newest = snapshot_base_of(hard_state);
    LOCKSTEP_ASSERT(newest && snapshot && from_index <= newest->index && newest->index <= snapshot->index,
                    "a log that omits entries must contain the batch of a snapshot whose membership is known");
    base = LOCKSTEP_TRY(mark_of(*newest));
    log.state.first_index = from_index;
  }

  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, log.state.first_index + log.state.entries.size()));
  // A batch that has run is committed, so the replay at startup can check every recorded hash.
  const auto hashed = LOCKSTEP_TRY(last_hash_entry(disk, directory, hard_state.cluster_id, hard_state.replica_id, 0));
  for (;;) {
    auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) break;
    log.state.entries.push_back(LOCKSTEP_TRY(entry_of(reader.term(), *batch)));
    if (hashed && hashed->chain == batch->header->chain) log.commit_index = hashed->index;
    if (is_only(*batch, RecordKind::activate)) log.activations.push_back(batch->header->index);
  }

  // A new cluster starts in term 1 without storing that term, so a non-empty log implies a term of at least 1.
  if (!log.state.entries.empty()) log.state.vote.term = std::max<consensus::Term>(log.state.vote.term, 1);
  const consensus::Index last = log.state.first_index - 1 + log.state.entries.size();
  log.commit_index =
      std::min<std::uint64_t>(std::max({log.commit_index, reader.commit_index(), hard_state.activation_index}), last);
  if (!snapshot) return log;

  const SnapshotManifest& manifest = *snapshot;
  if (last < manifest.index)
    return fail(ErrorCode::corrupt, fmt::format("{}: the journal ends at batch {}, before the snapshot of batch {}",
                                                directory, last, manifest.index));
  log.state.snapshot = consensus::Snapshot{mark_at(manifest.index, base, log.state), encode(manifest)};
  log.commit_index = std::max<std::uint64_t>(log.commit_index, manifest.index);
  return log;
}

Result<CorruptLog> read_corrupt_log(Disk& disk, const std::string& directory, const HardState& hard_state) {
  CorruptLog log;
  if (const auto base = log_base_of(hard_state); base && *base) {
    if (auto mark = mark_of(**base); mark) log = {std::move(mark->membership), mark->membership_index, mark->index};
  }
  auto reader = JournalReader::open(disk, directory, 0);
  if (!reader)
    return reader.error().code == ErrorCode::corrupt ? Result<CorruptLog>(log) : std::unexpected(reader.error());
  for (;;) {
    const auto batch = reader->next();
    if (!batch && batch.error().code != ErrorCode::corrupt) return std::unexpected(batch.error());
    if (!batch) {
      if (LOCKSTEP_TRY(reader->skip_corruption())) continue;
    }
    if (!batch || !*batch) break;
    auto entry = entry_of(reader->term(), **batch);
    if (!entry || entry->kind != EntryKind::membership) continue;
    log.members = std::move(entry->membership);
    log.members_index = (*batch)->header->index;
  }
  log.commit_index = std::max<std::uint64_t>(log.commit_index, reader->commit_index());
  return log;
}

}  // namespace lockstep::cluster
