// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/watchdog.hpp"

#include <pthread.h>
#include <unistd.h>

#include <algorithm>
#include <csignal>
#include <vector>

#include "runtime/crash/crash_handler.hpp"
#include "runtime/crash/query_quarantine.hpp"

namespace lockstep {

Watchdog::Watchdog(std::span<CrashMarker> executors, std::uint32_t handler_timeout_ms, std::uint32_t query_timeout_ms)
    : executors_(executors),
      handler_timeout_(std::chrono::milliseconds(handler_timeout_ms)),
      query_timeout_(std::chrono::milliseconds(std::min(query_timeout_ms, handler_timeout_ms))),
      thread_([this] { watch(); }) {}

Watchdog::~Watchdog() {
  {
    const std::lock_guard guard(mutex_);
    end_ = true;
  }
  ended_.notify_one();
  thread_.join();
}

Watchdog::Interval Watchdog::duration_of(TimeLimit limit) const {
  constexpr Interval reduced = std::chrono::milliseconds(50);
  if (limit == TimeLimit::handler) return handler_timeout_;
  return limit == TimeLimit::query ? query_timeout_ : std::min(query_timeout_, reduced);
}

void Watchdog::watch() {
  constexpr int checks_per_limit = 4;
  struct Seen {
    std::uint64_t steps = 0;
    Interval stalled{0};
  };
  pthread_setname_np(pthread_self(), "watchdog");
  std::vector<Seen> seen(executors_.size());
  // After a timeout, queries get a shorter time limit for a while, so the watchdog must check more often. `probation`
  // is how much longer it does so.
  Interval probation{0};
  std::unique_lock guard(mutex_);
  for (;;) {
    const Interval pause =
        duration_of(probation.count() > 0 ? TimeLimit::reduced_query : TimeLimit::query) / checks_per_limit;
    if (ended_.wait_for(guard, pause, [this] { return end_; })) return;
    probation -= pause;
    for (std::size_t i = 0; i < seen.size(); ++i) {
      CrashMarker& marker = executors_[i];
      const std::uint64_t steps = marker.steps.load(std::memory_order_relaxed);
      seen[i] = {steps, steps % 2 == 1 && steps == seen[i].steps ? seen[i].stalled + pause : Interval(0)};
      if (seen[i].stalled < duration_of(marker.limit.load(std::memory_order_relaxed))) continue;
      marker.overdue_step.store(steps, std::memory_order_relaxed);
      tgkill(getpid(), marker.thread.load(std::memory_order_relaxed), timeout_signal);
      probation = 2 * QueryQuarantine::probation_factor * query_timeout_;
    }
  }
}

}  // namespace lockstep
