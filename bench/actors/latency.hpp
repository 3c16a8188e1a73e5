// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Compares the latency of the actor runtimes at several fixed request rates and at full speed.

#include "bench/support/results.hpp"
#include "bench/support/table.hpp"

namespace lockstep::bench {

/// Runs the benchmark, prints its results, and adds them to the summary table `figures` (see figures_table()).
void compare_latencies(double seconds, const Results& results, Table& figures);

}  // namespace lockstep::bench
