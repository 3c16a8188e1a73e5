// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Samples benchmark cases in turn, so that changes in machine speed affect all cases equally. Samples are grouped by
/// inter-core latency class (Regime). A sample is dropped if a thread was preempted or the class changed.

#include <array>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep::bench {

// Classifies the current latency between two CPUs, called the regime. A hypervisor can move virtual CPUs between host
// cores, which changes queue throughput by up to 40 times. Probe before and after each two-thread sample, and drop the
// sample if the regime changed.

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

enum class Better { higher, lower };

struct Sample {
  double value = 0;
  bool preempted = false;
};

/// A benchmark case. `run` takes one short sample and exits the program if its results are incorrect.
struct Case {
  std::string name;
  std::function<Sample()> run;
};

/// The samples of one benchmark case, grouped by the latency between the two CPUs at the time.
struct Outcome {
  std::string name;
  std::array<std::vector<double>, all_regimes.size()> samples;
  int dropped = 0;

  [[nodiscard]] const std::vector<double>& in(Regime regime) const { return samples[static_cast<std::size_t>(regime)]; }
  /// median() and best() return nullopt if there are no samples in the inter-core latency class `regime`.
  [[nodiscard]] std::optional<double> median(Regime regime) const;
  [[nodiscard]] std::optional<double> best(Regime regime, Better better) const;
};

struct Series {
  std::vector<Outcome> outcomes;                                       ///< One per benchmark case, in order.
  std::array<std::vector<double>, all_regimes.size()> round_trips_ns;  ///< Measured inter-core latencies.
  double seconds = 0;

  [[nodiscard]] const Outcome& of(std::string_view name) const;
  /// Returns the median inter-core round trip in the latency class `regime`, or nullopt if it was not observed.
  [[nodiscard]] std::optional<double> round_trip_ns(Regime regime) const;
  /// Returns the inter-core latency class with the most samples.
  [[nodiscard]] Regime most_common() const;
};

/// Returns the median (for an even count, the larger middle value), or nullopt if there are no values.
[[nodiscard]] std::optional<double> median_of(std::vector<double> values);

/// Samples two-thread cases for `seconds`, and measures inter-core latency before and after each sample.
[[nodiscard]] Series run_probed_rounds(std::span<const Case> cases, double seconds);

/// Samples the cases for `seconds` without measuring inter-core latency. Stores the samples under Regime::one_cpu.
[[nodiscard]] Series run_plain_rounds(std::span<const Case> cases, double seconds);

}  // namespace lockstep::bench
