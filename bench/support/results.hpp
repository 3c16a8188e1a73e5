// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Writes a benchmark's output files:
///
///     NAME.csv            Results (RFC 4180)
///     NAME.SERIES.hgrm    A histogram for HdrHistogram's plotter
///     NAME.SUBJECT.gp     A gnuplot script, which `./dev bench` renders to NAME.SUBJECT.svg
///
/// A write failure exits with status 1. Not thread-safe.

#include <string>

#include "base/histogram.hpp"
#include "bench/support/plot.hpp"
#include "bench/support/table.hpp"

namespace lockstep::bench {

class Results {
 public:
  /// Creates `directory` if needed. An empty `directory` disables output.
  Results(std::string directory, std::string name);

  void figures(const Table& table) const;
  /// Writes a histogram in microseconds. Spaces and punctuation in `series` become dashes in the file name.
  void distribution(const std::string& series, const Histogram& values_ns) const;
  /// Writes a plot, or prints a warning if it has no points.
  void plot(const std::string& subject, const Plot& plot) const;

 private:
  void write(const std::string& subject, const char* ending, const std::string& text) const;

  std::string directory_;
  std::string name_;
};

}  // namespace lockstep::bench
