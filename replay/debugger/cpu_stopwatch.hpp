// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Measures short intervals on one thread, without the time for which that thread did not run.
///
/// Reading a thread's CPU time is a system call, which takes longer than most handlers. The stopwatch therefore reads
/// the monotonic clock, and compares it with the CPU time only every compare_interval_ns. A longer pause of the thread
/// is always in the lap that ends at a comparison, and is deducted from it. A shorter pause may be counted.

#include <algorithm>
#include <cstdint>
#include <ctime>

namespace lockstep {

class CpuStopwatch {
 public:
  static constexpr std::int64_t compare_interval_ns = 100'000;

  /// Returns the time on CLOCK_MONOTONIC or CLOCK_THREAD_CPUTIME_ID.
  using ReadClock = std::int64_t (*)(clockid_t clock);
  static std::int64_t read_system_clock(clockid_t clock) {
    timespec now{};
    ::clock_gettime(clock, &now);
    return now.tv_sec * 1'000'000'000 + now.tv_nsec;
  }

  /// Starts the first lap.
  explicit CpuStopwatch(ReadClock read = read_system_clock) : read_(read) {
    start_after(read_(CLOCK_THREAD_CPUTIME_ID));
  }

  /// Returns the length of the current lap, and starts the next.
  [[nodiscard]] std::int64_t lap_ns() {
    const std::int64_t now_ns = read_(CLOCK_MONOTONIC);
    const std::int64_t length_ns = now_ns - lap_began_ns_;
    lap_began_ns_ = now_ns;
    if (now_ns - compared_ns_ < compare_interval_ns) return length_ns;
    const std::int64_t cpu_ns = read_(CLOCK_THREAD_CPUTIME_ID);
    const std::int64_t paused_ns = (now_ns - compared_ns_) - (cpu_ns - compared_cpu_ns_);
    start_after(cpu_ns);
    if (length_ns < compare_interval_ns) return length_ns;  // The pause may have been in an earlier lap.
    return length_ns - std::clamp<std::int64_t>(paused_ns, 0, length_ns);
  }
  /// Discards the current lap, and starts the next.
  void restart() { static_cast<void>(lap_ns()); }

 private:
  void start_after(std::int64_t cpu_ns) {
    compared_cpu_ns_ = cpu_ns;
    compared_ns_ = read_(CLOCK_MONOTONIC);
    lap_began_ns_ = compared_ns_;
  }

  ReadClock read_;
  std::int64_t lap_began_ns_ = 0;
  std::int64_t compared_ns_ = 0;
  std::int64_t compared_cpu_ns_ = 0;
};

}  // namespace lockstep
