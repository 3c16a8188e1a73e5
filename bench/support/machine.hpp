// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Describes the machine that a benchmark runs on.

#include <string>

#include "base/histogram.hpp"
#include "bench/support/rounds.hpp"

namespace lockstep::bench {

/// Measures system jitter from interrupts, the hypervisor and other processes by reading the clock in a loop. A
/// benchmark on this machine cannot show a tail latency below this jitter.
struct Hiccups {
  Histogram gaps_ns;   ///< Time between consecutive clock readings.
  double seconds = 0;  ///< Duration of the measurement.
  double over_1us_per_s = 0;
};

/// Measures jitter by reading the clock in a loop on the calling thread for `seconds`.
[[nodiscard]] Hiccups measure_hiccups(double seconds, double ticks_per_ns);

/// Describes the CPUs, kernel, compiler and timer, and measures jitter for 0.2 s.
[[nodiscard]] std::string describe_machine();

/// The latency between the benchmark's two CPUs can change, so each sample is put in a latency class (see Regime).
/// Reports how often each class occurred, and its median round-trip time.
[[nodiscard]] std::string describe_regimes(const Series& series);

}  // namespace lockstep::bench
