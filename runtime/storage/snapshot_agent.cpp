// SPDX-License-Identifier: Apache-2.0
#include "runtime/storage/snapshot_agent.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/log.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/diagnostics/actor_metrics.hpp"
#include "runtime/storage/kept_objects.hpp"

namespace lockstep {
namespace {

/// Poll intervals when the node is idle, while it executes batches, and during a snapshot.
constexpr std::int64_t idle_ns = 100'000'000;
constexpr std::int64_t sampling_ns = 10'000'000;
constexpr std::int64_t busy_ns = 1'000'000;
/// Disk space that is reserved for small files, such as the hash log.
constexpr std::uint64_t small_files_bytes = 4U << 20U;

}  // namespace

SnapshotAgent::SnapshotAgent(Disk& disk, Execution& execution, Options options)
    : disk_(disk),
      execution_(execution),
      options_(std::move(options)),
      control_(*execution.snapshots()),
      newest_index_(options_.newest_index),
      work_{.batch = options_.saved ? options_.saved->checkpoint.batch : newest_index_,
            .executed_ns = options_.replayed_ns},
      schedule_(options_.triggers, work_.batch, options_.start_bytes),
      scrubber_(disk, options_.directory),
      ended_(execution.executors()) {
  LOCKSTEP_ASSERT(options_.genesis.size() <= snapshot_genesis_bytes, "genesis record must fit the snapshot header");
  metrics_.last_index.set(work_.batch);
  reply_.last_index = newest_index_;
  control_.verified_index.store(newest_index_, std::memory_order_relaxed);
  scrubber_.watch(newest_index_, options_.start_bytes);
  note_unsaved(newest_index_);
  measure_space(INT64_MIN);
}

std::uint64_t SnapshotAgent::request_snapshot(bool saves_objects) {
  const std::lock_guard lock(mutex_);
  const std::uint64_t number = requested_.fetch_add(1, std::memory_order_relaxed) + 1;
  if (saves_objects && execution_.application().has_hosted_objects()) saving_request_ = number;
  return number;
}

int SnapshotAgent::do_work(const Now& now) {
  const bool is_requested = requested_.load(std::memory_order_relaxed) != covered_requests_;
  return stage_ != Stage::idle || is_requested || now.steady_ns >= std::min(deadline_ns_, polled_at_ns_ + sampling_ns)
             ? poll(now)
             : 0;
}

[[gnu::noinline]] int SnapshotAgent::poll(const Now& now) {
  polled_at_ns_ = now.steady_ns;
  if (now.steady_ns >= measure_at_ns_) measure_space(now.steady_ns);
  const bool is_sampling = measure_execution(now.steady_ns);
  auto done = work(now);
  if (!done) {
    if (done.error().code == ErrorCode::diverged) execution_.corruption().raise(CorruptionAlarm::any_type);
    abandon(done.error().message);
    done = 1;
  }

  if (stage_ == Stage::idle && !control_.is_forbidden.load(std::memory_order_relaxed))
    scrubber_.poll(now.steady_ns);
  else
    scrubber_.interrupt();

  deadline_ns_ = now.steady_ns + (stage_ != Stage::idle ? busy_ns : is_sampling ? sampling_ns : idle_ns);
  if (is_resting(now.steady_ns)) deadline_ns_ = rest_until_ns_;
  return *done;
}

Result<int> SnapshotAgent::work(const Now& now) {
  if (is_resting(now.steady_ns)) return 0;
  const bool has_file_to_write = stage_ != Stage::storing && stage_ != Stage::draining;
  if (has_file_to_write && control_.is_forbidden.load(std::memory_order_relaxed)) return refuse();

  switch (stage_) {
    case Stage::idle:
      if (options_.saved && options_.saved->checkpoint.batch <= control_.agreed_index.load(std::memory_order_relaxed))
        return adopt_saved(now);
      return is_due(now.steady_ns) ? begin(now.steady_ns) : 0;
    case Stage::requested:
    case Stage::taking:
      return take(now.steady_ns);
    case Stage::waiting:
      return wait();
    case Stage::verifying:
      return verify(now);
    case Stage::storing:
      return store(now.steady_ns);
    case Stage::draining:
      return drain(now.steady_ns);
  }
  return 0;
}

/// Measures the free disk space, and tells the journal how much to leave free. That amount covers the unwritten part of
/// the next snapshot, plus 25% of the snapshot's size in case the state grows.
void SnapshotAgent::measure_space(std::int64_t now_ns) {
  measure_at_ns_ = now_ns + idle_ns;
  metrics_.available_bytes.set(disk_.available_bytes(options_.directory));
  expected_bytes_ = 0;
  for (std::uint32_t i = 0; i < execution_.executors(); ++i)
    expected_bytes_ += execution_.host(i).metrics().state_bytes.value();
  // A saved snapshot has taken the reserve. Only further batches can confirm it, so the journal must be able to grow.
  const std::uint64_t saved_bytes = options_.saved && stage_ != Stage::storing ? options_.saved->file_bytes : 0;
  const std::uint64_t written = std::min(expected_bytes_, writer_ ? writer_->written_bytes() : saved_bytes);
  control_.reserved_bytes.store(expected_bytes_ - written + expected_bytes_ / 4 + small_files_bytes,
                                std::memory_order_relaxed);
}

/// Estimates the execution time by sampling whether a batch is being executed. This costs the executors nothing.
/// Returns true if the next sample should follow soon.
bool SnapshotAgent::measure_execution(std::int64_t now_ns) {
  const std::int64_t elapsed_ns = std::clamp<std::int64_t>(now_ns - sampled_at_ns_, 0, idle_ns);
  sampled_at_ns_ = now_ns;
  const std::uint64_t committed = execution_.pool().committed().read();
  const std::uint64_t executed = execution_.pool().executed_by_all();
  const bool has_advanced = executed > work_.batch;
  if (has_advanced) work_.batch = executed;
  if (executed < committed) work_.executed_ns += static_cast<std::uint64_t>(elapsed_ns);
  work_.record_bytes = options_.replayed_bytes + control_.sealed_bytes.load(std::memory_order_relaxed);
  schedule_.update(work_, expected_bytes_);
  if (has_advanced) control_.far_behind_index.store(schedule_.far_behind_index(), std::memory_order_relaxed);
  return has_advanced && options_.triggers.every_replay_ns != 0;
}

/// Returns the disk space into which the journal may grow.
std::uint64_t SnapshotAgent::spare_bytes() const {
  const std::uint64_t available = metrics_.available_bytes.value();
  return available - std::min(available, control_.reserved_bytes.load(std::memory_order_relaxed));
}

/// Returns true if the disk has space to keep the previous snapshot and still add a journal segment. Call after the new
/// snapshot file is complete.
bool SnapshotAgent::has_room_for_previous() const {
  const auto snapshots = list_snapshots(disk_, options_.directory);
  const std::uint64_t snapshot_bytes = std::min(expected_bytes_, control_.file_bytes);
  const std::uint64_t to_be_freed = snapshots && snapshots->size() > options_.history.keep ? snapshot_bytes : 0;
  const std::uint64_t needed = control_.reserved_bytes.load(std::memory_order_relaxed) + options_.segment_bytes;
  return metrics_.available_bytes.value() >= needed - std::min(needed, to_be_freed);
}

HistoryLimits SnapshotAgent::history_limits() const {
  HistoryLimits limits = options_.history.limits_for(expected_bytes_);
  limits.previous_index = control_.mark.previous_index;
  limits.spare_bytes = spare_bytes();
  limits.backup_index = control_.backup_index.load(std::memory_order_relaxed);
  return limits;
}

bool SnapshotAgent::is_due(std::int64_t now_ns) const {
  if (requested_.load(std::memory_order_relaxed) != covered_requests_) return true;
  if (now_ns < not_before_ns_) return false;
  if (newest_index_ < control_.needed.load(std::memory_order_relaxed)) return true;
  if (scrubber_.unusable_index() != 0) return true;
  if (!options_.triggers.is_automatic()) return false;
  if (control_.journal_stalled.load(std::memory_order_relaxed)) return true;
  const std::uint64_t affordable_bytes = std::max(spare_bytes() / 2, options_.segment_bytes / 4);
  if (schedule_.is_journal_too_large(history_limits().journal.max_bytes, affordable_bytes)) return true;
  // The schedule does not know the speed of the disk. A slow one gets a rest.
  const auto rest_ns = static_cast<std::int64_t>(metrics_.last_duration_ns.value()) * 5;
  return schedule_.is_replay_too_long() && now_ns - requested_at_ns_ >= rest_ns;
}

Result<int> SnapshotAgent::refuse() {
  const std::string reason = "the node's memory is corrupt, or its data directory is gone; run `lockstep recover`";
  if (stage_ != Stage::idle) return fail(ErrorCode::incomplete, reason);

  const std::uint64_t requested = requested_.load(std::memory_order_relaxed);
  if (std::exchange(covered_requests_, requested) != requested) finish(reason);
  return 0;
}

int SnapshotAgent::adopt_saved(const Now& now) {
  index_ = options_.saved->checkpoint.batch;
  catch_up_index_ = 0;
  saves_objects_ = false;
  publish(*options_.saved, now);
  return 1;
}

int SnapshotAgent::begin(std::int64_t now_ns) {
  requested_at_ns_ = now_ns;
  const std::lock_guard lock(mutex_);
  saves_objects_ = control_.needs_saved.load(std::memory_order_relaxed) || saving_request_ > covered_requests_;
  covered_requests_ = requested_.load(std::memory_order_relaxed);
  const bool follows_save = options_.needs_rehash || (saves_objects_ && execution_.application().has_hosted_objects());
  control_.follows_save.store(follows_save, std::memory_order_relaxed);
  control_.total_bytes.store(0, std::memory_order_relaxed);
  control_.written_bytes.store(0, std::memory_order_relaxed);
  step_bytes_ = 0;
  shard_ = 0;
  shard_begun_ = false;
  std::fill(ended_.begin(), ended_.end(), false);
  control_.hurried.store(false, std::memory_order_relaxed);
  control_.abandoned.store(false, std::memory_order_relaxed);
  control_.wanted.store(true, std::memory_order_release);  // Pairs with the sequencer's acquire.
  stage_ = Stage::requested;
  return 1;
}

/// Leaves the disk to the journal for a moment, if clients are writing. At full speed, a snapshot would add its own
/// writes to each sync of the journal.
void SnapshotAgent::rest_if_busy(std::int64_t now_ns) {
  const std::uint64_t committed = execution_.pool().committed().read();
  if (std::exchange(busy_batch_, committed) != committed) busy_until_ns_ = now_ns + idle_ns;
  const bool is_awaited_by_peer = newest_index_ < control_.needed.load(std::memory_order_relaxed);
  if (now_ns < busy_until_ns_ && !is_awaited_by_peer) rest_until_ns_ = now_ns + busy_ns;
}

/// The pending snapshot also satisfies requests that arrive later, as long as the sequencer has not yet chosen the
/// batch at which to take it. The sequencer clears `wanted` when it chooses.
void SnapshotAgent::cover_later_requests() {
  const std::lock_guard lock(mutex_);
  if (!saves_objects_ && saving_request_ > covered_requests_) return;
  if (control_.wanted.load(std::memory_order_relaxed)) covered_requests_ = requested_.load(std::memory_order_relaxed);
}

Result<int> SnapshotAgent::take(std::int64_t now_ns) {
  if (stage_ == Stage::requested) cover_later_requests();
  int taken = 0;
  while (step_bytes_ < bytes_per_step && shard_ < options_.shards) {
    ByteRing& ring = execution_.capture_ring(execution_.placement().executor_of(shard_));
    const auto frame = ring.peek();
    if (frame.empty()) break;
    step_bytes_ += frame.size();
    LOCKSTEP_TRY(take_frame(ring, frame));
    ++taken;
  }
  for (std::uint32_t i = 0; i < execution_.executors(); ++i) execution_.capture_ring(i).flush();
  if (step_bytes_ >= bytes_per_step) {
    step_bytes_ = 0;
    if (!control_.hurried.load(std::memory_order_relaxed)) rest_if_busy(now_ns);
  }
  if (shard_ == options_.shards) stage_ = Stage::waiting;
  return taken;
}

/// Writes one frame from an executor's ring to the snapshot. A `shard` or `end` frame also means that the executor's
/// previous shard is complete. Such a frame may be left in the ring for later, because shards are written in order and
/// the next one may belong to another executor.
Result<bool> SnapshotAgent::take_frame(ByteRing& ring, std::span<const std::byte> bytes) {
  const CaptureFrame& frame = frame_at<CaptureFrame>(bytes);
  switch (frame.kind) {
    case CaptureFrame::Kind::begin:
      if (stage_ == Stage::requested) {
        index_ = frame.key;
        busy_batch_ = index_;
        covered_work_ = work_;
        catch_up_index_ = std::min(schedule_.catch_up_index(), index_);
        stage_ = Stage::taking;
        // Fail early if the snapshot cannot fit. Writing it would fill the disk, and appends to the hash log would
        // fail.
        if (const std::uint64_t available = disk_.available_bytes(options_.directory); available < expected_bytes_)
          return fail(ErrorCode::full,
                      fmt::format("the snapshot needs {} bytes, but {} has {} bytes free; free disk space",
                                  expected_bytes_, options_.directory, available));
        writer_.emplace(LOCKSTEP_TRY(SnapshotWriter::create(disk_, options_.directory, index_)));
      }
      break;
    case CaptureFrame::Kind::shard:
      if (std::exchange(shard_begun_, frame.key == shard_)) {
        ++shard_;
        return true;
      }
      writer_->begin_shard(frame.effects, frame.tables_digest);
      break;
    case CaptureFrame::Kind::arena:
      writer_->begin_arena(frame.actor_type, frame.key, frame.image_bytes);
      [[fallthrough]];
    case CaptureFrame::Kind::pages:
      LOCKSTEP_TRY(writer_->add_pages(bytes.subspan(sizeof frame)));
      control_.written_bytes.fetch_add(bytes.size() - sizeof frame, std::memory_order_relaxed);
      break;
    case CaptureFrame::Kind::end:
      shard_begun_ = false;
      ++shard_;
      return true;
  }
  ring.release();
  return true;
}

/// Finalizes the snapshot file once every executor has finished and the journal is durable up to the snapshot.
Result<int> SnapshotAgent::wait() {
  for (std::uint32_t i = 0; i < execution_.executors(); ++i) {
    ByteRing& ring = execution_.capture_ring(i);
    // Read each executor's `end` frame. For an executor that owns no shard, its `begin` frame is also still unread.
    while (!ended_[i] && !ring.peek().empty()) {
      const CaptureFrame::Kind kind = frame_at<CaptureFrame>(ring.peek()).kind;
      LOCKSTEP_ASSERT(kind == CaptureFrame::Kind::begin || kind == CaptureFrame::Kind::end,
                      "an executor must send no more snapshot data after its last shard");
      ring.release();
      ended_[i] = kind == CaptureFrame::Kind::end;
    }
    ring.flush();
    if (!ended_[i]) return 0;
  }
  if (execution_.pool().durable().read() < index_) return 0;
  checkpoint_ = combine(control_.batch, xxh3_128(options_.genesis), control_.shards);
  SnapshotHeader header = snapshot_header_of(checkpoint_, options_.cluster_id, options_.genesis);
  header.last_break = control_.break_before_batch;
  LOCKSTEP_TRY(writer_->seal(header, options_.manifest));
  stage_ = Stage::verifying;
  return 1;
}

Result<int> SnapshotAgent::verify(const Now& now) {
  if (!LOCKSTEP_TRY(writer_->verify())) {
    rest_if_busy(now.steady_ns);
    return 1;
  }
  LOCKSTEP_TRY(writer_->publish());
  metrics_.bytes_total.add(writer_->written_bytes());
  const WrittenSnapshot written{checkpoint_, writer_->digest(), writer_->written_bytes()};
  writer_.reset();
  options_.saved.reset();
  publish(written, now);
  return 1;
}

/// Asks the journal to record the snapshot of batch index_, and to prune its segments.
void SnapshotAgent::publish(const WrittenSnapshot& snapshot, const Now& now) {
  stage_ = Stage::storing;
  control_.mark = {.index = index_,
                   .term = 0,
                   .chain = snapshot.checkpoint.chain,
                   .digest = snapshot.digest,
                   .previous_index = newest_index_ == index_ ? 0 : newest_index_};
  control_.root = snapshot.checkpoint.root;
  control_.file_bytes = snapshot.file_bytes;
  scrubber_.set_aside_if_corrupt(index_);
  plan_pruning(now);
  // On a full disk, the journal removes all that precedes the previous snapshot.
  std::uint64_t readable_index = control_.mark.previous_index;
  if (readable_index != index_ && spare_bytes() / 2 >= schedule_.every_bytes())
    readable_index = std::min(readable_index, control_.keep_from_index);
  control_.catch_up_index = std::max(catch_up_index_, readable_index);
  if (!saves_objects_) note_unsaved(index_);
  control_.published.publish(index_);
}

void SnapshotAgent::note_unsaved(std::uint64_t index) {
  if (execution_.application().has_hosted_objects()) control_.unsaved_index.store(index, std::memory_order_relaxed);
}

/// Decides how much old journal to keep now that a new snapshot covers it. Keeps less than the configured retention if
/// the disk is short of space.
void SnapshotAgent::plan_pruning(const Now& now) {
  measure_space(now.steady_ns);
  if (!has_room_for_previous()) {
    log(LogLevel::warning, "snapshot",
        "{}: the disk is nearly full; keeping only the snapshot of batch {} and the journal after it",
        options_.directory, index_);
    control_.mark.previous_index = index_;
  }
  control_.keep_from_index = 0;
  auto history = StoredHistory::read(disk_, options_.directory);
  if (!history) return log(LogLevel::warning, "snapshot", "cannot prune the journal: {}", history.error().message);
  const HistoryLimits limits = history_limits();
  const std::uint64_t first_index = history->first_index();
  control_.keep_from_index = history->prune_segments(limits, now.real_ns);
  if (history->first_index() == first_index) return;
  if (!history->is_replayable())
    log(LogLevel::warning, "snapshot",
        "{}: the journal starts at batch {}, but can be replayed only from its oldest snapshot; do not delete "
        "snapshots",
        options_.directory, history->first_index());
  const std::uint64_t needed = limits.backup_index;
  if (needed != 0 && needed < history->first_index())
    log(LogLevel::warning, "snapshot",
        "pruning batches that the backup still needs, from batch {}; check `lockstep backup`, or raise [backup] "
        "keep_bytes",
        needed);
}

int SnapshotAgent::store(std::int64_t now_ns) {
  if (control_.stored.read() != index_) return 0;
  const std::uint64_t previous = control_.mark.previous_index;
  auto removed = previous == index_ ? remove_older_snapshots(disk_, options_.directory, 1, previous)
                                    : remove_unneeded_snapshots(disk_, options_.directory, history_limits());
  if (removed && execution_.application().has_hosted_objects())
    removed = remove_kept_objects(disk_, options_.directory, 0, index_);
  if (!removed) log(LogLevel::warning, "snapshot", "cannot remove old snapshots: {}", removed.error().message);

  // A full disk can keep the journal from reaching the needed batch. Each further snapshot would be this one again.
  const bool is_stuck = index_ == newest_index_ && index_ < control_.needed.load(std::memory_order_relaxed);
  if (is_stuck) not_before_ns_ = now_ns + options_.retry_ns;

  newest_index_ = index_;
  control_.verified_index.store(index_, std::memory_order_relaxed);
  scrubber_.watch(index_, control_.file_bytes);
  if (options_.saved) {
    options_.saved.reset();
    finish(reply().failure);
    return 1;
  }
  schedule_.cover(covered_work_, control_.file_bytes);
  metrics_.taken_total.add();
  metrics_.last_index.set(index_);
  metrics_.last_duration_ns.set(static_cast<std::uint64_t>(now_ns - requested_at_ns_));
  log(LogLevel::info, "snapshot", "saved snapshot of batch {}, root {}, in {} ms", index_, checkpoint_.root.short_hex(),
      (now_ns - requested_at_ns_) / 1'000'000);
  finish({});
  return 1;
}

void SnapshotAgent::abandon(const std::string& reason) {
  failure_reason_ = reason;
  metrics_.abandoned_total.add();
  log(LogLevel::warning, "snapshot", "abandoned snapshot of batch {}, retrying in {} s: {}", index_,
      options_.retry_ns / 1'000'000'000, reason);
  writer_.reset();
  control_.abandoned.store(true, std::memory_order_relaxed);
  stage_ = Stage::draining;
}

/// Discards the frames of an abandoned snapshot until every executor has sent `end`.
int SnapshotAgent::drain(std::int64_t now_ns) {
  int drained = 0;
  for (std::uint32_t i = 0; i < execution_.executors(); ++i) {
    ByteRing& ring = execution_.capture_ring(i);
    while (!ended_[i] && !ring.peek().empty()) {
      ended_[i] = frame_at<CaptureFrame>(ring.peek()).kind == CaptureFrame::Kind::end;
      ring.release();
      ++drained;
    }
    ring.flush();
  }
  if (!std::ranges::all_of(ended_, [](bool ended) { return ended; })) return drained;
  not_before_ns_ = now_ns + options_.retry_ns;
  finish(failure_reason_);
  return drained + 1;
}

void SnapshotAgent::finish(const std::string& failure) {
  control_.abandoned.store(false, std::memory_order_relaxed);
  stage_ = Stage::idle;
  const std::lock_guard lock(mutex_);
  reply_ = {covered_requests_, newest_index_, failure};
}

SnapshotAgent::Reply SnapshotAgent::reply() const {
  const std::lock_guard lock(mutex_);
  return reply_;
}

SnapshotHeader snapshot_header_of(const Checkpoint& checkpoint, const ClusterId& cluster_id,
                                  std::span<const std::byte> genesis) {
  SnapshotHeader header;
  header.cluster_id = cluster_id;
  header.index = checkpoint.batch;
  header.seq = checkpoint.seq;
  header.time_ns = checkpoint.time_ns;
  header.chain = checkpoint.chain;
  header.root = checkpoint.root;
  header.effects = checkpoint.effects;
  header.genesis_bytes = static_cast<std::uint32_t>(genesis.size());
  std::memcpy(header.genesis, genesis.data(), genesis.size());
  return header;
}

}  // namespace lockstep
