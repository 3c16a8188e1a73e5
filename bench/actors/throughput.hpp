// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Measures single-threaded request throughput, without network or disk.

#include "bench/support/table.hpp"

namespace lockstep::bench {

/// Prints the results and adds them to `figures`, which must come from figures_table().
void measure_throughput(double seconds, Table& figures);

}  // namespace lockstep::bench
