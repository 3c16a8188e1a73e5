// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Measures how long state hashing takes for various state sizes and dirty page counts, and its overhead per message.

#include "bench/support/results.hpp"
#include "bench/support/table.hpp"

namespace lockstep::bench {

/// Runs the benchmark, prints its results, and adds them to the summary table `figures` (see figures_table()).
void measure_checkpoints(double seconds, const Results& results, Table& figures);

}  // namespace lockstep::bench
