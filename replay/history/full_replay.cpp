// SPDX-License-Identifier: Apache-2.0
#include "replay/history/full_replay.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <deque>

#include "runtime/log/actor_log.hpp"

namespace lockstep {
namespace {

Result<void> run_checked(Replayer& replayer, std::uint64_t last_batch, CheckedFindings& finding) {
  std::deque<WriteChecker> writes;
  std::deque<CallChecker> calls;
  Execution& execution = replayer.execution();
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    writes.emplace_back(execution.host(i), finding.write);
    calls.emplace_back(execution.host(i));
  }
  const CallTraps traps;
  auto run = replayer.run_through(last_batch, [&] {
    return std::ranges::any_of(writes, &WriteChecker::has_finding) ||
           std::ranges::any_of(calls, &CallChecker::has_finding);
  });
  const auto keep_earlier = [](auto& kept, auto found) {
    if (found && (!kept || found->seq <= kept->seq)) kept = std::move(found);
  };
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    writes[i].finish();
    keep_earlier(finding.write, writes[i].take_finding());
    keep_earlier(finding.call, calls[i].take_finding());
  }
  // Report an untracked write or a forbidden call in preference to a hash mismatch, which it probably caused.
  if (finding.write) return fail(ErrorCode::diverged, finding.write->text);
  if (finding.call) return fail(ErrorCode::diverged, finding.call->text());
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
  if (options.checked) settings.own_threads = false;  // Forbidden calls are detected only on this thread.
  const auto replayer = LOCKSTEP_TRY(Replayer::open(directory, application, options.from_batch, settings));
  const auto actor_log = LOCKSTEP_TRY(open_actor_log(options.log_file, replayer->execution()));
  const auto run =
      options.checked ? run_checked(*replayer, options.last_batch, finding) : replayer->run_through(options.last_batch);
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

}  // namespace

Result<FullReplay> replay_fully(const DataDirectory& directory, const Application& application,
                                FullReplayOptions options, CheckedFindings& finding) {
  if (options.last_batch > directory.last().batch && directory.corruption())
    return std::unexpected(*directory.corruption());
  auto result = replay_once(directory, application, options, finding);
  if (!finding.write) return result;
  options.log_file.clear();
  // The first replay found only the byte that an untracked write changed. Replay again and watch that byte, to identify
  // the invocation and the field.
  return replay_once(directory, application, options, finding);
}

}  // namespace lockstep
