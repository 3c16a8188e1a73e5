// SPDX-License-Identifier: Apache-2.0
#include "base/child_process.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/personality.h>
#include <sys/prctl.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csignal>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <string_view>

#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

constexpr int not_executed_status = 127;

/// All that the child needs between vfork() and exec(). It must not allocate, because it shares the parent's memory.
struct ChildLaunch {
  const ChildOptions& options;
  std::vector<char*> argv;
  std::vector<char*> environment;
  int first_other_descriptor = STDERR_FILENO + 1;
  std::vector<Descriptor> sources = {};  ///< One for each of options.descriptors.
  pid_t parent = ::getpid();
  sigset_t signal_mask = {};
  volatile int error = 0;  ///< The child stores errno here if it fails.
};

void inherit_environment(std::vector<std::string>& variables) {
  const auto given = std::ssize(variables);
  for (char** entry = environ; *entry != nullptr; ++entry) {
    const std::string_view text = *entry;
    const auto overrides = [&](const std::string& each) {
      return text.starts_with(each.substr(0, each.find('=') + 1));
    };
    if (std::none_of(variables.begin(), variables.begin() + given, overrides)) variables.emplace_back(text);
  }
}

/// Returns true if signal `number` is fatal by default, but is neither a fault nor a request to stop.
bool is_notification(int number) {
  constexpr int standard[] = {SIGALRM, SIGVTALRM, SIGPROF, SIGIO, SIGUSR1, SIGUSR2, SIGXCPU, SIGPWR, SIGSTKFLT};
  return number >= SIGRTMIN || std::ranges::count(standard, number) != 0;
}

/// Discards the pending notifications. Ignores those that have a handler, because exec() would make them fatal again.
void ignore_notifications() {
  for (int number = 1; number < NSIG; ++number) {
    if (!is_notification(number)) continue;
    const auto previous = std::signal(number, SIG_IGN);
    if (previous == SIG_DFL) std::signal(number, SIG_DFL);
  }
}

/// Makes exec() close the descriptors that send signals, such as the perf events of a profiler.
void close_async_descriptors_on_exec() {
  std::error_code ignored;
  for (const auto& entry : std::filesystem::directory_iterator("/proc/self/fd", ignored)) {
    const int descriptor = std::atoi(entry.path().filename().c_str());
    const int flags = ::fcntl(descriptor, F_GETFL);
    if (descriptor > STDERR_FILENO && flags >= 0 && (flags & O_ASYNC) != 0) ::fcntl(descriptor, F_SETFD, FD_CLOEXEC);
  }
}

/// Runs in the child. Returns only on failure, with errno set.
void execute_in_child(const ChildLaunch& launch) {
  const ChildOptions& options = launch.options;
  ::prctl(PR_SET_PDEATHSIG, SIGKILL);
  if (::getppid() != launch.parent || (options.own_process_group && ::setpgid(0, 0) != 0)) return;
  for (std::size_t i = 0; i < launch.sources.size(); ++i)
    if (::dup2(launch.sources[i].get(), options.descriptors[i].in_child) < 0) return;
  if (options.close_other_descriptors) ::closefrom(launch.first_other_descriptor);
  if (options.random_addresses) {
    constexpr unsigned long fixed_addresses = ADDR_NO_RANDOMIZE;
    const auto persona = static_cast<unsigned long>(::personality(0xFFFFFFFF));
    ::personality(*options.random_addresses ? persona & ~fixed_addresses : persona | fixed_addresses);
  }
  ignore_notifications();
  // A handler of the parent must not run here, because it would change the parent's memory.
  for (int number = 1; number < NSIG; ++number) {
    struct sigaction action{};
    if (::sigaction(number, nullptr, &action) != 0 || action.sa_handler == SIG_DFL) continue;
    if (action.sa_handler != SIG_IGN || (number == SIGPIPE && options.reset_signals)) std::signal(number, SIG_DFL);
  }
  sigset_t mask = launch.signal_mask;
  if (options.reset_signals) sigemptyset(&mask);
  ::sigprocmask(SIG_SETMASK, &mask, nullptr);
  // execvpe() would pass a file that is not an executable to the shell.
  (options.file.contains('/') ? ::execve : ::execvpe)(options.file.c_str(), launch.argv.data(),
                                                      launch.environment.data());
}

/// Uses vfork(), because posix_spawn() cannot set the parent-death signal, and fork() copies the page tables.
[[gnu::noinline]] pid_t start_child(ChildLaunch& launch) {
  const pid_t child = ::vfork();
  if (child != 0) return child;
  execute_in_child(launch);
  launch.error = errno;
  ::_exit(not_executed_status);
}

}  // namespace

