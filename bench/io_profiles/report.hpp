// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Formats the samples as tables and plots. A sample taken at full speed is dropped if other processes used over 20% of
/// the CPUs, unless that would drop all samples. Fixed-rate samples are always kept, because they leave spare CPU time.

#include <string>
#include <vector>

#include "bench/io_profiles/load.hpp"
#include "bench/io_profiles/measurement.hpp"
#include "bench/io_profiles/profiles.hpp"
#include "bench/support/plot.hpp"
#include "bench/support/table.hpp"

namespace lockstep::bench {

/// The repeated measurements of one I/O strategy under one load.
struct Samples {
  Profile profile = Profile::epoll_pool;
  bool closed_loop = true;
  std::vector<Measurement> rounds;
};

struct LoadSamples {
  Load load;
  std::vector<Samples> profiles;
};

/// Tabulates throughput and latency for each I/O strategy, and its throughput relative to the first strategy.
[[nodiscard]] Table speed_table(const LoadSamples& samples);
/// Tabulates median interrupts, context switches, system calls and CPU time.
[[nodiscard]] Table cost_table(const LoadSamples& samples);
/// Describes the inter-core latency and the CPU use of other processes during the measurements.
[[nodiscard]] std::string describe_conditions(const LoadSamples& samples);
/// Merges the samples' latency histograms, skipping samples that were dropped because the machine was busy.
[[nodiscard]] Histogram latencies_of(const Samples& samples);
[[nodiscard]] Plot latency_plot(const LoadSamples& samples);
/// Returns the CSV table, with one row per load, profile and metric.
[[nodiscard]] Table figures_of(const std::vector<LoadSamples>& all);

}  // namespace lockstep::bench
