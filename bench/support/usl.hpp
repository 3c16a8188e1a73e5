// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Fits the Universal Scalability Law (N. Gunther, Guerrilla Capacity Planning, 2007) to throughput X at concurrency N:
///
///     X(N) = gamma N / (1 + alpha (N - 1) + beta N (N - 1))
///
/// gamma is the throughput at N = 1, alpha the cost of contention and beta the cost of coherence. N / X is linear in
/// 1/gamma, alpha/gamma and beta/gamma, so the fit uses linear least squares, weighted to minimize relative error. A
/// negative coefficient is set to 0 and the remaining ones are refitted.

#include <optional>
#include <span>
#include <string>
#include <vector>

#include "bench/support/plot.hpp"

namespace lockstep::bench {

/// The throughput measured at concurrency `n`, such as the number of in-flight messages or threads.
struct UslPoint {
  double n = 1;
  double rate = 0;
};

struct UslFit {
  double gamma = 0;
  double alpha = 0;
  double beta = 0;
  double worst_error = 0;  ///< Maximum of |measured - fitted| / measured.

  [[nodiscard]] double rate(double n) const;
  /// Returns the concurrency with the highest rate, or nullopt if there is no peak.
  [[nodiscard]] std::optional<double> peak() const;
};

/// A meaningful fit needs measurements at this many different concurrency levels.
inline constexpr std::size_t usl_min_points = 6;

/// Returns nullopt if there are too few points or they do not determine the parameters.
[[nodiscard]] std::optional<UslFit> fit_usl(std::span<const UslPoint> points);

/// Formats the parameters, or the reason the fit failed.
[[nodiscard]] std::string describe_usl(const std::optional<UslFit>& fit, std::span<const UslPoint> points);

/// Plots the measured rates, the fitted curve and linear scaling.
[[nodiscard]] Plot usl_plot(std::string title, std::string x_label, std::string y_label,
                            std::span<const UslPoint> points, const std::optional<UslFit>& fit);

}  // namespace lockstep::bench
