// SPDX-License-Identifier: Apache-2.0

// Compares network I/O strategies by running one small service on epoll and on several io_uring configurations, under
// the same loads. Every reply is verified.

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cstdlib>
#include <functional>
#include <iterator>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "bench/io_profiles/connection.hpp"
#include "bench/io_profiles/measurement.hpp"
#include "bench/io_profiles/server.hpp"
#include "bench/support/cpu.hpp"
#include "bench/support/machine.hpp"
#include "bench/support/results.hpp"
#include "bench/support/rounds.hpp"

namespace lockstep::bench {

// Selects the samples to report. A sample taken at full speed is dropped if other processes used over 20% of
// the CPUs, unless that would drop all samples. Fixed-rate samples are always kept, because they leave spare CPU time.

/// The repeated measurements of one I/O strategy under one load.
struct Samples {
  Profile profile = Profile::epoll_pool;
  bool closed_loop = true;
  std::vector<Measurement> rounds;
};

struct LoadSamples {
  Load load;
  std::vector<Samples> profiles;
};

/// Adds the speed and the costs of each I/O strategy, and its throughput relative to the first strategy.
void add_results(Results& results, const LoadSamples& samples);
/// Describes the inter-core latency and the CPU use of other processes during the measurements.
[[nodiscard]] std::string describe_conditions(const LoadSamples& samples);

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

namespace {

const std::vector<Load> loads{
    {.connections = 32, .depth = 1},
    {.connections = 32, .depth = 8, .work_ns = 1000},
    {.connections = 32, .depth = 1, .rate = 20'000},
    {.connections = 32, .depth = 8, .work_ns = 1000, .rate = 100'000},
};

/// Returns the I/O strategies to measure. Includes SQPOLL only if forced or if its kernel thread can have its own CPU.
std::vector<Profile> profiles_for(const Placement& placement, bool force_sqpoll) {
  std::vector<Profile> profiles(all_profiles.begin(), all_profiles.end());
  if (placement.submitter || force_sqpoll) return profiles;
  std::erase(profiles, Profile::sqpoll);
  fmt::print(
      "skipping {}: its polling thread needs a dedicated CPU ({} CPUs, {} workers, 1 client); use --force-sqpoll to "
      "override\n",
      profile_name(Profile::sqpoll), allowed_cpus().size(), placement.workers.size());
  return profiles;
}

std::string describe(const Placement& placement) {
  std::string text = "workers on CPUs";
  for (const int cpu : placement.workers) text += fmt::format(" {}", cpu);
  text += placement.client ? fmt::format(", client on {}", *placement.client) : ", client not pinned";
  if (placement.submitter) text += fmt::format(", SQPOLL on {}", *placement.submitter);
  return text + '\n';
}

std::vector<LoadSamples> measure_all(const std::vector<Profile>& profiles, const Conditions& conditions,
                                     double seconds) {
  std::vector<LoadSamples> all;
  for (const Load& load : loads) {
    all.push_back({load, {}});
    for (const Profile profile : profiles) all.back().profiles.push_back({profile, load.rate == 0, {}});
  }
  std::vector<Case> cases;
  for (LoadSamples& each : all) {
    for (Samples& samples : each.profiles) {
      cases.push_back({std::string(profile_name(samples.profile)), [&samples, &each, &conditions] {
                         samples.rounds.push_back(measure(samples.profile, each.load, conditions));
                         return Sample{samples.rounds.back().requests_per_s, false};
                       }});
    }
  }
  static_cast<void>(run_plain_rounds(cases, seconds));
  return all;
}

int run(const Options& options, bool force_sqpoll) {
  const Placement placement = place(allowed_cpus());
  EventCounters counters;
  fmt::print("{}{}{}", describe_machine(), counters.describe(), describe(placement));
  const std::vector<Profile> profiles = profiles_for(placement, force_sqpoll);
  const Conditions conditions{placement, calibrate_work(1000), &counters};
  if (placement.client) pin_to_cpu(*placement.client);

  const std::vector<LoadSamples> all = measure_all(profiles, conditions, options.seconds);
  Results results(options.out);
  for (const LoadSamples& each : all) {
    if (std::ranges::all_of(each.profiles, [](const Samples& samples) { return samples.rounds.empty(); })) {
      fmt::print("\n{}: not measured within {} s\n", load_name(each.load), options.seconds);
      continue;
    }
    fmt::print("\n{}: {}", load_name(each.load), describe_conditions(each));
    add_results(results, each);
  }
  fmt::print(
      "\nLoads are connections x in-flight requests. Latency starts at the send (closed loop) or the scheduled "
      "time.\n");
  return 0;
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  using namespace lockstep::bench;
  if (argc == 3 && std::string_view(argv[1]) == serve_option) return serve(std::atoi(argv[2]));
  bool force_sqpoll = false;
  const Options options =
      parse_options(argc, argv,
                    "Compares epoll, a shared io_uring, and per-thread rings with SINGLE_ISSUER, DEFER_TASKRUN, "
                    "SEND_ZC and SQPOLL. Reports throughput, latency, interrupts, context switches and system calls.",
                    60, {{"--force-sqpoll", "Measure SQPOLL even without a dedicated CPU", &force_sqpoll}});
  return run(options, force_sqpoll);
}
