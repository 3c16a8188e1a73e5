// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Measures checkpoint hashing time by state size and dirty page count, and as a share of the cost per message.

#include "bench/support/results.hpp"
#include "bench/support/table.hpp"

namespace lockstep::bench {

/// Prints the results and adds them to `figures`, which must come from figures_table().
void measure_checkpoints(double seconds, const Results& results, Table& figures);

}  // namespace lockstep::bench