std::string ExitStatus::text() const {
  return signal == 0 ? fmt::format("exited with status {}", code) : fmt::format("was killed by signal {}", signal);
}

Result<ChildProcess> ChildProcess::start(ChildOptions options) {
  const std::string& name = options.arguments.at(0);
  inherit_environment(options.variables);
  ChildLaunch launch{options, argv_of(options.arguments), argv_of(options.variables)};
  for (const auto& each : options.descriptors)
    launch.first_other_descriptor = std::max(launch.first_other_descriptor, each.in_child + 1);
  // Copy the sources to high numbers, so that one redirection cannot overwrite the source of another.
  for (const auto& each : options.descriptors) {
    const Descriptor null(each.in_parent == ChildOptions::null_device ? ::open("/dev/null", O_RDWR | O_CLOEXEC) : -1);
    const int source = null.is_open() ? null.get() : each.in_parent;
    if (!launch.sources.emplace_back(::fcntl(source, F_DUPFD_CLOEXEC, launch.first_other_descriptor)).is_open())
      return system_failure("execute", name, errno);
  }
  sigset_t all;
  sigfillset(&all);
  ::pthread_sigmask(SIG_SETMASK, &all, &launch.signal_mask);
  const pid_t pid = start_child(launch);
  const int error = pid < 0 ? errno : launch.error;
  ::pthread_sigmask(SIG_SETMASK, &launch.signal_mask, nullptr);
  ChildProcess child;
  child.pid_ = std::max(pid, 0);
  child.has_own_group_ = options.own_process_group;
  if (error != 0) return system_failure("execute", name, error);
  return child;
}

ChildProcess& ChildProcess::operator=(ChildProcess&& other) noexcept {
  if (this == &other) return *this;
  kill();
  pid_ = std::exchange(other.pid_, 0);
  has_own_group_ = other.has_own_group_;
  return *this;
}

void ChildProcess::signal(int number) const {
  if (pid_ != 0) ::kill(pid_, number);
}

std::optional<ExitStatus> ChildProcess::poll() {
  return reap(WNOHANG);
}

ExitStatus ChildProcess::wait() {
  const auto status = reap(0);
  LOCKSTEP_ASSERT(status.has_value(), "a child process must be running");
  return *status;
}

void ChildProcess::kill() {
  signal(SIGKILL);
  reap(0);
}

std::optional<ExitStatus> ChildProcess::reap(int wait_flags) {
  if (pid_ == 0) return std::nullopt;
  // WNOWAIT keeps the process ID reserved until the process group has been killed.
  siginfo_t end{};
  if (TEMP_FAILURE_RETRY(::waitid(P_PID, static_cast<id_t>(pid_), &end, WEXITED | WNOWAIT | wait_flags)) != 0) {
    pid_ = 0;  // SIGCHLD is ignored, so the kernel has discarded the status.
    return ExitStatus{.code = not_executed_status};
  }
  if (end.si_pid == 0) return std::nullopt;
  if (has_own_group_) ::kill(-pid_, SIGKILL);
  ::waitpid(std::exchange(pid_, 0), nullptr, 0);
  return end.si_code == CLD_EXITED ? ExitStatus{.code = end.si_status} : ExitStatus{.signal = end.si_status};
}

void prepare_for_exec() {
  ignore_notifications();  // Comes first, because a handler may start its timer again.
  const itimerval stopped{};
  for (const auto timer : {ITIMER_REAL, ITIMER_VIRTUAL, ITIMER_PROF}) ::setitimer(timer, &stopped, nullptr);
  close_async_descriptors_on_exec();
}

std::vector<char*> argv_of(std::vector<std::string>& words) {
  std::vector<char*> argv;
  for (std::string& word : words) argv.push_back(word.data());
  argv.push_back(nullptr);
  return argv;
}

std::vector<std::string> own_arguments() {
  std::ifstream file("/proc/self/cmdline");
  std::vector<std::string> words;
  std::string word;
  for (std::getline(file, word, '\0'); std::getline(file, word, '\0');) words.push_back(word);
  return words;
}

void ChildProcess::make_first_oom_victim() const {
  std::ofstream(fmt::format("/proc/{}/oom_score_adj", pid_)) << 1000;
}

void become_first_oom_victim() {
  std::ofstream("/proc/self/oom_score_adj") << 1000;
}

void become_expendable_child() {
  ::prctl(PR_SET_PDEATHSIG, SIGKILL);
  become_first_oom_victim();
}

}  // namespace lockstep
