// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Compares the latency of the actor runtimes at several fixed request rates and at full speed.

#include "bench/support/results.hpp"

namespace lockstep::bench {

void compare_latencies(double seconds, Results& results);

}  // namespace lockstep::bench
