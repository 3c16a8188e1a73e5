// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Interrupts user code that exceeds its time limit. The crash handler then treats the hang like a crash. Has no
/// effect without install_crash_handler().
///
/// A dedicated thread samples each executor's CrashMarker, which must outlive the watchdog. The watchdog measures time
/// by adding up its sleep intervals instead of reading a clock, so time during which the process is suspended does not
/// count.

#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <mutex>
#include <span>
#include <thread>

#include "runtime/crash/crash_marker.hpp"

namespace lockstep {

class Watchdog {
 public:
  /// Starts the thread that watches `executors`. It detects a hung handler or query after at most 1.25 times the
  /// timeout. The timeout of a query is the smaller of the two arguments.
  Watchdog(std::span<CrashMarker> executors, std::uint32_t handler_timeout_ms, std::uint32_t query_timeout_ms);
  ~Watchdog();
  Watchdog(const Watchdog&) = delete;
  Watchdog& operator=(const Watchdog&) = delete;

 private:
  using Interval = std::chrono::microseconds;

  void watch();
  [[nodiscard]] Interval duration_of(TimeLimit limit) const;

  std::span<CrashMarker> executors_;
  Interval handler_timeout_;
  Interval query_timeout_;
  std::mutex mutex_;
  std::condition_variable ended_;
  bool end_ = false;
  std::thread thread_;
};

}  // namespace lockstep
