// SPDX-License-Identifier: Apache-2.0
#include "server/recovery/dispute_replay.hpp"

#include <sys/mman.h>
#include <unistd.h>

#include <cerrno>
#include <chrono>
#include <nlohmann/json.hpp>
#include <thread>
#include <utility>

#include "base/child_process.hpp"
#include "base/descriptor.hpp"
#include "base/exit_code.hpp"
#include "base/json_text.hpp"
#include "base/log.hpp"
#include "replay/core/replayer.hpp"

namespace lockstep {
namespace {

/// `verify` calls a range incomplete if a break explains why its replay differs. Such a replay still differs.
bool differs_in_break(const Descriptor& output) {
  const nlohmann::json result = parse_json_file("/proc/self/fd/" + std::to_string(output.get()));
  return result.is_object() && result.contains("left_out") && result.value("not_run", nlohmann::json()).empty();
}

}  // namespace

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
  const Descriptor output(::memfd_create("verify", MFD_CLOEXEC));
  if (!output.is_open()) return system_failure("create", "a file for the output of `verify`", errno);

  ChildOptions options{.file = "/proc/self/exe",
                       .arguments = {program_invocation_name, "verify", "--data", env_.config.data, "--from",
                                     std::to_string(seq - 1), "--to", std::to_string(seq), "--json"},
                       .descriptors = {{STDOUT_FILENO, output.get()}},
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
    if (differs_in_break(output)) return ReplayOutcome::different;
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
