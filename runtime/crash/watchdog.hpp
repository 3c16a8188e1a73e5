// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Interrupts user code that exceeds its time limit. The crash handler then treats the hang like a crash. Has no
/// effect without install_crash_handler(). Also passes its samples to SlowHandlers, and logs the warnings.
///
/// A dedicated thread samples each executor's CrashMarker, which must outlive the watchdog. A handler's limit applies
/// to the CPU time of its thread, because a starved host is not the request's fault. A query's limit applies to the sum
/// of the watchdog's sleeps, which leaves out the time for which the process is suspended.

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <mutex>
#include <optional>
#include <span>
#include <thread>
#include <vector>

#include "runtime/core/periodic_thread.hpp"
#include "runtime/crash/crash_marker.hpp"
#include "runtime/crash/slow_handlers.hpp"

namespace lockstep {

class Watchdog {
 public:
  /// Starts the thread that watches `executors`. It detects a hung handler or query after at most 1.25 times the
  /// timeout. The timeout of a query is the smaller of the two arguments. A `handler_timeout_ms` of 0 disables both
  /// limits. `slow_handlers` must outlive the watchdog.
  Watchdog(std::span<CrashMarker> executors, SlowHandlers& slow_handlers, std::uint32_t handler_timeout_ms,
           std::uint32_t query_timeout_ms);
  ~Watchdog();
  Watchdog(const Watchdog&) = delete;
  Watchdog& operator=(const Watchdog&) = delete;

 private:
  using Interval = std::chrono::microseconds;

  void end_if_deadlocked(Interval blocked) const;
  void watch();
  [[nodiscard]] Interval duration_of(TimeLimit limit) const;
  [[nodiscard]] Interval sample_interval(TimeLimit shortest) const;
  void report_if_slow(std::size_t executor, std::uint64_t steps, Interval cpu);

  std::span<CrashMarker> executors_;
  SlowHandlers& slow_handlers_;
  Interval handler_timeout_;
  Interval query_timeout_;
  std::mutex mutex_;
  std::condition_variable ended_;
  bool end_ = false;
  std::thread thread_;
};

/// Makes a handler that allocates without bound fail where the node can record the crash, before the kernel kills the
/// process for exceeding the memory limit of its cgroup.
///
/// It sets RLIMIT_DATA, but only while one invocation has run for over 10 ms. That limit also counts memory that is
/// never touched, so it would otherwise reject the stacks and buffers that a healthy node reserves.
class DataLimit {
 public:
  /// Watches `executors`, which must outlive this object. Does nothing without a cgroup limit, or if the operator has
  /// set RLIMIT_DATA.
  explicit DataLimit(std::span<const CrashMarker> executors);
  ~DataLimit();

  /// Call once the ReadCache is freed. Until then, each limit needs a slow measurement of the reclaimable memory.
  void end_startup() { is_starting_.store(false, std::memory_order_relaxed); }
  DataLimit(const DataLimit&) = delete;
  DataLimit& operator=(const DataLimit&) = delete;

 private:
  void check();
  void lift();

  std::span<const CrashMarker> executors_;
  std::vector<std::uint64_t> seen_steps_;
  std::atomic<bool> is_starting_{true};  // Relaxed: it publishes no data.
  bool is_set_ = false;
  std::optional<PeriodicThread> thread_;
};

}  // namespace lockstep
