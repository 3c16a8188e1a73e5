// SPDX-License-Identifier: Apache-2.0
#include "bench/support/results.hpp"

#include <fmt/format.h>
#include <CLI/CLI.hpp>

#include <algorithm>
#include <charconv>
#include <cmath>
#include <cstdlib>
#include <filesystem>
#include <system_error>

#include "bench/support/fatal.hpp"

namespace lockstep::bench {

namespace {

/// Accepts finite positive numbers. Replaces CLI::PositiveNumber, which accepts NaN and has an unreadable error text.
CLI::Validator positive() {
  return {[](const std::string& text) {
            double number = 0;
            const char* const end = text.data() + text.size();
            const auto [rest, error] = std::from_chars(text.data(), end, number);
            if (error == std::errc{} && rest == end && number > 0 && std::isfinite(number)) return std::string();
            return fmt::format("must be a positive number, not '{}'", text);
          },
          "POSITIVE", "positive"};
}

}  // namespace

Options parse_options(int argc, char** argv, const std::string& description, double default_seconds,
                      const std::vector<Switch>& switches) {
  Options options;
  options.seconds = default_seconds;
  CLI::App app(description);
  app.add_option("--seconds", options.seconds, "Time limit in seconds")->capture_default_str()->check(positive());
  app.add_option("--mib", options.mib, "Journal size in MiB (recovery and replay only)")->check(positive());
  app.add_option("--actors", options.actors, "Number of actors whose memory use is measured (actors only)")
      ->capture_default_str()
      ->check(positive());
  app.add_option("--out", options.out, "Write the results as CSV files to this directory")
      ->capture_default_str()
      ->type_name("DIR");
  for (const Switch& each : switches) app.add_flag(each.name, *each.on, each.help);
  try {
    app.parse(argc, argv);
  } catch (const CLI::ParseError& error) {
    std::exit(app.exit(error) == 0 ? 0 : 2);
  }
  return options;
}

namespace {

std::string cell(std::string_view text) {
  std::string result = "\"";
  for (const char each : text) result.append(each == '"' ? 2 : 1, each);
  return result + '"';
}

void write_line(std::ofstream& file, const std::string& line) {
  if (!(file << line << "\r\n" << std::flush)) fatal("cannot write the results; check the directory that --out names");
}

}  // namespace

Results::Results(const std::string& directory) {
  std::error_code error;
  std::filesystem::create_directories(directory, error);
  if (error) fatal(fmt::format("cannot create the output directory {}: {}", directory, error.message()));
  figures_.open(directory + "/figures.csv");
  latencies_.open(directory + "/latencies.csv");
  write_line(figures_, "table,row,x_label,x,figure,median,best,samples,dropped");
  write_line(latencies_, "plot,line,microseconds,quantile,count");
}

void Results::add(const TableRow& row, std::string_view figure, const std::vector<double>& samples, Better better,
                  std::size_t dropped) {
  if (samples.empty()) return;
  const double best = better == Better::higher ? std::ranges::max(samples) : std::ranges::min(samples);
  write_line(figures_,
             fmt::format("{},{},{},{},{},{:.7g},{:.7g},{},{}", cell(row.table), cell(row.name), cell(row.x_label),
                         row.x, cell(figure), *median_of(samples), best, samples.size(), dropped));
}

void Results::add_series(const std::string& table, std::string_view unit, const Series& series, Better better) {
  for (const Outcome& outcome : series.outcomes) {
    for (const Regime regime : all_regimes) {
      add({table, outcome.name},
          regime == Regime::one_cpu ? std::string(unit) : fmt::format("{}, {}", unit, regime_name(regime)),
          outcome.in(regime), better, static_cast<std::size_t>(outcome.dropped));
    }
  }
}

void Results::add_latencies(std::string_view plot, std::string_view line, const Histogram& values_ns) {
  const auto count = static_cast<double>(values_ns.count());
  const auto add_quantile = [&](double quantile) {
    write_line(latencies_, fmt::format("{},{},{},{:.12f},{:.0f}", cell(plot), cell(line),
                                       static_cast<double>(values_ns.percentile(100 * quantile)) / 1000, quantile,
                                       quantile * count));
  };
  // Write ten quantiles from 0 to 0.9, ten more up to 0.99, and so on, as far as the samples reach.
  for (int step = 0; std::pow(10, step / 10.0) <= count; ++step) add_quantile(1 - std::pow(10, -step / 10.0));
  if (values_ns.count() != 0) add_quantile(1);
}

}  // namespace lockstep::bench
