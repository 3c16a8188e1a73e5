// SPDX-License-Identifier: Apache-2.0
#include "journal/snapshot/snapshots.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <charconv>
#include <functional>
#include <ranges>

#include "journal/disk/disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/format.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/read/reader.hpp"
#include "journal/read/segment_scan.hpp"

namespace lockstep {
namespace {

constexpr std::string_view snapshot_prefix = "snap-";
constexpr std::string_view snapshot_suffix = ".snp";
constexpr std::string_view partial_snapshot_suffix = ".snp.tmp";
constexpr std::size_t index_digits = 16;

/// Returns true if the journal continues from the snapshot, or false if a gap separates them. Fails if they conflict.
Result<bool> reaches_back_to(Disk& disk, const std::string& directory, const std::string& path,
                             const SnapshotHeader& header) {
  const auto state = LOCKSTEP_TRY(load_hard_state(disk, directory));
  if (state.cluster_id != header.cluster_id)
    return fail(
        ErrorCode::incompatible,
        fmt::format("{} belongs to cluster {}, but {} belongs to cluster {}; remove the files of the wrong cluster",
                    path, header.cluster_id.hex(), directory, state.cluster_id.hex()));
  auto reader = JournalReader::open(disk, directory, header.index + 1);
  if (!reader && reader.error().code == ErrorCode::incomplete) return false;
  if (!reader) return std::unexpected(reader.error());
  // At the end of the journal, next() would scan all preallocated space.
  if (reader->position().index == header.index && reader->position().chain == header.chain) return true;
  const auto batch = LOCKSTEP_TRY(reader->next());
  const JournalPosition& end = reader->position();
  if (!batch && end.index == 0) return true;  // An empty journal is compatible with any snapshot.
  if (!batch && end.index < header.index)
    return fail(ErrorCode::corrupt, fmt::format("{} holds the state at batch {}, but the journal ends at batch {} and "
                                                "has lost data; {}",
                                                path, header.index, end.index, restore_advice));
  const Digest& chain = batch ? batch->header->prev_chain : end.chain;
  if (chain == header.chain) return true;
  return fail(ErrorCode::incompatible,
              fmt::format("{} comes from a different journal: at batch {} its chain hash is {}, but this journal has "
                          "{}; remove whichever does not belong in the directory",
                          path, header.index, header.chain.hex(), chain.hex()));
}

Result<bool> begins_at_first_batch(Disk& disk, const std::string& directory) {
  const auto reader = JournalReader::open(disk, directory, 1);
  if (!reader && reader.error().code == ErrorCode::incomplete) return false;
  if (!reader) return std::unexpected(reader.error());
  return reader->hard_state().oldest_segment_id == 1;
}

/// Syncs a file, so that startup does not rely on contents that a power cut could still undo.
Result<void> sync_file(Disk& disk, const std::string& path) {
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
  return disk.sync(file.id());
}

Result<SnapshotReader> open_validated(Disk& disk, const std::string& path, const SnapshotValidator& validator) {
  LOCKSTEP_TRY(sync_file(disk, path));
  auto reader = LOCKSTEP_TRY(SnapshotReader::open(disk, path));
  if (!validator) return SnapshotVerifier(std::move(reader)).finish();
  LOCKSTEP_TRY(validator(reader));
  return reader;
}

/// Avoids the snapshots that the hard state does not list. On a member, no quorum has confirmed their state hash, so
/// their state could differ from the other members'. Drops them from `snapshots` if the journal can be replayed from
/// batch 1. Otherwise moves them to the end, as a last resort.
void put_unconfirmed_last(Disk& disk, const std::string& directory, bool has_first_batch, SnapshotUse use,
                          std::vector<std::uint64_t>& snapshots) {
  const auto state = load_hard_state(disk, directory);
  if (!state || (!state->is_member() && use != SnapshotUse::startup)) return;
  const auto named =
      std::ranges::find_if(snapshots, [&](std::uint64_t index) { return index <= state->snapshot_index; });
  const auto unnamed = std::rotate(snapshots.begin(), named, snapshots.end());
  if (has_first_batch) snapshots.erase(unnamed, snapshots.end());
}

}  // namespace

std::string snapshot_name(std::uint64_t index) {
  return fmt::format("{}{:016x}{}", snapshot_prefix, index, snapshot_suffix);
}

std::optional<std::uint64_t> snapshot_index_of(std::string_view name) {
  if (name.size() != snapshot_prefix.size() + index_digits + snapshot_suffix.size()) return std::nullopt;
  std::uint64_t index = 0;
  const std::string_view digits = name.substr(snapshot_prefix.size(), index_digits);
  const auto parsed = std::from_chars(digits.data(), digits.data() + digits.size(), index, 16);
  if (parsed.ec != std::errc{} || snapshot_name(index) != name) return std::nullopt;
  return index;
}

bool is_temporary_snapshot(std::string_view name) {
  return name.starts_with(snapshot_prefix) && name.ends_with(partial_snapshot_suffix);
}

Result<std::vector<std::uint64_t>> list_snapshots(Disk& disk, const std::string& directory) {
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  std::vector<std::uint64_t> found;
  for (const std::string& name : names)
    if (const auto index = snapshot_index_of(name)) found.push_back(*index);
  std::ranges::sort(found, std::greater{});
  return found;
}

Result<void> remove_temporary_snapshots(Disk& disk, const std::string& directory) {
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  for (const std::string& name : names) {
    if (!is_temporary_snapshot(name)) continue;
    LOCKSTEP_TRY(disk.remove(directory + "/" + name));
  }
  return {};
}

Result<void> remove_older_snapshots(Disk& disk, const std::string& directory, std::size_t keep,
                                    std::uint64_t previous_index, const std::function<bool(std::uint64_t)>& is_needed) {
  const auto found = LOCKSTEP_TRY(list_snapshots(disk, directory));
  Result<void> result;
  for (std::size_t i = keep; i < found.size(); ++i) {
    if (found[i] >= previous_index || (is_needed && is_needed(found[i]))) continue;
    if (auto removed = disk.remove(directory + "/" + snapshot_name(found[i])); !removed) result = removed;
  }
  return result;
}

Result<std::vector<std::uint64_t>> segments_after_snapshot(Disk& disk, const std::string& directory,
                                                           const SnapshotHeader& snapshot) {
  const auto reached = LOCKSTEP_TRY(reaches_back_to(disk, directory, snapshot_name(snapshot.index), snapshot));
  auto files = LOCKSTEP_TRY(list_journal(disk, directory));
  const auto state = LOCKSTEP_TRY(load_hard_state(disk, directory));
  std::vector<std::uint64_t> needed;
  for (const std::uint64_t id : std::ranges::reverse_view(files.segments)) {
    if (!reached || id < state.oldest_segment_id) break;
    BlockStream segment(disk);
    LOCKSTEP_TRY(segment.open(directory + "/" + segment_name(id)));
    if (!holds_block(segment)) continue;
    const BlockExamination first = segment.examine();
    if (first.verdict != BlockVerdict::valid)
      return fail(ErrorCode::corrupt,
                  fmt::format("{}: the first block is invalid: {}; run `lockstep verify --files` for details",
                              segment.path(), first.cause));
    needed.insert(needed.begin(), id);
    if (position_before(*first.header).index <= snapshot.index) return needed;
  }
  return fail(ErrorCode::incomplete,
              fmt::format("the journal in {} begins after batch {}, which is needed to continue from the snapshot",
                          directory, snapshot.index + 1));
}

Result<SnapshotChoice> choose_snapshot(Disk& disk, const std::string& directory, std::uint64_t last_index,
                                       SnapshotUse use, const SnapshotValidator& validator) {
  const auto whole = LOCKSTEP_TRY(begins_at_first_batch(disk, directory));
  SnapshotChoice choice;
  auto found = LOCKSTEP_TRY(list_snapshots(disk, directory));
  const auto later = std::ranges::rotate(found, std::ranges::lower_bound(found, last_index, std::greater{}));
  std::ranges::reverse(later);
  if (whole) found.erase(later.begin(), later.end());
  if (use != SnapshotUse::resumption) put_unconfirmed_last(disk, directory, whole, use, found);
  for (const std::uint64_t index : found) {
    const std::string path = directory + "/" + snapshot_name(index);
    auto reader = open_validated(disk, path, validator);
    if (reader && reader->header().index != index)
      reader = fail(ErrorCode::corrupt,
                    fmt::format("{} is misnamed: it holds the state at batch {}", path, reader->header().index));
    if (!reader) {
      if (reader.error().code == ErrorCode::incompatible) return std::unexpected(reader.error());
      choice.skip_reasons.push_back(reader.error().message);
      continue;
    }
    if (!LOCKSTEP_TRY(reaches_back_to(disk, directory, path, reader->header()))) {
      choice.skip_reasons.push_back(fmt::format(
          "{}: the journal begins after batch {}, which is needed to continue from this snapshot", path, index + 1));
      continue;
    }
    choice.snapshot.emplace(std::move(*reader));
    return choice;
  }
  if (whole) return choice;
  return fail(
      ErrorCode::corrupt,
      fmt::format("{}: the journal does not begin at batch 1 and has no usable snapshot ({}); copy one of its "
                  "snapshots (snap-*.snp) from a backup or another member; otherwise {}",
                  directory, choice.skip_reasons.empty() ? "none found" : choice.skip_reasons.front(), restore_advice));
}

}  // namespace lockstep
