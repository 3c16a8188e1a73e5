// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Selects the samples to report. A sample taken at full speed is dropped if other processes used over 20% of
/// the CPUs, unless that would drop all samples. Fixed-rate samples are always kept, because they leave spare CPU time.

#include <string>
#include <vector>

#include "bench/io_profiles/load.hpp"
#include "bench/io_profiles/measurement.hpp"
#include "bench/io_profiles/profiles.hpp"
#include "bench/support/results.hpp"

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

/// Adds the speed and the costs of each I/O strategy, and its throughput relative to the first strategy.
void add_results(Results& results, const LoadSamples& samples);
/// Describes the inter-core latency and the CPU use of other processes during the measurements.
[[nodiscard]] std::string describe_conditions(const LoadSamples& samples);

}  // namespace lockstep::bench
