// SPDX-License-Identifier: Apache-2.0
#include "server/host/directory_watcher.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/aligned_buffer.hpp"
#include "base/log.hpp"
#include "journal/format/block.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/snapshot/snapshots.hpp"

namespace lockstep {
namespace {

/// Returns the size that a segment's header states, or 0 if that is unreadable or corrupt.
std::uint64_t allocated_bytes_of(Disk& disk, FileId segment) {
  AlignedBuffer sector(sizeof(SegmentHeader));
  if (disk.read(segment, 0, sector.span()) != sizeof(SegmentHeader)) return 0;

  SegmentHeader header;
  std::memcpy(&header, sector.data(), sizeof header);
  return segment_header_defect(header) ? 0 : header.segment_bytes;
}

}  // namespace

DirectoryWatcher::DirectoryWatcher(Disk& disk, std::string directory, const SegmentMarks& segments)
    : disk_(disk), directory_(std::move(directory)), segments_(segments) {
  check();
  missing_at_start_ = missing_snapshot_.exchange(0, std::memory_order_relaxed);
}

void DirectoryWatcher::poll(std::int64_t now_ns) {
  if (now_ns < next_check_ns_.load(std::memory_order_relaxed)) return;

  next_check_ns_.store(now_ns + interval_ns, std::memory_order_relaxed);
  check();
}

bool DirectoryWatcher::check() {
  const std::lock_guard lock(mutex_);
  if (are_files_gone()) return true;

  evidence_ = find_evidence();
  if (evidence_.empty()) return false;

  are_files_gone_.store(true, std::memory_order_release);
  log(LogLevel::error, "node",
      "{}: {}, so this node acknowledges nothing more; its memory may hold the only copy of the state, so do not stop "
      "it, and run `lockstep recover`",
      directory_, evidence_);
  return true;
}

std::string DirectoryWatcher::find_evidence() {
  if (const Fate fate = fate_of(""); fate != Fate::present)
    return fate == Fate::deleted ? "the data directory was deleted or moved"
                                 : "the data directory was replaced or unmounted";
  if (const Fate fate = fate_of(hard_state_name); fate != Fate::present)
    return fmt::format("the file {} was {}", hard_state_name, fate == Fate::deleted ? "deleted" : "replaced");

  // A file exists before the hard state lists it, so read the hard state first.
  const Result<HardState> state = load_hard_state(disk_, directory_);
  const Result<std::vector<std::string>> names = disk_.list(directory_);
  // A read during an update can fail too, so only a second failure is proof.
  const bool is_state_corrupt = !state && state.error().code == ErrorCode::corrupt && is_hard_state_readable();
  if (std::exchange(was_state_corrupt_, is_state_corrupt) && is_state_corrupt)
    return fmt::format("the file {} was overwritten or truncated", hard_state_name);
  if (!state || !names) return {};

  find_missing_snapshot(*state, *names);
  find_missing_old_segment(*state, *names);
  if (std::string lost = find_lost_segment(*state, *names); !lost.empty()) return lost;

  // The writer goes on behind the damage, so the block of the previous check is the one that shows it.
  const SegmentMarks::Block latest = segments_.last_durable.load(std::memory_order_relaxed);
  const SegmentMarks::Block earlier = std::exchange(watched_block_, latest);
  if (!is_erased(earlier)) return {};
  return fmt::format("the journal segment {} was overwritten or truncated", segment_name(earlier.segment_id));
}

/// load_hard_state() takes an unreadable copy for a corrupt one.
bool DirectoryWatcher::is_hard_state_readable() {
  const auto file = OwnedFile::open(disk_, directory_ + "/" + hard_state_name, OpenMode::read);
  AlignedBuffer bytes(hard_state_file_bytes);
  return file && disk_.read(file->id(), 0, bytes.span());
}

/// A copy over the file, or a truncation, keeps its identity. Both leave zeros where the newest blocks were, or
/// a shorter file.
bool DirectoryWatcher::is_erased(SegmentMarks::Block block) {
  if (block.segment_id == 0) return false;
  if (open_segment_id_ != block.segment_id) {
    // Direct reads leave no pages in the cache, which the journal's writes would have to evict.
    auto file = OwnedFile::open(disk_, directory_ + "/" + segment_name(block.segment_id), OpenMode::read_direct);
    if (!file) return false;
    open_segment_ = std::move(*file);
    open_segment_id_ = block.segment_id;
    open_segment_bytes_ = allocated_bytes_of(disk_, open_segment_.id());
  }

  AlignedBuffer sector(disk_block_bytes);
  const auto read = disk_.read(open_segment_.id(), std::uint64_t{block.sector} * disk_block_bytes, sector.span());
  const auto is_zero = [](std::byte byte) { return byte == std::byte{0}; };
  const bool is_cleared = read && std::ranges::all_of(sector.span().first(*read), is_zero);
  const bool is_shorter = disk_.size(open_segment_.id()).value_or(UINT64_MAX) < open_segment_bytes_;
  if (!is_cleared && !is_shorter) return false;

  // Packing and pruning shorten a file too.
  const Result<HardState> later = load_hard_state(disk_, directory_);
  return later && block.segment_id >= later->oldest_segment_id &&
         block.segment_id > segments_.last_packed.load(std::memory_order_acquire);
}

std::string DirectoryWatcher::find_lost_segment(const HardState& state, const std::vector<std::string>& names) {
  // Only the newest segments are open.
  constexpr std::uint64_t max_open_segments = 4;
  const std::uint64_t first = std::max(state.oldest_segment_id, segments_.first_needed.load(std::memory_order_relaxed));

  for (std::uint64_t id = first; id <= state.newest_segment_id; ++id) {
    const std::string name = segment_name(id);
    if (!std::ranges::binary_search(names, name) && fate_of(name) == Fate::deleted) {
      // Pruning and a clean stop remove a segment after the hard state has dropped it.
      const Result<HardState> later = load_hard_state(disk_, directory_);
      const bool is_listed = later && id >= later->oldest_segment_id && id <= later->newest_segment_id;
      if (is_listed) return fmt::format("the journal segment {} was deleted", name);
    }

    const bool may_be_open = id + max_open_segments > state.newest_segment_id;
    if (!may_be_open || fate_of(name) != Fate::replaced) continue;
    if (id > segments_.last_packed.load(std::memory_order_acquire))
      return fmt::format("the journal segment {} was replaced", name);
  }

  std::erase_if(identities_, [&](const auto& entry) {
    const std::optional<std::uint64_t> id = segment_id_of(entry.first);
    return id && *id + max_open_segments <= state.newest_segment_id;
  });
  return {};
}

void DirectoryWatcher::find_missing_snapshot(const HardState& state, const std::vector<std::string>& names) {
  std::uint64_t missing = 0;
  const bool was_present = state.snapshot_index != 0 && state.snapshot_index != missing_at_start_;
  if (was_present && !std::ranges::binary_search(names, snapshot_name(state.snapshot_index))) {
    const Result<HardState> later = load_hard_state(disk_, directory_);
    if (later && later->snapshot_index == state.snapshot_index) missing = state.snapshot_index;
  }
  missing_snapshot_.store(missing, std::memory_order_relaxed);
}

void DirectoryWatcher::find_missing_old_segment(const HardState& state, const std::vector<std::string>& names) {
  const std::uint64_t first_needed = segments_.first_needed.load(std::memory_order_relaxed);
  std::uint64_t missing = 0;
  for (std::uint64_t id = state.oldest_segment_id; id < first_needed; ++id)
    if (!std::ranges::binary_search(names, segment_name(id))) missing = id;

  // Packing replaces a file, and pruning removes one after the hard state has dropped it.
  const Result<HardState> later = missing == 0 ? state : load_hard_state(disk_, directory_);
  const bool is_deleted =
      later && missing >= later->oldest_segment_id && fate_of(segment_name(missing)) == Fate::deleted;
  const bool was_deleted = lacks_old_segment_.exchange(is_deleted, std::memory_order_relaxed);
  if (is_deleted && !was_deleted)
    log(LogLevel::error, "journal", "{}: the old segment {} was deleted; the state is intact; run `lockstep recover`",
        directory_, segment_name(missing));
}

DirectoryWatcher::Fate DirectoryWatcher::fate_of(const std::string& name) {
  const auto identity = disk_.identify(name.empty() ? directory_ : directory_ + "/" + name);
  if (!identity) return Fate::present;
  if (!*identity) return Fate::deleted;

  const FileIdentity& first_seen = identities_.try_emplace(name, **identity).first->second;
  return first_seen == **identity ? Fate::present : Fate::replaced;
}

}  // namespace lockstep
