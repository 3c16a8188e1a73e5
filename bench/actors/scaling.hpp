// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Measures how throughput scales with the number of in-flight transactions and with the number of executor threads.

#include "bench/support/results.hpp"

namespace lockstep::bench {

void measure_scaling(double seconds, Results& results);

}  // namespace lockstep::bench
