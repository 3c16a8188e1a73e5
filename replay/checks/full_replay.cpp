// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/full_replay.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <deque>
#include <mutex>
#include <thread>

#include "journal/disk/posix_disk.hpp"
#include "journal/repair/skips.hpp"
#include "runtime/log/actor_log.hpp"
#include "runtime/storage/checkpoint_agent.hpp"

namespace lockstep {
namespace {

Result<void> run_checked(Replayer& replayer, std::uint64_t last_batch, CheckedFindings& finding) {
  std::deque<WriteChecker> writes;
  std::deque<CallChecker> calls;
  std::deque<HostedChecker> hosted;
  Execution& execution = replayer.execution();
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    writes.emplace_back(execution.host(i), finding.write);
    if (finding.write) continue;
    calls.emplace_back(execution.host(i));
    const HostedChecker::Options checks{.checks_saves = true, .checks_rebuilds = true, .watcher = &calls.back()};
    if (replayer.application().has_hosted_objects()) hosted.emplace_back(execution.host(i), checks);
  }
  const auto traps = finding.write ? std::nullopt : std::make_optional<CallTraps>();
  auto run = replayer.run_through(last_batch, [&] {
    return std::ranges::any_of(writes, &WriteChecker::has_finding) ||
           std::ranges::any_of(calls, &CallChecker::has_finding) ||
           std::ranges::any_of(hosted, &HostedChecker::has_finding);
  });
  const auto keep_earlier = [](auto& kept, auto found) {
    if (found && (!kept || found->seq <= kept->seq)) kept = std::move(found);
  };
  for (WriteChecker& checker : writes) {
    checker.finish();
    keep_earlier(finding.write, checker.take_finding());
  }
  for (HostedChecker& checker : hosted) {
    checker.finish();
    keep_earlier(finding.hosted, checker.take_finding());
  }
  for (CallChecker& checker : calls) keep_earlier(finding.call, checker.take_finding());
  // Report an untracked write or a forbidden call in preference to a hash mismatch, which it probably caused.
  if (finding.write) return fail(ErrorCode::diverged, finding.write->text);
  if (finding.call) return fail(ErrorCode::diverged, finding.call->text());
  if (finding.hosted) return fail(ErrorCode::diverged, finding.hosted->text());
  return run;
}

/// Sends the actors' log output to a file. Returns null if `path` is empty.
Result<std::unique_ptr<ActorLog>> open_actor_log(const std::string& path, Execution& execution) {
  if (path.empty()) return nullptr;
  auto opened = LOCKSTEP_TRY(ActorLog::open(path, execution.executors(), RecordLogOptions::WhenFull::block));
  for (std::uint32_t i = 0; i < execution.executors(); ++i) execution.log_to(i, &opened->sink(i));
  return opened;
}

std::string why_not_compared(const Replayer& replayer, bool to_the_end) {
  const RecordedRoots& recorded = replayer.recorded();
  const std::uint64_t last = replayer.position().batch;
  const std::uint64_t hashed = replayer.directory().last_hashed_batch();
  if (!recorded.unreadable().empty() && recorded.last_equal_batch() < last) return recorded.unreadable();
  if (to_the_end && hashed > last)
    return fmt::format("hashes are recorded up to batch {}, but the journal ends at batch {}", hashed, last);
  const std::uint64_t first = replayer.start().batch;
  const bool compared_only_the_snapshot = last > first && recorded.last_equal_batch() <= first;
  return recorded.compared() == 0 || compared_only_the_snapshot ? "no recorded hashes to compare with" : "";
}

Result<FullReplay> replay_once(const DataDirectory& directory, const Application& application,
                               const FullReplayOptions& options, CheckedFindings& finding) {
  FullReplay result;
  ReplayerOptions settings = options.replayer;
  settings.stop_at_mismatch = true;
  settings.loads_all_actors = true;                   // This also verifies the whole snapshot.
  if (options.checked) settings.own_threads = false;  // Forbidden calls are detected only on this thread.
  finding.equal_up_to_batch = options.from_batch;
  const auto replayer = LOCKSTEP_TRY(Replayer::open(directory, application, options.from_batch, settings));
  const auto actor_log = LOCKSTEP_TRY(open_actor_log(options.log_file, replayer->execution()));
  const auto run =
      options.checked ? run_checked(*replayer, options.last_batch, finding) : replayer->run_through(options.last_batch);
  finding.equal_up_to_batch = std::max(replayer->recorded().last_equal_batch(), replayer->start().batch);
  if (actor_log != nullptr) LOCKSTEP_TRY(actor_log->close());
  LOCKSTEP_TRY(run);
  result.from = replayer->start();
  result.hashes = replayer->hashes();
  result.verification = LOCKSTEP_TRY(replayer->verify_here());
  result.not_compared = why_not_compared(*replayer, options.last_batch > directory.last().batch);
  result.traps = replayer->traps();
  for (std::uint32_t i = 0; i < settings.executors; ++i)
    result.handlers += replayer->execution().executor(i).handlers_run();
  return result;
}

/// Merges the result `earlier` into `later`. The two cover adjacent parts of the journal.
void prepend_part(const FullReplay& earlier, FullReplay& later) {
  const bool both_compared_boundary = earlier.verification.equal_up_to_batch == later.from.batch;
  later.verification.compared += earlier.verification.compared - (both_compared_boundary ? 1 : 0);
  later.verification.not_recorded += earlier.verification.not_recorded;
  later.from = earlier.from;
  later.handlers += earlier.handlers;
  later.traps += earlier.traps;
  ++later.parts;
}

class ParallelReplay {
 public:
  ParallelReplay(const DataDirectory& directory, const Application& application, const FullReplayOptions& options)
      : directory_(directory), application_(application), options_(options), progress_seq_(directory.first().seq) {}

