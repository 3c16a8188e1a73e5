// SPDX-License-Identifier: Apache-2.0
#include "bench/actors/latency.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <cmath>
#include <string>
#include <vector>

#include "bench/actors/load.hpp"
#include "bench/actors/lockstep_runtime.hpp"
#include "bench/support/cpu.hpp"
#include "bench/support/regime.hpp"
#include "bench/support/rounds.hpp"
#include "bench/support/tsc.hpp"

namespace lockstep::bench {
namespace {

constexpr double sample_seconds = 0.2;
constexpr std::uint64_t closed_loop_window = 1024;
constexpr std::array rates_per_s{50e3, 100e3, 200e3, 500e3, 1e6, 0.0};
constexpr std::array percentiles{50.0, 90.0, 99.0, 99.9, 99.99, 100.0};
constexpr std::array percentile_names{"p50", "p90", "p99", "p99.9", "p99.99", "max"};
constexpr double goal_rate_per_s = 100e3;
constexpr double goal_ratio = 40;

/// The measurements of one actor runtime at one request rate.
struct RateSamples {
  std::array<std::vector<double>, percentiles.size()> us;  ///< Latencies, indexed by percentile, then by sample.
  std::vector<double> replies_per_s;
  Histogram all_ns;
  /// One letter per sample for its inter-core latency class (see regime.hpp), or ~ if the class changed in the sample.
  std::string regimes;
  std::vector<double> overloaded;  ///< 1 for each sample in which the runtime fell behind, otherwise 0.
};

double median_or_nan(const std::vector<double>& values) {
  return median_of(values).value_or(std::nan(""));
}

std::string rate_name(double rate_per_s) {
  if (rate_per_s == 0) return fmt::format("closed loop, window {}", closed_loop_window);
  const auto thousands = static_cast<int>(rate_per_s / 1000);
  return thousands < 1000 ? fmt::format("{},000/s", thousands)
                          : fmt::format("{},{:03},000/s", thousands / 1000, thousands % 1000);
}

std::vector<Contestant> contestants() {
  const auto threads = static_cast<unsigned>(std::max<std::size_t>(allowed_cpus().size(), 2) - 1);
  return {
      {"lockstep", [](Replies& replies) { return make_lockstep(replies, {}); }},
      {"mutex and condvar", [threads](Replies& replies) { return make_mutex_pool(replies, threads); }},
      {"oneTBB", [threads](Replies& replies) { return make_tbb_pool(replies, threads); }},
      {"CAF", [threads](Replies& replies) { return make_caf(replies, threads); }},
  };
}

using AtRate = std::vector<RateSamples>;  // One entry per compared runtime.

void take_sample(const Contestant& contestant, double rate_per_s, double ticks_per_ns, RateSamples& measured) {
  const Probe before = probe_regime();
  const LoadRun run = run_load(
      contestant, {.rate_per_s = rate_per_s, .window = closed_loop_window, .seconds = sample_seconds}, ticks_per_ns);
  const Probe after = probe_regime();
  measured.regimes += before.regime == after.regime ? regime_name(after.regime) : "~";
  for (std::size_t i = 0; i < percentiles.size(); ++i) {
    measured.us[i].push_back(static_cast<double>(run.latency_ns.percentile(percentiles[i])) / 1000);
  }
  measured.replies_per_s.push_back(run.replies_per_s);
  measured.all_ns.merge(run.latency_ns);
  measured.overloaded.push_back(run.overloaded ? 1 : 0);
}

void add_results(Results& results, double rate_per_s, const std::string& name, const RateSamples& measured) {
  const TableRow row{"latency, " + rate_name(rate_per_s), name};
  for (std::size_t i = 0; i < percentiles.size(); ++i)
    results.add(row, fmt::format("{} us", percentile_names[i]), measured.us[i], Better::lower);
  results.add(row, "replies/s", measured.replies_per_s, Better::higher);
  results.add(row, "overloaded", measured.overloaded, Better::lower);
  fmt::print("{}, {}: inter-core latency classes {}\n", name, rate_name(rate_per_s), measured.regimes);
  if (rate_per_s == goal_rate_per_s) results.add_latencies(row.table, name, measured.all_ns);
  if (rate_per_s == 0) return;
  const TableRow point{"latency by offered rate", name, "transactions/s", rate_per_s};
  results.add(point, "p50 us", measured.us[0], Better::lower);
  results.add(point, "p99 us", measured.us[2], Better::lower);
}

void check_goal(const std::vector<Contestant>& names, const std::vector<AtRate>& measured) {
  const auto rate = static_cast<std::size_t>(std::ranges::find(rates_per_s, goal_rate_per_s) - rates_per_s.begin());
  const double ours = median_or_nan(measured[rate].front().us[0]);
  for (std::size_t i = 1; i < names.size(); ++i) {
    fmt::print("{}{} / lockstep at {}, p50: {:.1f}x", i == 1 ? "\n" : "", names[i].name, rate_name(goal_rate_per_s),
               median_or_nan(measured[rate][i].us[0]) / ours);
    if (names[i].name == "CAF") {
      fmt::print(", goal {:.0f}x: {}", goal_ratio,
                 median_or_nan(measured[rate][i].us[0]) >= goal_ratio * ours ? "reached" : "NOT reached");
    }
    fmt::print("\n");
  }
}

}  // namespace

void compare_latencies(double seconds, Results& results) {
  const std::vector<Contestant> names = contestants();
  std::vector<AtRate> measured(rates_per_s.size(), AtRate(names.size()));
  const double ticks_per_ns = calibrate_ticks().ticks_per_ns;
  const auto start = std::chrono::steady_clock::now();
  const auto elapsed = [start] {
    return std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count();
  };
  int rounds = 0;
  do {
    for (std::size_t rate = 0; rate < rates_per_s.size(); ++rate) {
      for (std::size_t i = 0; i < names.size(); ++i) {
        take_sample(names[i], rates_per_s[rate], ticks_per_ns, measured[rate][i]);
      }
    }
    ++rounds;
  } while (elapsed() * (rounds + 1) / rounds < seconds);

  fmt::print(
      "\nrequest latency from scheduled send (us; medians of {} rounds, {} s per sample)\nOne pinned thread sends, and "
      "the runtime uses the other CPUs. In lockstep, the sender also sequences and reads replies.\nThe other runtimes "
      "reply to a second actor. Only lockstep timestamps, hashes and keeps an undo log.\n",
      rounds, sample_seconds);
  for (std::size_t rate = 0; rate < rates_per_s.size(); ++rate) {
    for (std::size_t i = 0; i < names.size(); ++i)
      add_results(results, rates_per_s[rate], names[i].name, measured[rate][i]);
  }
  check_goal(names, measured);
}

}  // namespace lockstep::bench
