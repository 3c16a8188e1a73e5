// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Writes a benchmark's measurements as CSV (RFC 4180). report.py turns them into tables, plots and histogram files.
///
///     figures.csv     table, row, x_label, x, figure, median, best, samples, dropped
///     latencies.csv   plot, line, microseconds, quantile, count
///
/// A write failure exits with status 1. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <fstream>
#include <string>
#include <string_view>
#include <vector>

#include "base/histogram.hpp"
#include "bench/support/rounds.hpp"

namespace lockstep::bench {

/// Command-line options shared by all benchmarks.
struct Options {
  double seconds = 0;                 ///< Time limit for the whole run.
  double mib = 0;                     ///< Data size. 0 selects the benchmark's default.
  std::uint64_t actors = 10'000'000;  ///< Number of actors whose memory use is measured.
  std::string out = "results";        ///< Output directory; see results.hpp.
};

/// A benchmark-specific flag.
struct Switch {
  std::string name;  ///< The flag as typed, such as "--force-sqpoll".
  std::string help;
  bool* on = nullptr;
};

/// Parses the arguments. Exits after --help or a usage error.
[[nodiscard]] Options parse_options(int argc, char** argv, const std::string& description, double default_seconds,
                                    const std::vector<Switch>& switches = {});

/// A row of a table. If the rows of a table have an `x_label`, they are also plotted over `x`, with one line per name.
struct TableRow {
  std::string table;
  std::string name;
  std::string x_label = {};
  double x = 0;
};

class Results {
 public:
  /// Creates `directory` if needed.
  explicit Results(const std::string& directory);

  /// Writes the median and the best of `samples`, unless there are none. `figure` names the column, with its unit.
  void add(const TableRow& row, std::string_view figure, const std::vector<double>& samples, Better better,
           std::size_t dropped = 0);
  /// Writes one row for each case, and one column for each inter-core latency class that has samples.
  void add_series(const std::string& table, std::string_view unit, const Series& series, Better better);
  /// Writes the percentiles of one line of a latency plot.
  void add_latencies(std::string_view plot, std::string_view line, const Histogram& values_ns);

 private:
  std::ofstream figures_;
  std::ofstream latencies_;
};

}  // namespace lockstep::bench
