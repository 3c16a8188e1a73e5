// SPDX-License-Identifier: Apache-2.0
#include "journal/write/maintenance.hpp"

#include <algorithm>
#include <ranges>
#include <utility>

#include "base/log.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/read/block_stream.hpp"
#include "journal/read/segment_scan.hpp"

namespace lockstep {

JournalMaintenance::JournalMaintenance(HardStateFile&& hard_state, std::string directory,
                                       std::vector<SegmentStart> segments)
    : hard_state_(std::move(hard_state)),
      directory_(std::move(directory)),
      state_(hard_state_.value()),
      segments_(std::move(segments)) {
  mark_needed_segments();
}

bool JournalMaintenance::request_prune_oldest(std::span<const std::uint64_t> snapshots) {
  if (segments_.size() < 2 || segments_[1].first_index > state_.previous_snapshot_index) return false;
  std::uint64_t next = state_.previous_snapshot_index;
  for (const std::uint64_t index : snapshots)
    if (index >= segments_[1].first_index) next = std::min(next, index);
  log(LogLevel::warning, "journal", "{}: pruning the segments before batch {} to make space for a new one{}",
      directory_, next, backup_index_ != 0 && backup_index_ < next ? "; the backup may still need them" : "");
  keep_from_index_ = std::max(keep_from_index_.value_or(0), next);
  return true;
}

bool JournalMaintenance::due(std::uint64_t durable_index) const {
  return keep_from_index_ || pending_vote_ || normal_state_pending_ || truncate_flag_pending_ || indexes_pending_ ||
         (pending_mark_ && pending_mark_->index <= durable_index);
}

HardState JournalMaintenance::next_state(std::uint64_t newest_segment_id, std::uint64_t durable_index,
                                         const Digest& durable_chain) const {
  HardState next = state_;
  next.newest_segment_id = newest_segment_id;
  next.durable_index = durable_index;
  next.durable_chain = durable_chain;
  if (pending_mark_ && pending_mark_->index <= durable_index) {
    next.snapshot_index = pending_mark_->index;
    next.snapshot_term = pending_mark_->term;
    next.snapshot_chain = pending_mark_->chain;
    next.snapshot_digest = pending_mark_->digest;
    next.previous_snapshot_index = pending_mark_->previous_index;
    if (pending_mark_->base.index != 0) put_log_base(pending_mark_->base, next);
    put_snapshot_members(pending_mark_->newest, next);
  }
  next.acknowledged = acknowledged_;
  put_recorded_skips(recorded_skips_, next);
  next.boot_clock = boot_clock_;
  next.resumed_after_index = resumed_after_index_;
  next.backup_index = backup_index_;
  if (pending_vote_) {
    next.term = pending_vote_->term;
    next.voted_for = pending_vote_->voted_for;
  }
  if (truncate_flag_pending_) next.flags |= hard_state_has_truncates;
  if (normal_state_pending_) {
    next.recovery_state = RecoveryState::normal;
    next.recovery_target_index = 0;
  }
  return next;
}

void JournalMaintenance::stored(const HardState& next) {
  state_ = next;
  indexes_pending_ = false;
  if (pending_mark_ && pending_mark_->index == next.snapshot_index &&
      pending_mark_->previous_index == next.previous_snapshot_index)
    pending_mark_.reset();
  if (pending_vote_ == Vote{next.term, next.voted_for}) pending_vote_.reset();
  if (next.recovery_state == RecoveryState::normal) normal_state_pending_ = false;
  if ((next.flags & hard_state_has_truncates) != 0) truncate_flag_pending_ = false;
  std::erase_if(segments_, [&](const SegmentStart& segment) { return segment.segment_id < next.oldest_segment_id; });
  mark_needed_segments();
}

void JournalMaintenance::mark_needed_segments() {
  std::uint64_t first_needed = state_.oldest_segment_id;
  for (const SegmentStart& segment : segments_)
    if (segment.first_index <= state_.snapshot_index) first_needed = segment.segment_id;
  marks_->first_needed.store(first_needed, std::memory_order_relaxed);
}

std::uint64_t JournalMaintenance::oldest_segment_to_keep(const HardState& next) const {
  const std::uint64_t after_previous = next.previous_snapshot_index + (next.previous_snapshot_index != 0 ? 1 : 0);
  const std::uint64_t keep_from = std::min({*keep_from_index_, after_previous, next.durable_index});
  std::uint64_t oldest = next.oldest_segment_id;
  for (const SegmentStart& segment : segments_)
    if (segment.first_index <= keep_from) oldest = std::max(oldest, segment.segment_id);
  return oldest;
}

void JournalMaintenance::begin(const HardState& next) {
  next_ = next;
  if (keep_from_index_) next_.oldest_segment_id = oldest_segment_to_keep(next);
  keep_from_index_.reset();
  fatal_.reset();
}

Result<void> JournalMaintenance::run(Disk& disk) {
  if (auto stored = hard_state_.store(next_); !stored) {
    fatal_ = Error{ErrorCode::io, stored.error().message};
    return stored;
  }
  if (state_.oldest_segment_id == next_.oldest_segment_id) return {};
  for (std::uint64_t id = state_.oldest_segment_id; id < next_.oldest_segment_id; ++id)
    if (auto removed = disk.remove(directory_ + "/" + segment_name(id)); !removed)
      log(LogLevel::warning, "journal", "cannot prune the journal: {}; the next startup removes the file",
          removed.error().message);
  auto synced = disk.sync_directory(directory_);
  if (!synced) fatal_ = synced.error();
  return synced;
}

std::optional<Error> JournalMaintenance::finish() {
  if (!fatal_) stored(next_);
  return std::exchange(fatal_, std::nullopt);
}

Result<std::vector<SegmentSpan>> read_segment_spans(Disk& disk, const std::string& directory) {
  const auto state = LOCKSTEP_TRY(load_hard_state(disk, directory));
  const auto files = LOCKSTEP_TRY(list_journal(disk, directory));
  std::vector<SegmentSpan> spans;
  for (const std::uint64_t id : files.segments) {
    if (id < state.oldest_segment_id) continue;
    BlockStream segment(disk);
    LOCKSTEP_TRY(segment.open(directory + "/" + segment_name(id)));
    const BlockHeader* first = segment.peek_block_header();
    if (first == nullptr) continue;  // The segment is preallocated or corrupt.
    const JournalPosition before = position_before(*first);
    spans.push_back({before.index + 1, before.time_ns, segment.file_bytes()});
  }
  return spans;
}

std::uint64_t first_batch_to_keep(std::span<const SegmentSpan> segments, const Retention& retention,
                                  std::int64_t now_ns) {
  std::uint64_t bytes = 0;
  for (const SegmentSpan& segment : std::views::reverse(segments)) {
    bytes += segment.bytes;
    const bool next_is_too_old = retention.max_age_ns != 0 && now_ns - segment.start_ns > retention.max_age_ns;
    if (bytes >= retention.max_bytes || next_is_too_old) return segment.first_index;
  }
  return 0;
}

}  // namespace lockstep
