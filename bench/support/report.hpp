// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Formats benchmark results and describes the machine.

#include <string>

#include "bench/support/rounds.hpp"
#include "bench/support/table.hpp"

namespace lockstep::bench {

/// Describes the CPUs, kernel, compiler and timer, and measures jitter for 0.2 s.
[[nodiscard]] std::string describe_machine();

/// The latency between the benchmark's two CPUs can change, so each sample is put in a latency class (see Regime).
/// Reports how often each class occurred, and its median round-trip time.
[[nodiscard]] std::string describe_regimes(const Series& series);

/// Returns one row per benchmark case, with the median, best value and sample count per inter-core latency class.
[[nodiscard]] Table table_of(const Series& series, Better better);

/// Returns an empty CSV table. add_figures() appends one row per benchmark case and inter-core latency class.
[[nodiscard]] Table figures_table();
void add_figures(Table& figures, const Series& series, Better better, const std::string& series_name,
                 const std::string& unit);

}  // namespace lockstep::bench
