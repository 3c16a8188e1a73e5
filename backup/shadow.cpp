// SPDX-License-Identifier: Apache-2.0
#include "backup/shadow.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <filesystem>

#include "backup/scratch_disk.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "journal/repair/skips.hpp"
#include "lockstep/detail/assert.hpp"
#include "replay/core/replay_start.hpp"
#include "runtime/core/upgrade_record.hpp"

namespace lockstep {
namespace {

constexpr std::int64_t seconds_to_ns(std::int64_t seconds) {
  return std::chrono::nanoseconds(std::chrono::seconds(seconds)).count();
}

/// Bounds the kinds of results, which the other build chooses.
constexpr std::size_t max_distinct_names = 1000;

}  // namespace

// The shadow as a whole.

Shadow::Shadow(ShadowEnvironment environment, const ShadowPolicy& policy)
    : env_(std::move(environment)),
      policy_(policy),
      now_ns_(env_.clock.steady_ns()),
      due_ns_(now_ns_),
      worker_(env_.make_worker()) {
  status_.current_at_ns = now_ns_;
}

bool Shadow::poll() {
  if (outcome_) return false;
  now_ns_ = env_.clock.steady_ns();
  if (now_ns_ >= period_end_ns_) end_period();
  const bool has_moved = advance();
  if (!outcome_ && stopped_at_ns_ && now_ns_ >= *stopped_at_ns_ + policy_.stop_timeout_ns)
    finish(fail(ErrorCode::incomplete,
                status_.problem.empty() ? "the comparison was stopped before it had caught up" : status_.problem));
  return has_moved;
}

void Shadow::stop() {
  if (stopped_at_ns_) return;
  stopped_at_ns_ = env_.clock.steady_ns();
  due_ns_ = *stopped_at_ns_;
}

bool Shadow::advance() {
  if (state_ == State::loading) return poll_loading();
  if (state_ == State::comparing) return poll_comparison();
  if (state_ == State::stopped || state_ == State::waiting) {
    if (now_ns_ < due_ns_) return false;
    state_ == State::stopped ? copy_start() : fetch();
    return true;
  }
  const auto result = worker_->take_result();
  if (!result) return false;
  state_ == State::copying ? take_start(*result) : take_read(*result);
  return true;
}

void Shadow::run(State state, BackupWorker::Job job) {
  state_ = state;
  began_ns_ = now_ns_;
  worker_->start(std::move(job));
}

void Shadow::finish(const Result<void>& outcome) {
  end_period();
  baseline_ = {};
  other_ = {};
  outcome_ = outcome;
  if (outcome && status_.uncompared_batches != 0)
    outcome_ = fail(ErrorCode::incomplete,
                    fmt::format("the comparison lacks {}", pluralize(status_.uncompared_batches, "batch")));
  else if (outcome && status_.invocations == 0)
    outcome_ = fail(ErrorCode::incomplete, "no handler ran, so there was nothing to compare");
}

/// Handles a failed call of the feed. Waits in `state` for the next attempt, unless that would be useless.
void Shadow::retry(State state, const Error& error) {
  // A token that has worked may be in the middle of its replacement.
  const bool is_denied = error.code == ErrorCode::usage && !release_;
  if (error.code == ErrorCode::incompatible || is_denied) return finish(std::unexpected(error));
  if (stopped_at_ns_ && began_ns_ >= *stopped_at_ns_) return finish(fail(ErrorCode::incomplete, error.message));
  note_problem(error.message);
  state_ = state;
  due_ns_ = stopped_at_ns_ ? now_ns_ : now_ns_ + 2 * policy_.period_ns;
}

void Shadow::note_problem(const std::string& problem) {
  if (now_ns_ >= warn_at_ns_.value_or(INT64_MIN)) {
    log(LogLevel::warning, "shadow", "cannot compare: {}", problem);
    warn_at_ns_ = now_ns_ + seconds_to_ns(60);
  }
  status_.problem = problem;
}

void Shadow::note_recovery() {
  if (!status_.problem.empty())
    log(LogLevel::info, "shadow", "comparing the batches after {}", Position::after(position_).text());
  status_.problem.clear();
  warn_at_ns_.reset();
}

// Starting the replays.

void Shadow::copy_start() {
  run(State::copying, [this, min_batch = min_start_batch_]() -> Result<void> {
    std::error_code ignored;
    std::filesystem::remove_all(env_.data, ignored);
    LOCKSTEP_TRY(env_.feed.copy_start(min_batch, env_.data));
    ScratchDisk disk;
    const ReplayStart start = LOCKSTEP_TRY(find_replay_start(disk, env_.data, UINT64_MAX));
    if (!start.genesis) return fail(ErrorCode::incomplete, "the copy of the initial state is empty");
    start_ = start.position;
    start_release_ = start.genesis->release;
    std::erase_if(skips_, [this](const Skip& skip) { return skip.end_batch() <= start_.index; });
    for (const Skip& skip : skips_) LOCKSTEP_TRY(store_skip(disk, env_.data, skip));
    return {};
  });
}

void Shadow::take_start(const Result<void>& result) {
  if (!result) return retry(State::stopped, result.error());
  position_ = start_;
  min_start_batch_ = start_.index;
  if (status_.first && start_.index > status_.last.batch) {
    log(LogLevel::warning, "shadow", "batches {} to {} were not compared", status_.last.batch + 1, start_.index);
    status_.uncompared_batches += start_.index - status_.last.batch;
    status_.last = Position::after(start_);
  }
  if (release_.value_or(start_release_) != start_release_) {
    status_.next_release = start_release_;
    return finish({});
  }
  release_ = start_release_;
  for (Side* const side : {&baseline_, &other_}) {
    using enum ShadowReplay::Build;
    auto replay = env_.start_replay(side == &baseline_ ? baseline : other, start_.index);
    if (!replay) return finish(std::unexpected(replay.error()));
    side->replay = std::move(*replay);
  }
  has_diverged_ = false;
  awaited_since_ns_ = now_ns_;
  state_ = State::loading;
}

/// Ends the replays. They will start again from a snapshot that includes `min_batch`.
void Shadow::restart(std::uint64_t min_batch, const std::string& reason) {
  baseline_ = {};
  other_ = {};
  other_deadline_ns_.reset();
  min_start_batch_ = std::max(min_start_batch_, min_batch);
  log(LogLevel::warning, "shadow", "starting again from a snapshot, because {}", reason);
  status_.problem = reason;
  warn_at_ns_.reset();
  state_ = State::stopped;
  due_ns_ = now_ns_;
}

bool Shadow::poll_loading() {
  const Result<bool> is_loaded = poll_sides();
  if (!is_loaded) finish(std::unexpected(is_loaded.error()));
  if (!is_loaded || !*is_loaded) return false;
  if (baseline_.take().index != position_.index || other_.take().index != position_.index) {
    finish(fail(ErrorCode::incomplete, fmt::format("a replay did not start after batch {}", position_.index)));
    return true;
  }
  if (!status_.first) {
    status_.first = Position::after(position_);
    status_.last = *status_.first;
  }
  fetch();
  return true;
}

// Reading the feed.

void Shadow::fetch() {
  run(State::fetching, [this, batch = position_.index]() -> Result<void> {
    read_ = LOCKSTEP_TRY(env_.feed.read_after(batch));
    if (read_.last_batch >= batch) return {};
    return fail(ErrorCode::incomplete,
                fmt::format("the source ends at batch {}, but it has had batch {}", read_.last_batch, batch));
  });
}

void Shadow::take_read(const Result<void>& result) {
  if (!result) return retry(State::waiting, result.error());
  if (read_.is_lost)
    return restart(position_.index + 1, fmt::format("the source no longer has batch {}", position_.index + 1));
  note_recovery();
  if (read_.has_asked_source) asked_ns_ = began_ns_;
  if (!target_) target_ = {read_.last_batch, asked_ns_};
  read_.chunk ? begin_chunk() : end_round();
}

/// Sends the new batches of the chunk to both replays.
void Shadow::begin_chunk() {
  const Chunk& chunk = *read_.chunk;
  const std::uint64_t known = position_.index - chunk.header.before.index;
  LOCKSTEP_ASSERT(known < chunk.batches.size(), "a chunk of the feed must have the next batch");
  if (position_ != (known == 0 ? chunk.header.before : position_after(chunk.batches[known - 1].header)))
    return finish(fail(ErrorCode::incompatible,
                       fmt::format("the source now has another batch {}, so the cluster was rolled back; run the "
                                   "command again",
                                   position_.index)));
  // A replay learns its skips only when it starts.
  const std::size_t applied_skips = skips_.size();
  for (const Skip& skip : chunk.skips)
    if (skip.end_batch() > position_.index && std::ranges::count(skips_, skip) == 0) skips_.push_back(skip);
  if (skips_.size() != applied_skips)
    return restart(0, fmt::format("the cluster has skipped invocation {}", skips_.back().invocation.text()));

  unfinished_ = std::span(chunk.batches).subspan(known);
  for (const Chunk::Batch& batch : unfinished_) {
    if (is_only(batch.view(), RecordKind::activate)) break;
    baseline_.replay->send(batch.view());
    other_.replay->send(batch.view());
  }
  awaited_since_ns_ = now_ns_;
  state_ = State::comparing;
}

void Shadow::end_round() {
  state_ = State::waiting;
  const std::int64_t pause_ns = stopped_at_ns_ ? policy_.period_ns / 10 : policy_.period_ns;
  due_ns_ = read_.has_more ? now_ns_ : began_ns_ + pause_ns;
  if (position_.index >= read_.last_batch) target_ = {read_.last_batch, asked_ns_};
  if (position_.index < target_->batch) return;
  status_.current_at_ns = target_->at_ns;
  target_.reset();
  if (stopped_at_ns_ && status_.current_at_ns >= *stopped_at_ns_) finish({});
}

// Comparing.

/// Returns true once both sides have their next results. Fails if a replay has failed or hangs.
Result<bool> Shadow::poll_sides() {
  for (Side* const side : {&baseline_, &other_})
    if (side->results && !*side->results) side->results = side->replay->poll();
  // A failure of the other build means little until the baseline has succeeded.
  if (!baseline_.results) return std::unexpected(baseline_.results.error());
  if (!*baseline_.results) return false;
  if (!other_.results) return std::unexpected(other_.results.error());
  if (*other_.results) {
    other_deadline_ns_.reset();
    awaited_since_ns_ = now_ns_;
    return true;
  }
  // The timeout grows with the baseline's time, because a large state takes long to load and to migrate.
  if (!other_deadline_ns_) other_deadline_ns_ = now_ns_ + seconds_to_ns(60) + 4 * (now_ns_ - awaited_since_ns_);
  if (now_ns_ < *other_deadline_ns_) return false;
  return fail(ErrorCode::incomplete,
              fmt::format("the other build made no progress for {} s after batch {}; it may be in an endless loop",
                          (now_ns_ - awaited_since_ns_) / seconds_to_ns(1), position_.index));
}

bool Shadow::poll_comparison() {
  if (unfinished_.empty()) {
    end_round();
    return true;
  }
  const Chunk::Batch& batch = unfinished_.front();
  if (is_only(batch.view(), RecordKind::activate)) {
    const auto activation = activation_in(batch.view());
    if (activation) status_.next_release = (*activation)->to.release;
    finish(activation ? Result<void>() : std::unexpected(activation.error()));
    return true;
  }
  const Result<bool> has_results = poll_sides();
  if (has_results && !*has_results) return false;
  if (!has_results) {
    fail_batch(batch.header.index, has_results.error());
    return true;
  }
  const StreamedBatch ours = baseline_.take();
  const StreamedBatch theirs = other_.take();
  LOCKSTEP_ASSERT(ours.index == batch.header.index && theirs.index == ours.index, "results must be in batch order");
  position_ = position_after(batch.header);
  unfinished_ = unfinished_.subspan(1);
  Result<void> compared = verify_baseline(ours);
  if (compared) compared = compare(ours, theirs);
  if (!compared) finish(compared);
  return true;
}

/// Handles a replay that has not survived batch `index`. Only a later snapshot gets past that batch.
void Shadow::fail_batch(std::uint64_t index, const Error& error) {
  if (error.code == ErrorCode::incompatible) return finish(std::unexpected(error));
  if (baseline_.results && error.code == ErrorCode::diverged) {
    status_.differences += 1;
    env_.listener.on_batch("crash", index, error.message);
    return restart(index, fmt::format("the other build has crashed in batch {}", index));
  }
  restart(index, error.message);
}

Result<void> Shadow::verify_baseline(const StreamedBatch& ours) {
  const std::vector<Checkpoint>& checkpoints = read_.chunk->checkpoints;
  const auto recorded = std::ranges::lower_bound(checkpoints, ours.index, {}, &Checkpoint::batch);
  if (!ours.hashes || recorded == checkpoints.end() || recorded->batch != ours.index) return {};
  if (ours.hashes != StreamedHashes{recorded->root.hex(), recorded->effects.hex()})
    return fail(ErrorCode::incomplete,
                fmt::format("this build does not reproduce the cluster's hashes at batch {}; run the command with the "
                            "executable that the cluster has run since its last snapshot",
                            ours.index));
  status_.verified_batch = std::max(status_.verified_batch, ours.index);
  return {};
}

Result<void> Shadow::compare(const StreamedBatch& ours, const StreamedBatch& theirs) {
  // After a restart, the replays may repeat batches that were already compared.
  const bool is_new = ours.index > status_.last.batch;
  LOCKSTEP_TRY(compare_batches(ours.invocations, theirs.invocations, [&](InvocationDifference&& difference) {
    has_diverged_ = true;
    if (is_new) report(std::move(difference));
  }));
  if (!is_new) return {};
  status_.invocations += static_cast<std::uint64_t>(std::ranges::count(ours.invocations, '\n'));
  status_.last = Position::after(position_);

  std::optional<StreamedHashes> expected = ours.hashes;
  if (expected && theirs.hashes && theirs.hashes->root.empty()) expected->root.clear();
  if (theirs.hashes == expected || has_diverged_ || policy_.only_replies) return {};
  has_diverged_ = true;
  status_.differences += 1;
  env_.listener.on_batch("hashes", ours.index,
                         "all values are equal, but the hashes differ, so the builds cannot run in one cluster");
  return {};
}

void Shadow::report(InvocationDifference&& difference) {
  if (policy_.only_replies) difference.keep_only_replies();
  if (policy_.only_replies && difference.results.empty()) return;
  status_.differences += 1;
  for (const DifferingResult& result : difference.results)
    if (status_.results.size() < max_distinct_names || status_.results.contains(result.counted_kind()))
      status_.results[result.counted_kind()] += 1;

  if (listed_ + omitted_ == 0) period_end_ns_ = now_ns_ + seconds_to_ns(60);
  if (!selector_.select(difference)) {
    omitted_ += 1;
    return;
  }
  listed_ += 1;
  env_.listener.on_invocation(difference);
}

void Shadow::end_period() {
  if (omitted_ != 0) env_.listener.on_omitted(omitted_);
  selector_.renew_limit();
  listed_ = 0;
  omitted_ = 0;
}

}  // namespace lockstep
