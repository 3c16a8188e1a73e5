// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/dev/child_process.hpp"

#include <fcntl.h>
#include <sys/prctl.h>
#include <sys/wait.h>

#include <csignal>

#include "base/descriptor.hpp"
#include "replay/core/process_support.hpp"

namespace lockstep {

DevChild::~DevChild() {
  signal(SIGKILL);
  if (pid_ != 0) ::waitpid(pid_, nullptr, 0);
}

Result<void> DevChild::start(const std::string& file, std::vector<std::string> argv, const std::string& log_file) {
  Descriptor output;
  if (!log_file.empty()) {
    output.reset(::open(log_file.c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0666));
    if (!output.is_open()) return system_failure("open", log_file, errno);
  }
  const std::vector<char*> words = argv_of(argv);
  const pid_t parent = ::getpid(), child = ::fork();
  if (child < 0) return system_failure("execute", file, errno);
  if (child > 0) {
    pid_ = child;
    return {};
  }
  ::prctl(PR_SET_PDEATHSIG, SIGKILL);
  if (::getppid() != parent) ::_exit(127);
  if (output.is_open()) {
    ::setpgid(0, 0);
    ::dup2(output.get(), STDOUT_FILENO);
    ::dup2(output.get(), STDERR_FILENO);
  }
  sigset_t none;
  sigemptyset(&none);
  ::sigprocmask(SIG_SETMASK, &none, nullptr);
  std::signal(SIGPIPE, SIG_DFL);
  ::execv(file.c_str(), words.data());
  ::_exit(127);
}

std::optional<int> DevChild::reap() {
  int status = 0;
  if (pid_ == 0 || ::waitpid(pid_, &status, WNOHANG) != pid_) return std::nullopt;
  pid_ = 0;
  return status;
}

void DevChild::signal(int number) const {
  if (pid_ != 0) ::kill(pid_, number);
}

}  // namespace lockstep
