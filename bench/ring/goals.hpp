// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Compares ring benchmark results with their goals, as ratios of medians. The goals assume two cores that share a
/// cache (Regime::close). Without such samples, the most common inter-core latency class is reported.

#include <string>

#include "bench/support/plot.hpp"
#include "bench/support/rounds.hpp"

namespace lockstep::bench {

/// Compares lockstep with the best other queue. `at_least` is the target ratio.
[[nodiscard]] std::string compare_throughput(const Series& series, double at_least);

/// Compares each queue's round trip with that of two bare atomic flags.
[[nodiscard]] std::string compare_round_trips(const Series& series);

/// The name of the reference case.
inline constexpr const char* all_optimizations = "all optimizations";
/// Reports the relative throughput with each optimization disabled.
[[nodiscard]] std::string compare_optimizations(const Series& series);

/// Plots throughput by batch size.
[[nodiscard]] Plot batch_plot(const std::string& title, const Series& series);

}  // namespace lockstep::bench
