// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Classifies the current latency between two CPUs, called the regime. A hypervisor can move virtual CPUs between host
/// cores, which changes queue throughput by up to 40 times. Probe before and after each two-thread sample, and drop the
/// sample if the regime changed.

#include <array>
#include <string_view>

namespace lockstep::bench {

enum class Regime {
  siblings,  ///< Two hardware threads of one core: round trip under 85 ns. Printed as "S".
  close,     ///< Cores that share a cache: round trip of 85 to 200 ns. Printed as "C".
  far,       ///< Distant cores or a busy machine: round trip over 200 ns. Printed as "F".
  one_cpu,   ///< Inter-core latency was not measured, as in single-threaded benchmarks.
};
inline constexpr std::array all_regimes{Regime::siblings, Regime::close, Regime::far, Regime::one_cpu};

/// Returns the letter used in reports: "S" (siblings), "C" (close), "F" (far) or "-" (not measured).
[[nodiscard]] std::string_view regime_name(Regime regime);

struct Probe {
  double round_trip_ns = 0;
  Regime regime = Regime::far;
};

/// Measures the cache line round trip between the first two allowed CPUs. Returns the median of nine runs of 200 round
/// trips each. Takes 0.1 to 1 ms on an idle machine.
[[nodiscard]] Probe probe_regime();

}  // namespace lockstep::bench
