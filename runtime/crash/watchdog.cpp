// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/watchdog.hpp"

#include <pthread.h>
#include <sys/resource.h>
#include <unistd.h>

#include <algorithm>
#include <csignal>
#include <cstdlib>
#include <ctime>
#include <fstream>
#include <string>
#include <utility>
#include <vector>

#include "base/host_limits.hpp"
#include "base/log.hpp"
#include "lockstep/detail/hosted_type.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "runtime/crash/query_bans.hpp"
#include "runtime/memory/temporary_data_limit.hpp"

namespace lockstep {
namespace {

std::chrono::microseconds time_on(clockid_t clock) {
  timespec now{};
  ::clock_gettime(clock, &now);
  return std::chrono::seconds(now.tv_sec) + std::chrono::microseconds(now.tv_nsec / 1000);
}

/// Returns the resident memory that the kernel can take back after MADV_FREE. Walks all page tables.
std::uint64_t lazily_freed_bytes() {
  std::ifstream totals("/proc/self/smaps_rollup");
  std::uint64_t kib = 0;
  for (std::string word; totals >> word;)
    if (word == "LazyFree:") totals >> kib;
  return kib << 10U;
}

/// Lets the process allocate until its resident anonymous memory reaches `resident_bytes`.
void limit_data(std::uint64_t resident_bytes) {
  constexpr std::uint64_t min_headroom_bytes = 8 << 20;
  std::uint64_t size = 0, resident = 0, shared = 0, text = 0, library = 0,
                data = 0;  // In pages; see proc_pid_statm(5).
  std::ifstream statistics("/proc/self/statm");
  if (!(statistics >> size >> resident >> shared >> text >> library >> data)) return;
  const auto page_bytes = static_cast<std::uint64_t>(::sysconf(_SC_PAGESIZE));
  const std::uint64_t used_bytes = std::min((resident - shared) * page_bytes, resident_bytes);
  TemporaryDataLimit::set(data * page_bytes + std::max(resident_bytes - used_bytes, min_headroom_bytes));
}

}  // namespace

Watchdog::Watchdog(std::span<CrashMarker> executors, SlowHandlers& slow_handlers, std::uint32_t handler_timeout_ms,
                   std::uint32_t query_timeout_ms)
    : executors_(executors),
      slow_handlers_(slow_handlers),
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

Watchdog::Interval Watchdog::sample_interval(TimeLimit shortest) const {
  constexpr int checks_per_limit = 4;
  constexpr Interval longest(SlowHandlers::sample_interval_ns / 1000);
  return handler_timeout_.count() == 0 ? longest : std::min(longest, duration_of(shortest) / checks_per_limit);
}

/// `cpu` is the CPU time that the executor has used since the watchdog first saw `steps`.
void Watchdog::report_if_slow(std::size_t executor, std::uint64_t steps, Interval cpu) {
  using std::chrono::nanoseconds;
  const std::optional<RunningInvocation> running = executors_[executor].running();
  if (!running || running->step != steps) return;
  const nanoseconds now = time_on(CLOCK_MONOTONIC);
  if (const auto warning = slow_handlers_.observe(executor, *running, nanoseconds(cpu).count(), now.count()))
    log_line(LogLevel::warning, "executor", *warning);
}

/// Only a new process can release a lock that interrupted code holds. The waiting handler is not at fault, so this does
/// not count as its crash.
void Watchdog::end_if_deadlocked(Interval blocked) const {
  constexpr Interval limit = std::chrono::seconds(5);
  if (blocked < limit || handler_timeout_.count() == 0) return;
  if (!detail::LiveObject::any_was_interrupted.load(std::memory_order_relaxed)) return;

  log(LogLevel::error, "executor",
      "an executor is blocked, probably on a lock that a hosted object held when a trap or a timeout interrupted it; "
      "ending the process to release the lock; fix the cause of that trap or timeout, or build the library without "
      "locks");
  flush_log();
  end_after_crash(SIGABRT);
}

void Watchdog::watch() {
  constexpr std::chrono::seconds long_rebuild(10);
  struct Seen {
    std::uint64_t steps = 0;
    Interval last_cpu{0};  // The thread's CPU time at the latest sample.
    // These two count from when `steps` was first seen. They leave out each interval that ends in a rebuild.
    Interval slept{0};
    Interval used_cpu{0};
    Interval blocked{0};     // Since the thread last used the CPU.
    Interval rebuilding{0};  // Since the running rebuild began, or was last reported.
  };
  pthread_setname_np(pthread_self(), "watchdog");
  std::vector<Seen> seen(executors_.size());
  // After a timeout, queries get a shorter time limit for a while, so the watchdog must check more often. `probation`
  // is how much longer it does so.
  Interval probation{0};
  std::unique_lock guard(mutex_);
  for (;;) {
    const Interval pause = sample_interval(probation.count() > 0 ? TimeLimit::reduced_query : TimeLimit::query);
    if (ended_.wait_for(guard, pause, [this] { return end_; })) return;
    probation -= pause;
    for (std::size_t i = 0; i < seen.size(); ++i) {
      CrashMarker& marker = executors_[i];
      const std::uint64_t steps = marker.steps.load(std::memory_order_relaxed);
      if (steps % 2 == 0) {
        seen[i].rebuilding = {};
        continue;
      }
      const Interval cpu = time_on(marker.cpu_clock.load(std::memory_order_relaxed));
      const Interval added_cpu = cpu - std::exchange(seen[i].last_cpu, cpu);
      const TimeLimit limit = marker.limit.load(std::memory_order_relaxed);
      seen[i].blocked = added_cpu.count() == 0 ? seen[i].blocked + pause : Interval(0);
      seen[i].rebuilding = limit == TimeLimit::paused ? seen[i].rebuilding + pause : Interval(0);
      end_if_deadlocked(seen[i].blocked);
      if (seen[i].rebuilding >= long_rebuild) {
        seen[i].rebuilding = {};
        log(LogLevel::warning, "executor",
            "executor {} has spent another {} s in rebuilds of hosted objects; if this does not end, restart the node",
            i, long_rebuild.count());
      }
      if (limit == TimeLimit::paused) continue;
      seen[i].slept += pause;
      seen[i].used_cpu += added_cpu;
      if (steps != seen[i].steps) seen[i] = {steps, cpu};
      const Interval used = limit == TimeLimit::handler ? seen[i].used_cpu : seen[i].slept;
      if (handler_timeout_.count() == 0 || used < duration_of(limit)) {
        report_if_slow(i, steps, seen[i].used_cpu);
        continue;
      }
      marker.overdue_step.store(steps, std::memory_order_relaxed);
      tgkill(getpid(), marker.thread.load(std::memory_order_relaxed), timeout_signal);
      probation = 2 * QueryBans::probation_factor * query_timeout_;
    }
  }
}

DataLimit::DataLimit(std::span<const CrashMarker> executors) : executors_(executors), seen_steps_(executors.size()) {
  rlimit data{};
  ::getrlimit(RLIMIT_DATA, &data);
  const auto physical_bytes = static_cast<std::uint64_t>(::sysconf(_SC_PHYS_PAGES) * ::sysconf(_SC_PAGESIZE));
  if (host_limits().cgroup_memory_bytes >= physical_bytes || data.rlim_cur != RLIM_INFINITY) return;
  thread_.emplace("data-limit", std::chrono::milliseconds(10), [this] { check(); });
}

DataLimit::~DataLimit() {
  thread_.reset();
  lift();
}

void DataLimit::check() {
  if (std::ranges::any_of(executors_, &CrashMarker::is_paused)) return lift();
  bool is_slow = false;
  for (std::size_t i = 0; i < executors_.size(); ++i) {
    const std::uint64_t steps = executors_[i].steps.load(std::memory_order_relaxed);
    if (seen_steps_[i] == steps && steps % 2 == 1) is_slow = true;
    seen_steps_[i] = steps;
  }
  if (!is_slow) return lift();
  // Set the limit only once, so that the minimum headroom is not granted again and again.
  if (TemporaryDataLimit::take_suspension() || !is_set_) {
    is_set_ = true;
    HostLimits current;  // The operator may have raised the limit.
    apply_cgroup_limits("/proc/self", current);
    if (current.cgroup_memory_bytes == HostLimits::unlimited) return;
    const std::uint64_t reclaimable_bytes = is_starting_.load(std::memory_order_relaxed) ? lazily_freed_bytes() : 0;
    limit_data(MemoryUse{.limit_bytes = current.cgroup_memory_bytes}.safe_bytes() + reclaimable_bytes);
  }
}

void DataLimit::lift() {
  if (is_set_) {
    is_set_ = false;
    TemporaryDataLimit::set(RLIM_INFINITY);
  }
}

}  // namespace lockstep
