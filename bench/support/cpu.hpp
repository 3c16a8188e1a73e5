// SPDX-License-Identifier: Apache-2.0
#pragma once

/// CPU pinning, two-thread timing and the time stamp counter.

#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <thread>
#include <vector>

namespace lockstep::bench {

/// Returns the CPUs that the process may use. The result is cached, so make the first call before pinning any thread.
[[nodiscard]] const std::vector<int>& allowed_cpus();

/// Returns how often the calling thread has been preempted.
[[nodiscard]] long involuntary_switches();

/// Pins the calling thread. Returns false on failure.
bool pin_to_cpu(int cpu);

/// Keeps a CPU busy with a normal-priority thread until destroyed.
class Spinner {
 public:
  explicit Spinner(int cpu);
  ~Spinner();
  Spinner(const Spinner&) = delete;
  Spinner& operator=(const Spinner&) = delete;

 private:
  std::atomic<bool> stop_{false};  ///< Stops the thread. Relaxed ordering suffices, as it guards no other data.
  std::thread thread_;
};

struct PairTiming {
  double seconds = 0;      ///< From the common start until both threads finish.
  bool preempted = false;  ///< Either thread had an involuntary context switch.
};

/// Runs `first` on the first allowed CPU and `second` on the second one, started together.
[[nodiscard]] PairTiming run_pair(const std::function<void()>& first, const std::function<void()>& second);

}  // namespace lockstep::bench

#if defined(__x86_64__)
#include <x86intrin.h>
#endif

namespace lockstep::bench {

[[nodiscard]] inline std::uint64_t ticks() {
#if defined(__x86_64__)
  return __rdtsc();
#else
  return static_cast<std::uint64_t>(std::chrono::steady_clock::now().time_since_epoch().count());
#endif
}

/// Reads the CPU timestamp counter, calibrated against CLOCK_MONOTONIC_RAW. On virtual machines it is accurate only to
/// within 10 to 40 ns. To measure a shorter operation, time many repetitions together. Thread-safe.
struct TickCalibration {
  double ticks_per_ns = 1;
  std::uint64_t step_ticks = 1;  ///< Smallest observed increment of the counter.
  double overhead_ns = 0;        ///< Median time between back-to-back readings.
};

/// Measures the timestamp counter's frequency, resolution and overhead. Spins for 100 ms.
[[nodiscard]] TickCalibration calibrate_ticks();

}  // namespace lockstep::bench
