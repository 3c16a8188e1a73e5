// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Line plots as gnuplot scripts with inline data, which can be edited and redrawn without measuring again.

#include <string>
#include <utility>
#include <vector>

#include "base/histogram.hpp"

namespace lockstep::bench {

struct PlotLine {
  std::string name;
  std::vector<std::pair<double, double>> points;
  bool fitted = false;  ///< True for a computed curve, which is drawn without point markers.
};

struct Plot {
  std::string title;
  std::string x_label;
  std::string y_label;
  bool logarithmic_x = false;
  bool logarithmic_y = false;
  std::vector<PlotLine> lines;
  /// If true, the x axis is labelled with percentiles: x = 10 is p90, x = 100 is p99, and so on.
  bool percentiles = false;
};

/// Returns true if there is a point to draw. gnuplot fails on an empty plot.
[[nodiscard]] bool has_points(const Plot& plot);

/// Returns a script that writes an SVG to standard output.
[[nodiscard]] std::string to_gnuplot(const Plot& plot);

/// Returns an empty latency plot with HdrHistogram's axes. Add lines with percentile_line().
[[nodiscard]] Plot percentile_plot(std::string title);

/// Converts a histogram in nanoseconds to a curve in microseconds.
[[nodiscard]] PlotLine percentile_line(std::string name, const Histogram& values_ns);

}  // namespace lockstep::bench
