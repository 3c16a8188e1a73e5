// SPDX-License-Identifier: Apache-2.0
#include "server/admin/dispute_replay.hpp"

#include <unistd.h>

#include <cerrno>
#include <chrono>
#include <thread>
#include <utility>

#include "base/child_process.hpp"
#include "base/exit_code.hpp"
#include "base/log.hpp"
#include "replay/core/replayer.hpp"

namespace lockstep {

Result<ReplayOutcome> DisputeReplay::poll(std::uint64_t seq) {
  if (env_.config.is_simulated) return run_here(seq);

  const std::lock_guard lock(mutex_);
  if (!task_.valid()) {
    seq_ = seq;
    task_ = std::async(std::launch::async, &DisputeReplay::run_in_child, this, seq);
  }
  if (task_.wait_for(std::chrono::seconds(0)) != std::future_status::ready) return ReplayOutcome::running;

  const Result<ReplayOutcome> outcome = task_.get();
  return seq == seq_ ? outcome : ReplayOutcome::running;
}

Result<ReplayOutcome> DisputeReplay::run_in_child(std::uint64_t seq) const {
  log(LogLevel::info, "cluster", "replaying the journal up to seq {} for `recover unfence`", seq);
  ChildOptions options{.file = "/proc/self/exe",
                       .arguments = {program_invocation_name, "verify", "--data", env_.config.data, "--from",
                                     std::to_string(seq - 1), "--to", std::to_string(seq)},
                       .descriptors = {{STDOUT_FILENO, ChildOptions::null_device}},
                       .close_other_descriptors = true,
                       .reset_signals = true};
  if (::access(env_.config.releases.c_str(), F_OK) == 0)
    options.arguments.push_back("--releases=" + env_.config.releases);
  ChildProcess child = LOCKSTEP_TRY(ChildProcess::start(std::move(options)));
  child.make_first_oom_victim();

  for (; !is_cancelled_.load(std::memory_order_relaxed); std::this_thread::sleep_for(std::chrono::milliseconds(20))) {
    const std::optional<ExitStatus> status = child.poll();
    if (!status) continue;
    if (status->shell_status() == 0) return ReplayOutcome::equal;
    if (status->code == std::to_underlying(ExitCode::different)) return ReplayOutcome::different;
    return fail(ErrorCode::incomplete, "`verify` " + status->text() + "; see the member's log");
  }
  return fail(ErrorCode::incomplete, "the member is stopping");
}

Result<ReplayOutcome> DisputeReplay::run_here(std::uint64_t seq) const {
  const auto directory = LOCKSTEP_TRY(DataDirectory::open(env_.reactor().blocking_disk(), env_.config.data));
  const std::uint64_t batch = LOCKSTEP_TRY(directory.at_seq(seq)).batch;
  const auto replayer = LOCKSTEP_TRY(Replayer::open(directory, env_.application, batch - 1));
  LOCKSTEP_TRY(replayer->run_through(batch));

  const Verification verification = LOCKSTEP_TRY(replayer->verify_here());
  if (verification.verdict == Verification::Verdict::incomplete)
    return fail(ErrorCode::incomplete, verification.reason);
  return replayer->has_diverged() ? ReplayOutcome::different : ReplayOutcome::equal;
}

}  // namespace lockstep