  Result<FullReplay> run(std::uint32_t jobs, CheckedFindings& finding) {
    LOCKSTEP_TRY(split());
    std::vector<std::jthread> threads;
    while (threads.size() < std::min<std::size_t>(jobs, parts_.size())) threads.emplace_back([this] { work(); });
    threads.clear();
    if (first_failed_ < parts_.size()) {
      finding = parts_[first_failed_].finding;
      return parts_[first_failed_].result;
    }
    // Each part replayed one range of the journal, starting from a snapshot. If that snapshot was unusable, the part
    // started earlier and overlaps the preceding parts. Merge from last to first and skip the overlapped parts, so that
    // nothing is counted twice.
    FullReplay whole = *parts_.back().result;
    for (auto part = parts_.rbegin() + 1; part != parts_.rend(); ++part)
      if (part->end->batch == whole.from.batch) prepend_part(*part->result, whole);
    return whole;
  }

 private:
  struct Part {
    Position start;
    std::optional<Checkpoint> end = {};  ///< The hashes of the next snapshot. Unset for the last part.
    Result<FullReplay> result = {};
    CheckedFindings finding = {};
  };

  std::string snapshot_path(std::uint64_t batch) const { return directory_.path() + "/" + snapshot_name(batch); }

  Result<void> split() {
    parts_.push_back({directory_.first()});
    for (const Position& position : directory_.snapshots()) {
      if (position.batch <= options_.from_batch) parts_.front().start = position;
      if (position.batch <= parts_.back().start.batch || position.batch > options_.last_batch) continue;
      const auto snapshot = LOCKSTEP_TRY(read_snapshot_summary(directory_.disk(), snapshot_path(position.batch)));
      parts_.back().end = checkpoint_of(snapshot.header);
      parts_.push_back({position});
    }
    return {};
  }

