// SPDX-License-Identifier: Apache-2.0
#include "bench/support/usl.hpp"

#include <doctest/doctest.h>

#include <array>
#include <random>
#include <vector>

#include "base/testing/results.hpp"

namespace lockstep::usl_test {

using namespace lockstep::bench;

constexpr std::array counts{1.0, 2.0, 3.0, 4.0, 6.0, 8.0, 12.0, 16.0, 24.0, 32.0, 48.0, 64.0};

/// Returns the model's rates with a relative Gaussian error of standard deviation `noise`.
std::vector<UslPoint> measured(const UslFit& model, double noise) {
  std::mt19937_64 random(1);
  std::vector<UslPoint> points;
  for (const double n : counts) {
    // The sum of twelve uniform values approximates a Gaussian and is identical across standard libraries.
    double error = -6;
    for (int i = 0; i < 12; ++i) error += static_cast<double>(random() >> 11) * 0x1p-53;
    points.push_back({n, model.rate(n) * (1 + noise * error)});
  }
  return points;
}

TEST_CASE("fitting the scalability model to noise-free rates recovers its parameters") {
  const UslFit model{.gamma = 5e5, .alpha = 0.02, .beta = 0.0005};
  const auto fit = must(fit_usl(measured(model, 0)));
  CHECK(fit.gamma == doctest::Approx(model.gamma).epsilon(1e-6));
  CHECK(fit.alpha == doctest::Approx(model.alpha).epsilon(1e-6));
  CHECK(fit.beta == doctest::Approx(model.beta).epsilon(1e-6));
  CHECK(fit.worst_error < 1e-9);
  REQUIRE(fit.peak());
  CHECK(*fit.peak() == doctest::Approx(44.27).epsilon(1e-3));  // The peak is at sqrt((1 - alpha) / beta).
}

TEST_CASE("fitting the scalability model to rates with 2% noise approximates its parameters") {
  const UslFit model{.gamma = 5e5, .alpha = 0.02, .beta = 0.0005};
  const auto fit = must(fit_usl(measured(model, 0.02)));
  CHECK(fit.gamma == doctest::Approx(model.gamma).epsilon(0.05));
  CHECK(fit.alpha == doctest::Approx(model.alpha).epsilon(0.3));
  CHECK(fit.beta == doctest::Approx(model.beta).epsilon(0.2));
  CHECK(fit.worst_error < 0.06);
}

TEST_CASE("fitting the scalability model sets a negative coefficient to 0 and refits the others") {
  SUBCASE("better-than-linear scaling gives a contention coefficient of 0") {
    const auto fit = must(fit_usl(measured({.gamma = 1e6, .alpha = -0.004, .beta = 0}, 0)));
    CHECK(fit.alpha == 0);
    CHECK(fit.beta >= 0);
    CHECK(fit.gamma > 0.9e6);
  }
  SUBCASE("a negative coherence coefficient becomes 0, so the fitted throughput has no peak") {
    const auto fit = must(fit_usl(measured({.gamma = 1e6, .alpha = 0.1, .beta = -1e-6}, 0)));
    CHECK(fit.beta == 0);
    CHECK(fit.alpha == doctest::Approx(0.1).epsilon(0.05));
    CHECK_FALSE(fit.peak());
  }
}

TEST_CASE("fitting the scalability model requires six distinct concurrency levels") {
  std::vector<UslPoint> points;
  for (int i = 0; i < 4; ++i) {
    for (const double n : {1.0, 2.0}) points.push_back({n, n});
  }
  CHECK_FALSE(fit_usl(points));
  CHECK(describe_usl(fit_usl(points), points) == "universal scalability law: not fitted: 2 points, 6 are needed\n");
}

TEST_CASE("the scalability plot shows the measurements, the fitted curve and an ideal-scaling line cut off to fit") {
  const auto points = measured({.gamma = 1, .alpha = 0.05, .beta = 0.001}, 0);
  const Plot plot = usl_plot("t", "x", "y", points, fit_usl(points));
  REQUIRE(plot.lines.size() == 3);
  CHECK(plot.lines[0].points.size() == points.size());
  CHECK(plot.lines[1].points.back().first == 64);
  CHECK(plot.lines[2].points.back().second < 20);
  CHECK(usl_plot("t", "x", "y", points, std::nullopt).lines.size() == 1);
}

}  // namespace lockstep::usl_test
