// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Measures system jitter from interrupts, the hypervisor and other processes by reading the clock in a loop. A
/// benchmark on this machine cannot show a tail latency below this jitter.

#include "base/histogram.hpp"

namespace lockstep::bench {

struct Hiccups {
  Histogram gaps_ns;   ///< Time between consecutive clock readings.
  double seconds = 0;  ///< Duration of the measurement.
  double over_1us_per_s = 0;
};

/// Measures jitter by reading the clock in a loop on the calling thread for `seconds`.
[[nodiscard]] Hiccups measure_hiccups(double seconds, double ticks_per_ns);

}  // namespace lockstep::bench
