// SPDX-License-Identifier: Apache-2.0
#include "bench/actors/scaling.hpp"

#include <algorithm>
#include <chrono>
#include <string>
#include <vector>

#include "bench/actors/load.hpp"
#include "bench/actors/lockstep_runtime.hpp"
#include "bench/support/cpu.hpp"
#include "bench/support/rounds.hpp"
#include "bench/support/tsc.hpp"

namespace lockstep::bench {
namespace {

constexpr double sample_seconds = 0.1;
/// Enough actors to spread the load evenly over the threads that run them (executors).
constexpr unsigned scaled_actors = 256;
constexpr std::uint64_t window_per_executor = 1024;

/// The benchmark configuration for concurrency level `n`, and the throughput measured with it.
struct Degree {
  unsigned n = 1;
  Contestant contestant;
  std::uint64_t window = 0;
  std::vector<double> rates_per_s = {};
};

std::vector<Degree> in_flight_degrees() {
  std::vector<Degree> degrees;
  for (unsigned window = 1; window <= 64; window *= 2) {
    degrees.push_back({window, {"lockstep", [](Replies& replies) { return make_lockstep(replies, {}); }}, window});
  }
  return degrees;
}

/// Returns one configuration per executor count, from 1 to the number of CPUs not used by the sender.
std::vector<Degree> executor_degrees() {
  std::vector<Degree> degrees;
  const auto max_executors = static_cast<unsigned>(std::max<std::size_t>(allowed_cpus().size(), 2) - 1);
  for (unsigned executors = 1; executors <= max_executors; ++executors) {
    degrees.push_back({executors,
                       {"lockstep",
                        [executors](Replies& replies) {
                          return make_lockstep(replies, {.executors = executors, .actors = scaled_actors});
                        },
                        scaled_actors},
                       window_per_executor * executors});
  }
  return degrees;
}

/// Samples each concurrency level in turn, and repeats until `seconds` have elapsed.
void measure(std::vector<Degree>& degrees, double seconds, double ticks_per_ns) {
  const auto start = std::chrono::steady_clock::now();
  do {
    for (Degree& degree : degrees) {
      const LoadPlan plan{.rate_per_s = 0, .window = degree.window, .seconds = sample_seconds};
      degree.rates_per_s.push_back(run_load(degree.contestant, plan, ticks_per_ns).replies_per_s);
    }
  } while (std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count() < seconds);
}

/// report.py fits the Universal Scalability Law to a table whose name starts with "scalability".
void add_rates(const std::vector<Degree>& degrees, const std::string& over, Results& results) {
  for (const Degree& degree : degrees) {
    results.add({"scalability by " + over, "lockstep", over, static_cast<double>(degree.n)}, "transactions/s",
                degree.rates_per_s, Better::higher);
  }
}

}  // namespace

void measure_scaling(double seconds, Results& results) {
  const double ticks_per_ns = calibrate_ticks().ticks_per_ns;
  std::vector<Degree> by_window = in_flight_degrees();
  std::vector<Degree> by_executors = executor_degrees();
  measure(by_window, seconds * 0.7, ticks_per_ns);
  measure(by_executors, seconds * 0.3, ticks_per_ns);
  add_rates(by_window, "requests in flight", results);
  add_rates(by_executors, "executors", results);
}

}  // namespace lockstep::bench
