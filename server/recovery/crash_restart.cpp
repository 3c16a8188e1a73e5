// SPDX-License-Identifier: Apache-2.0
#include "server/recovery/crash_restart.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <pthread.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <utility>

#include "base/child_process.hpp"
#include "base/log.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "server/upgrade/process_handover.hpp"

namespace lockstep {
namespace {

/// A node halts after two crashes in one batch, and then finishes starting. More crashes than this mean that it cannot.
constexpr std::uint32_t max_crashed_starts = 8;

const CrashRestart* prepared_restart = nullptr;  // set_crash_restart() publishes it.

/// The children of the crashed program were killed when its threads ended.
void reap_orphans() {
  while (::waitpid(-1, nullptr, WNOHANG) > 0) continue;
}

}  // namespace

CrashRestart::CrashRestart(std::uint32_t earlier_crashes)
    : earlier_crashes_(earlier_crashes), arguments_(own_arguments()) {
  arguments_.insert(arguments_.begin(), program_invocation_name);
  argv_ = argv_of(arguments_);

  ::sched_getaffinity(0, sizeof cpus_, &cpus_);
  ::pthread_sigmask(SIG_BLOCK, nullptr, &blocked_signals_);
  ::prctl(PR_GET_PDEATHSIG, &parent_death_signal_);
  ::getrlimit(RLIMIT_DATA, &data_limit_);
  prepared_restart = this;

  if (earlier_crashes == 0) return;
  reap_orphans();
  log(LogLevel::warning, "node", "the process has restarted itself after a crash");
}

Result<void> CrashRestart::enable(const NodeConfig& config) {
  if (!config.restart_after_crash) return {};
  if (earlier_crashes_ >= max_crashed_starts) {
    log(LogLevel::error, "node", "the last {} starts have crashed, so another crash ends the process",
        earlier_crashes_);
    return {};
  }

  Descriptor file = LOCKSTEP_TRY(ProcessHandover{.crashes = earlier_crashes_ + 1}.write(config));
  if (!handover_.is_open()) {
    handover_ = std::move(file);
    prepare_environment();
  } else if (::dup3(file.get(), handover_.get(), O_CLOEXEC) < 0) {
    return system_failure("replace", "a memory file", errno);
  }

  set_crash_restart([] { prepared_restart->exec(); });
  return {};
}

void CrashRestart::disable() {
  set_crash_restart(nullptr);
}

void CrashRestart::prepare_environment() {
  for (char** entry = environ; *entry != nullptr; ++entry) variables_.emplace_back(*entry);
  variables_.push_back(fmt::format("{}={}", handover_variable, handover_.get()));
  envp_ = argv_of(variables_);
}

void CrashRestart::exec() const {
  ::sched_setaffinity(0, sizeof cpus_, &cpus_);
  ::pthread_sigmask(SIG_SETMASK, &blocked_signals_, nullptr);
  ::prctl(PR_SET_PDEATHSIG, parent_death_signal_);
  ::setrlimit(RLIMIT_DATA, &data_limit_);

  // A timer would outlast its signal handler, and kill the next program.
  const itimerval stopped{};
  for (const auto timer : {ITIMER_REAL, ITIMER_VIRTUAL, ITIMER_PROF}) ::setitimer(timer, &stopped, nullptr);

  // A library may hold a lock on a file that it has opened without O_CLOEXEC. See close_range(2).
  constexpr unsigned close_on_exec = 1U << 2U;
  ::syscall(SYS_close_range, STDERR_FILENO + 1, ~0U, close_on_exec);
  ::fcntl(handover_.get(), F_SETFD, 0);

  ::execve("/proc/self/exe", argv_.data(), envp_.data());
}

}  // namespace lockstep
