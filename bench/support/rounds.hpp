// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs benchmark cases in interleaved rounds, so that changes in machine speed affect all cases equally. Samples are
/// grouped by regime (regime.hpp). A sample is dropped if a thread was preempted or the regime changed.

#include <array>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "bench/support/regime.hpp"

namespace lockstep::bench {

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

/// The retained samples of one case.
struct Outcome {
  std::string name;
  std::array<std::vector<double>, all_regimes.size()> samples;
  int dropped = 0;

  [[nodiscard]] const std::vector<double>& in(Regime regime) const { return samples[static_cast<std::size_t>(regime)]; }
  /// Both return nullopt if the regime has no samples.
  [[nodiscard]] std::optional<double> median(Regime regime) const;
  [[nodiscard]] std::optional<double> best(Regime regime, Better better) const;
};

struct Series {
  std::vector<Outcome> outcomes;                                       ///< In case order.
  std::array<std::vector<double>, all_regimes.size()> round_trips_ns;  ///< Probe results by regime.
  double seconds = 0;

  [[nodiscard]] const Outcome& of(std::string_view name) const;
  /// Returns the median probe result, or nullopt if the regime was not observed.
  [[nodiscard]] std::optional<double> round_trip_ns(Regime regime) const;
  /// Returns the regime with the most samples.
  [[nodiscard]] Regime most_common() const;
};

/// Returns the upper median, or nullopt if there are no values.
[[nodiscard]] std::optional<double> median_of(std::vector<double> values);

/// Runs two-thread cases. Stops after `seconds`, even in the middle of a round.
[[nodiscard]] Series run_probed_rounds(std::span<const Case> cases, double seconds);

/// Runs cases without probing and stores their samples under Regime::one_cpu.
[[nodiscard]] Series run_plain_rounds(std::span<const Case> cases, double seconds);

}  // namespace lockstep::bench
