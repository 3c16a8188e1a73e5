// SPDX-License-Identifier: Apache-2.0
#include "journal/write/preallocator.hpp"

#include <algorithm>

#include "journal/format/directory.hpp"
#include "journal/format/segment_file.hpp"
#include "journal/snapshot/snapshots.hpp"

namespace lockstep {

SegmentPreallocator::SegmentPreallocator(Disk& disk, JournalMaintenance& maintenance, const JournalOptions& options,
                                         const Recovered& recovered)
    : disk_(disk),
      maintenance_(maintenance),
      options_(options),
      directory_(recovered.directory),
      nonce_seed_(recovered.seed),
      first_segment_id_(recovered.last_segment_id + 1),
      small_segment_id_(recovered.is_handover ? first_segment_id_ : 0) {
  newest_header_.segment_id = recovered.last_segment_id;
  newest_header_.nonce = recovered.last_nonce;
  ready_.reserve(options.preallocated_segments + 1);
}

SegmentPreallocator::~SegmentPreallocator() {
  for (const WritableSegment& unused : ready_) disk_.close(unused.file);
  if (!is_idle()) disk_.close(task_segment_.file);
}

WritableSegment SegmentPreallocator::take() {
  const WritableSegment next = ready_.front();
  ready_.erase(ready_.begin());
  return next;
}

SegmentHeader SegmentPreallocator::next_header(std::int64_t created_ns) const {
  const HardState& state = maintenance_.state();
  SegmentHeader header;
  header.cluster_id = state.cluster_id;
  header.replica_id = state.replica_id;
  header.segment_id = newest_header_.segment_id + 1;
  header.prev_nonce = newest_header_.nonce;
  const std::uint64_t nonce_input[2] = {header.segment_id, state.incarnation};
  header.nonce = xxh3_64(std::as_bytes(std::span(nonce_input)), nonce_seed_);
  header.segment_bytes = options_.segment_bytes;
  if (is_small(header.segment_id))
    header.segment_bytes =
        std::min(header.segment_bytes, min_segment_bytes + 4 * block_total_bytes(options_.max_batch_bytes));
  header.max_inflight = options_.durability == Durability::fsync ? options_.max_inflight : 0;
  header.max_batch_bytes = options_.max_batch_bytes;
  header.max_record_bytes = options_.max_record_bytes;
  header.incarnation = state.incarnation;
  header.created_ns = created_ns;
  std::ranges::copy(options_.build_id, header.build_id);
  return header;
}

SegmentPreallocator::Task SegmentPreallocator::begin_creating(std::int64_t created_ns) {
  state_ = State::creating;
  task_error_.reset();
  pacer_.start();
  pacer_.set_mode(Pacer::Mode::urgent);
  const SegmentHeader header = next_header(created_ns);
  // The load is not known yet when the first segment is created, and no client waits for it.
  const bool is_first = header.segment_id == first_segment_id_;
  task_segment_ = {.header = header, .has_written_zeros = is_first && gains_from_zeros()};
  // The task gets a copy of reserved_bytes_, because share_disk() may be called while it runs.
  return [this, reserved_bytes = reserved_bytes_](Disk& disk) -> Result<void> {
    disk.pace_with(pacer_);
    // Remove any file left by a failed attempt or a crash.
    static_cast<void>(disk.remove(directory_ + "/" + segment_name(task_segment_.header.segment_id) + ".tmp"));
    const OpenMode mode = options_.durability == Durability::write ? OpenMode::create : OpenMode::create_direct;
    const auto file = make_segment(disk, directory_, task_segment_.header, reserved_bytes, mode);
    if (!file) {
      task_error_ = file.error();
      task_snapshots_ = list_snapshots(disk, directory_).value_or(std::vector<std::uint64_t>());
      return std::unexpected(file.error());
    }
    task_segment_.file = *file;
    if (!task_segment_.has_written_zeros) return {};
    if (const auto zeroed = write_zeros(disk); !zeroed) task_error_ = zeroed.error();
    return {};
  };
}

SegmentPreallocator::Task SegmentPreallocator::begin_zeroing() {
  state_ = State::zeroing;
  task_error_.reset();
  pacer_.start();
  task_segment_ = ready_.front();
  return [this](Disk& disk) {
    disk.pace_with(pacer_);
    auto zeroed = write_zeros(disk);
    if (!zeroed) task_error_ = zeroed.error();
    return zeroed;
  };
}

Result<void> SegmentPreallocator::write_zeros(Disk& disk) const {
  const SegmentHeader& header = task_segment_.header;
  LOCKSTEP_TRY(disk.write_zeros(task_segment_.file, sizeof header, header.segment_bytes - sizeof header));
  return disk.sync(task_segment_.file);
}

std::optional<Error> SegmentPreallocator::finish_task(std::int64_t now_ns, bool may_prune) {
  const bool is_cancelled =
      task_error_ && task_error_->code == ErrorCode::busy && pacer_.mode() == Pacer::Mode::cancelled;
  const bool is_full = task_error_ && task_error_->code == ErrorCode::full;
  if (is_zeroing()) {
    // The zeros are optional. A copy-on-write file system may lack the space for them.
    ready_.front().has_written_zeros = !is_cancelled;
    state_ = State::idle;
  } else if (task_segment_.file != FileId::none) {
    state_ = State::created;
  } else {
    state_ = State::idle;
    if (is_full) handle_full_disk(now_ns, may_prune);
  }
  if (is_cancelled || is_full) return std::nullopt;
  return task_error_;
}

void SegmentPreallocator::handle_full_disk(std::int64_t now_ns, bool may_prune) {
  retry_at_ns_ = now_ns + options_.space_retry_ns;
  const bool is_snapshot_verified = maintenance_.state().previous_snapshot_index <= verified_index_;
  const bool will_prune = may_prune && is_snapshot_verified && maintenance_.request_prune_oldest(task_snapshots_);
  if (!will_prune) out_of_space_ = task_error_;
}

std::uint64_t SegmentPreallocator::begin_hard_state_update() {
  if (!is_created()) return newest_segment_id();
  state_ = State::recording;
  return task_segment_.header.segment_id;
}

void SegmentPreallocator::finish_hard_state_update(bool has_succeeded) {
  retry_at_ns_ = INT64_MIN;  // The update may have pruned segments, and so freed space.
  if (!has_succeeded || state_ != State::recording) return;
  state_ = State::idle;
  out_of_space_.reset();
  newest_header_ = task_segment_.header;
  ready_.push_back(task_segment_);
}

}  // namespace lockstep
