// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Describes the machine that a benchmark runs on.

#include <string>

#include "bench/support/rounds.hpp"

namespace lockstep::bench {

/// Describes the CPUs, kernel, compiler and timer, and measures jitter for 0.2 s.
[[nodiscard]] std::string describe_machine();

/// The latency between the benchmark's two CPUs can change, so each sample is put in a latency class (see Regime).
/// Reports how often each class occurred, and its median round-trip time.
[[nodiscard]] std::string describe_regimes(const Series& series);

}  // namespace lockstep::bench
