// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Measures throughput by in-flight transactions and by executor count, and fits the Universal Scalability Law to each.

#include "bench/support/results.hpp"
#include "bench/support/table.hpp"

namespace lockstep::bench {

/// Prints the results and adds them to `figures`, which must come from figures_table().
void measure_scaling(double seconds, const Results& results, Table& figures);

}  // namespace lockstep::bench
