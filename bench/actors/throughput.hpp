// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Measures single-threaded request throughput, without network or disk.

#include "bench/support/results.hpp"

namespace lockstep::bench {

void measure_throughput(double seconds, Results& results);

}  // namespace lockstep::bench
