// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Measures the memory that small actors use under default limits.

#include <cstdint>

#include "bench/support/results.hpp"

namespace lockstep::bench {

/// Runs `actors` create/stop cycles. Then creates that many actors, writes a snapshot to the temporary directory and
/// stops the actors. Needs about 450 bytes of memory and 300 bytes of disk space per actor.
void measure_footprint(std::uint64_t actors, Results& results);

}  // namespace lockstep::bench