  void work() {
    PosixDisk disk;
    const DataDirectory own = directory_.on_disk(disk);
    std::unique_lock lock(mutex_);
    while (next_ < std::min(parts_.size(), first_failed_)) {
      const std::size_t index = next_++;
      lock.unlock();
      parts_[index].result = run_part(own, index);
      lock.lock();
      if (!parts_[index].result) first_failed_ = std::min(first_failed_, index);
    }
  }

  Result<FullReplay> run_part(const DataDirectory& directory, std::size_t index) {
    Part& part = parts_[index];
    FullReplayOptions options = options_;
    options.from_batch = part.start.batch;
    if (part.end) options.last_batch = part.end->batch;
    options.replayer.on_progress = {};
    std::uint64_t reached_seq = part.start.seq;
    options.replayer.on_checkpoint = [&](const Checkpoint& checkpoint) -> Result<void> {
      const std::scoped_lock lock(mutex_);
      if (first_failed_ < index) return fail(ErrorCode::incomplete, "an earlier part of the journal failed");
      if (checkpoint.seq > reached_seq) progress_seq_ += checkpoint.seq - std::exchange(reached_seq, checkpoint.seq);
      if (options_.replayer.on_progress) options_.replayer.on_progress(progress_seq_);
      return {};
    };
    auto result = replay_fully(directory, application_, options, part.finding);
    if (!result || !part.end || result->hashes == *part.end) return result;
    return fail(
        ErrorCode::diverged,
        fmt::format("{} differs from a replay of batches {} to {}: the snapshot's hashes are state {}, effects {}, but "
                    "the replay computed state {}, effects {}; use the build that wrote the journal, or run "
                    "`verify --matrix`",
                    snapshot_path(part.end->batch), result->from.batch + 1, part.end->batch, part.end->root.short_hex(),
                    part.end->effects.short_hex(), result->hashes.root.short_hex(),
                    result->hashes.effects.short_hex()));
  }

  const DataDirectory& directory_;
  const Application& application_;
  const FullReplayOptions& options_;
  std::vector<Part> parts_;  // Each part is written only by the thread that replays it.

  std::mutex mutex_;  // Guards the following members.
  std::size_t next_ = 0;
  std::size_t first_failed_ = SIZE_MAX;
  std::uint64_t progress_seq_;
};

}  // namespace

Result<FullReplay> replay_fully(const DataDirectory& directory, const Application& application,
                                FullReplayOptions options, CheckedFindings& finding) {
  if (options.last_batch > directory.last().batch && directory.corruption())
    return std::unexpected(*directory.corruption());
  auto result = replay_once(directory, application, options, finding);
  if (!finding.write) return result;
  options.log_file.clear();
  // The first replay found only the byte that an untracked write changed. Replay again and watch that byte, to identify
  // the invocation and the field. If that is another invocation, its source line takes a third replay.
  const std::uint64_t suspected_seq = finding.write->seq;
  result = replay_once(directory, application, options, finding);
  if (finding.write->seq == suspected_seq) return result;
  return replay_once(directory, application, options, finding);
}

Result<FullReplay> replay_in_parallel(const DataDirectory& directory, const Application& application,
                                      FullReplayOptions options, std::uint32_t jobs, CheckedFindings& finding) {
  if (jobs == 1) return replay_fully(directory, application, std::move(options), finding);
  if (!options.log_file.empty())
    return fail(ErrorCode::usage, "parallel jobs cannot share a log file; remove --log or --jobs");
  // Scan the journal once for operator instructions to skip a message. Usually there are none, and the parallel jobs
  // then need not repeat the scan.
  if (options.replayer.scan_for_skips) {
    const Skips skips = LOCKSTEP_TRY(read_skips(directory.disk(), directory.path(), true));
    options.replayer.scan_for_skips = !skips.all.empty();
  }
  options.replayer.own_threads = options.replayer.own_threads && options.replayer.executors > 1;
  return ParallelReplay(directory, application, options).run(jobs, finding);
}

}  // namespace lockstep
