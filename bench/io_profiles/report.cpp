// SPDX-License-Identifier: Apache-2.0
#include "bench/io_profiles/report.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <functional>
#include <iterator>
#include <optional>

#include "bench/support/rounds.hpp"

namespace lockstep::bench {
namespace {

constexpr double quiet_share = 0.2;

using Value = std::function<std::optional<double>(const Measurement&)>;

struct Figure {
  const char* name;
  Value value;
  Better better = Better::lower;
};

const std::vector<Figure>& speed_figures() {
  static const std::vector<Figure> figures{
      {"requests/s", &Measurement::requests_per_s, Better::higher},
      {"p50 us", &Measurement::p50_us},
      {"p99 us", &Measurement::p99_us},
      {"p99.9 us", &Measurement::p999_us},
  };
  return figures;
}

const std::vector<Figure>& cost_figures() {
  static const std::vector<Figure> figures{
      {"IPIs per 1000 requests", &Measurement::ipis_per_1000},
      {"IPIs by io_uring per 1000", &Measurement::io_uring_ipis_per_1000},
      {"RES interrupts per 1000", &Measurement::res_per_1000},
      {"CAL interrupts per 1000", &Measurement::cal_per_1000},
      {"involuntary switches per 1000", &Measurement::involuntary_per_1000},
      {"voluntary switches per 1000", &Measurement::voluntary_per_1000},
      {"system calls per request", &Measurement::system_calls},
      {"L1d misses per request", &Measurement::l1d_misses},
      {"server CPU us per request", &Measurement::server_cpu_us},
      {"CPU % of other processes", [](const Measurement& m) { return 100 * m.foreign_share; }},
      {"steal %", [](const Measurement& m) { return 100 * m.stolen_share; }},
  };
  return figures;
}

bool is_quiet(const Measurement& sample) {
  return sample.foreign_share <= quiet_share;
}

bool is_kept(const Samples& samples, const Measurement& sample) {
  return !samples.closed_loop || is_quiet(sample) || std::ranges::none_of(samples.rounds, is_quiet);
}

std::vector<double> values_of(const Samples& samples, const Value& value) {
  std::vector<double> values;
  for (const Measurement& sample : samples.rounds) {
    if (!is_kept(samples, sample)) continue;
    if (const auto number = value(sample)) values.push_back(*number);
  }
  return values;
}

/// Divides each throughput in `samples` by that of `first` in the same round.
std::vector<double> paired_ratios(const Samples& samples, const Samples& first) {
  std::vector<double> ratios;
  for (std::size_t i = 0; i < std::min(samples.rounds.size(), first.rounds.size()); ++i) {
    if (is_kept(samples, samples.rounds[i]) && is_kept(first, first.rounds[i]))
      ratios.push_back(samples.rounds[i].requests_per_s / first.rounds[i].requests_per_s);
  }
  return ratios;
}

}  // namespace

void add_results(Results& results, const LoadSamples& samples) {
  const std::string load = load_name(samples.load);
  for (const Samples& each : samples.profiles) {
    const std::string profile(profile_name(each.profile));
    Histogram latencies_ns;
    std::size_t dropped = 0;
    for (const Measurement& sample : each.rounds) {
      if (is_kept(each, sample))
        latencies_ns.merge(sample.latencies_ns);
      else
        ++dropped;
    }
    results.add_latencies("latency, " + load, profile, latencies_ns);
    results.add({load, profile}, "x first", paired_ratios(each, samples.profiles.front()), Better::higher, dropped);
    for (const Figure& figure : speed_figures())
      results.add({load, profile}, figure.name, values_of(each, figure.value), figure.better, dropped);
    for (const Figure& figure : cost_figures())
      results.add({"costs, " + load, figure.name}, profile, values_of(each, figure.value), figure.better, dropped);
  }
}

std::string describe_conditions(const LoadSamples& samples) {
  std::array<std::size_t, all_regimes.size()> regimes{};
  std::vector<double> foreign;
  double stolen = 0;
  for (const Samples& each : samples.profiles) {
    for (const Measurement& sample : each.rounds) {
      ++regimes[static_cast<std::size_t>(sample.regime)];
      foreign.push_back(sample.foreign_share);
      stolen = std::max(stolen, sample.stolen_share);
    }
  }
  std::string text = "samples per inter-core latency class:";
  for (const Regime regime : all_regimes) {
    const std::size_t count = regimes[static_cast<std::size_t>(regime)];
    if (count > 0) text += fmt::format(" {} x {}", regime_name(regime), count);
  }
  if (!foreign.empty())
    text += fmt::format("; CPU use by other programs: median {:.0f} %, max {:.0f} %; by the hypervisor: max {:.1f} %",
                        100 * *median_of(foreign), 100 * std::ranges::max(foreign), 100 * stolen);
  text += '\n';
  if (samples.load.rate == 0 && !foreign.empty() && *median_of(foreign) > quiet_share) {
    text +=
        "the machine is too busy for reliable results; use an idle one, or run `chrt -f 50 PROGRAM` as root (with "
        "--force-sqpoll use `nice -n -20 PROGRAM`, because a real-time polling thread never yields)\n";
  }
  return text;
}

}  // namespace lockstep::bench
