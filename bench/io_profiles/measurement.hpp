// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Takes one sample from a fresh server in three phases: warm-up, timing and perf event counting. No request is in
/// flight between phases, so each count belongs to one phase.

#include <optional>

#include "base/histogram.hpp"
#include "bench/io_profiles/counters.hpp"
#include "bench/io_profiles/load.hpp"
#include "bench/io_profiles/profiles.hpp"
#include "bench/support/regime.hpp"

namespace lockstep::bench {

/// The results of one sample. `_per_1000` fields are per 1,000 requests. `_share` fields are fractions of all CPUs.
struct Measurement {
  Regime regime = Regime::one_cpu;
  double requests_per_s = 0;
  double p50_us = 0;
  double p99_us = 0;
  double p999_us = 0;
  double voluntary_per_1000 = 0;  ///< Voluntary context switches in the server, per 1000 requests.
  double involuntary_per_1000 = 0;
  double server_cpu_us = 0;  ///< Server CPU time per request.
  double res_per_1000 = 0;   ///< Rescheduling interrupts, system-wide.
  double cal_per_1000 = 0;
  std::optional<double> ipis_per_1000;           ///< Inter-processor interrupts.
  std::optional<double> io_uring_ipis_per_1000;  ///< Inter-processor interrupts caused by io_uring.
  std::optional<double> l1d_misses;              ///< L1 data cache misses in the server, per request.
  double system_calls = 0;                       ///< System calls made by the server, per request.
  double foreign_share = 0;                      ///< Fraction of all CPU time that other processes used.
  double stolen_share = 0;
  Histogram latencies_ns;
};

/// Settings shared by all samples.
struct Conditions {
  Placement placement;
  std::uint64_t work_rounds_per_us = 0;
  EventCounters* counters = nullptr;
};

[[nodiscard]] Measurement measure(Profile profile, const Load& load, const Conditions& conditions);

}  // namespace lockstep::bench
