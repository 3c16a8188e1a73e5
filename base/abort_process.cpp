// SPDX-License-Identifier: Apache-2.0
#include "base/abort_process.hpp"

#include <pthread.h>
#include <unistd.h>

#include <csignal>

namespace lockstep {

void abort_process() noexcept {
  sigset_t signals;
  sigemptyset(&signals);
  sigaddset(&signals, SIGABRT);
  pthread_sigmask(SIG_UNBLOCK, &signals, nullptr);
  std::raise(SIGABRT);

  // The signal was ignored, or its handler has returned.
  std::signal(SIGABRT, SIG_DFL);
  std::raise(SIGABRT);

  // The first process of a container ignores a signal that has no handler.
  ::_exit(128 + SIGABRT);
}

}  // namespace lockstep
