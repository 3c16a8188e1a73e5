// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads the CPU timestamp counter, calibrated against CLOCK_MONOTONIC_RAW. On virtual machines it is accurate only to
/// within 10 to 40 ns. To measure a shorter operation, time many repetitions together. Thread-safe.

#include <chrono>
#include <cstdint>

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

struct TickCalibration {
  double ticks_per_ns = 1;
  std::uint64_t step_ticks = 1;  ///< Smallest observed increment of the counter.
  double overhead_ns = 0;        ///< Median time between back-to-back readings.
};

/// Measures the timestamp counter's frequency, resolution and overhead. Spins for 100 ms.
[[nodiscard]] TickCalibration calibrate_ticks();

}  // namespace lockstep::bench
