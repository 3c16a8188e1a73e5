// SPDX-License-Identifier: Apache-2.0
// A library for LD_PRELOAD that arms signals as sampling profilers do. $PROFILER_SOURCE names their source.
// The library logs the first signal that it handles in each executable.
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <sys/time.h>
#include <unistd.h>

#include <cerrno>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <cstring>

namespace {

volatile std::sig_atomic_t has_sampled = 0;
char first_sample[256];

void on_sample(int) {
  if (has_sampled == 0) has_sampled = ::write(STDERR_FILENO, first_sample, std::strlen(first_sample)) > 0;
}

void handle(int signal) {
  struct sigaction action{};
  action.sa_handler = on_sample;
  ::sigaction(signal, &action, nullptr);
}

/// Like gperftools, leaves a timer alone that someone else has started.
void start_timer(decltype(ITIMER_PROF) timer, int signal) {
  itimerval period{};
  ::getitimer(timer, &period);
  if (period.it_interval.tv_usec != 0) return;
  handle(signal);
  period = {{0, 1000}, {0, 1000}};
  ::setitimer(timer, &period, nullptr);
}

/// Sends SIGIO to the whole process group whenever stdin has new input.
void watch_input() {
  handle(SIGIO);
  const int input = ::open("/proc/self/fd/0", O_RDONLY | O_NONBLOCK);
  ::fcntl(input, F_SETOWN, -::getpid());
  ::fcntl(input, F_SETFL, O_ASYNC);
}

/// Leaves a signal pending, which is fatal when the next executable unblocks it.
void leave_pending() {
  sigset_t signals;
  sigemptyset(&signals);
  sigaddset(&signals, SIGRTMIN);
  ::pthread_sigmask(SIG_UNBLOCK, &signals, nullptr);
  handle(SIGRTMIN);
  std::raise(SIGRTMIN);
  ::pthread_sigmask(SIG_BLOCK, &signals, nullptr);
  std::raise(SIGRTMIN);
}

[[gnu::constructor]] void start_profiler() {
  std::snprintf(first_sample, sizeof first_sample, "sampled %s\n", program_invocation_short_name);
  ::poll(nullptr, 0, 50);  // Lets the signals of the previous executable arrive before there is a handler.
  const auto uses = [](const char* source) { return std::strcmp(std::getenv("PROFILER_SOURCE"), source) == 0; };
  if (uses("prof")) start_timer(ITIMER_PROF, SIGPROF);
  if (uses("virtual")) start_timer(ITIMER_VIRTUAL, SIGVTALRM);
  if (uses("real")) start_timer(ITIMER_REAL, SIGALRM);
  if (uses("descriptor")) watch_input();
  if (uses("pending")) leave_pending();
}

}  // namespace
