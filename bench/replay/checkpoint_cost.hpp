// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Measures how long state hashing takes for various state sizes and dirty page counts, and its overhead per message.

#include "bench/support/results.hpp"

namespace lockstep::bench {

void measure_checkpoints(double seconds, Results& results);

}  // namespace lockstep::bench
