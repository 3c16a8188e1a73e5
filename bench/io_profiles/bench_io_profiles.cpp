// SPDX-License-Identifier: Apache-2.0
// Compares network I/O strategies by running one small service on epoll and on several io_uring configurations, under
// the same loads. Every reply is verified.

#include <fmt/format.h>

#include <algorithm>
#include <cstdlib>
#include <string_view>
#include <vector>

#include "bench/io_profiles/connection.hpp"
#include "bench/io_profiles/measurement.hpp"
#include "bench/io_profiles/report.hpp"
#include "bench/io_profiles/server.hpp"
#include "bench/support/cpu.hpp"
#include "bench/support/machine.hpp"
#include "bench/support/options.hpp"
#include "bench/support/results.hpp"
#include "bench/support/rounds.hpp"

namespace lockstep::bench {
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
