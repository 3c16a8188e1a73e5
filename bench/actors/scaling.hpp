// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Measures how throughput scales with the number of in-flight transactions and with the number of executor threads.

#include "bench/support/results.hpp"
#include "bench/support/table.hpp"

namespace lockstep::bench {

/// Prints the results and adds them to `figures`, which must come from figures_table().
void measure_scaling(double seconds, const Results& results, Table& figures);

}  // namespace lockstep::bench
