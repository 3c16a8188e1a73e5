// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs a function in a child process, so that the test survives an assertion failure or hang. The calling process must
/// be single-threaded.

#include <csignal>
#include <functional>
#include <string>

#include <poll.h>
#include <sys/wait.h>
#include <unistd.h>

#include "lockstep/detail/assert.hpp"

namespace lockstep::testing {

struct ChildResult {
  bool ended = false;  ///< True if the function returned. `output` is then its result, otherwise the crash reason.
  std::string output;
};

inline ChildResult run_in_child(unsigned max_seconds, const std::function<std::string()>& what) {
  int output[2];
  int errors[2];
  LOCKSTEP_ASSERT(::pipe(output) == 0 && ::pipe(errors) == 0, "pipe() must succeed");
  const pid_t child = ::fork();
  LOCKSTEP_ASSERT(child >= 0, "fork() must succeed");
  if (child == 0) {
    ::dup2(errors[1], STDERR_FILENO);
    std::signal(SIGABRT, SIG_DFL);  // Remove doctest's handler.
    ::alarm(max_seconds);
    const std::string text = what();
    for (std::size_t at = 0; at < text.size();) {
      const ssize_t written = ::write(output[1], text.data() + at, text.size() - at);
      if (written <= 0) break;
      at += static_cast<std::size_t>(written);
    }
    ::_exit(0);
  }
  ::close(output[1]);
  ::close(errors[1]);
  std::string texts[2];
  pollfd from[2] = {{output[0], POLLIN, 0}, {errors[0], POLLIN, 0}};
  for (int open = 2; open > 0 && ::poll(from, 2, -1) > 0;)
    for (std::size_t i : {0U, 1U}) {
      if (from[i].fd < 0 || from[i].revents == 0) continue;
      char buffer[4096];
      const ssize_t got = ::read(from[i].fd, buffer, sizeof buffer);
      if (got > 0) {
        texts[i].append(buffer, static_cast<std::size_t>(got));
        continue;
      }
      ::close(from[i].fd);
      from[i].fd = -1;
      --open;
    }
  int status = 0;
  ::waitpid(child, &status, 0);
  if (WIFEXITED(status) && WEXITSTATUS(status) == 0) return {true, texts[0]};
  const std::size_t assertion = texts[1].rfind("assertion failed");
  if (assertion != std::string::npos)
    return {false, texts[1].substr(assertion, texts[1].find('\n', assertion) - assertion)};
  return {false, WIFSIGNALED(status) ? "killed by signal " + std::to_string(WTERMSIG(status)) : "exited with an error"};
}

}  // namespace lockstep::testing
