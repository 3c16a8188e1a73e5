// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Compares the queue benchmark's results with its performance goals. The goals assume two cores that share a cache, so
/// only samples that ran on such cores are used. If there are none, the report uses the samples from the most common
/// core placement.

#include <string>

#include "bench/support/results.hpp"
#include "bench/support/rounds.hpp"

namespace lockstep::bench {

/// Compares the throughput of lockstep's ring with that of the fastest other queue. `at_least` is the target ratio.
[[nodiscard]] std::string compare_throughput(const Series& series, double at_least);

/// Compares each queue's round-trip time with the minimum: two threads signalling each other through atomic flags.
[[nodiscard]] std::string compare_round_trips(const Series& series);

/// The name of the benchmark case with every optimization enabled, against which the others are compared.
inline constexpr const char* all_optimizations = "all optimizations";
/// Reports how throughput changes when the optimizations are disabled one at a time.
[[nodiscard]] std::string compare_optimizations(const Series& series);

/// Adds a table of throughput by batch size.
void add_batch_sizes(Results& results, const std::string& title, const Series& series);

}  // namespace lockstep::bench
