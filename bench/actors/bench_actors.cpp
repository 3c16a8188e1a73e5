// SPDX-License-Identifier: Apache-2.0
// Measures in-process request handling, without network or disk: the cost per message, latency compared with other
// actor runtimes, scalability, and memory per actor.

#include <fmt/format.h>

#include <cstdio>

#include "bench/actors/footprint.hpp"
#include "bench/actors/latency.hpp"
#include "bench/actors/scaling.hpp"
#include "bench/actors/throughput.hpp"
#include "bench/support/cpu.hpp"
#include "bench/support/machine.hpp"
#include "bench/support/options.hpp"
#include "bench/support/results.hpp"

namespace lockstep::bench {
namespace {

int run(const Options& options, bool memory_only) {
  if (!memory_only && allowed_cpus().size() < 2) {
    fmt::print(stderr, "bench_actors: two CPUs are required, but only {} is available\n", allowed_cpus().size());
    return 2;
  }
  Results results(options.out);
  fmt::print("{}", describe_machine());
  measure_footprint(options.actors, results);  // Runs first: reuse of freed memory would hide RSS growth.
  if (!memory_only) {
    measure_throughput(options.seconds * 0.15, results);
    compare_latencies(options.seconds * 0.7, results);
    measure_scaling(options.seconds * 0.15, results);
  }
  return 0;
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  bool memory_only = false;
  const auto options = lockstep::bench::parse_options(
      argc, argv,
      "Measures in-process request handling: memory per actor, single-threaded throughput, scalability, and open-loop "
      "latency compared "
      "with a mutex-based pool, oneTBB and CAF. On a busy machine, run `chrt -f 50 bench_actors`.",
      90, {{"--memory-only", "Measure only the memory per actor, which has no time limit", &memory_only}});
  return lockstep::bench::run(options, memory_only);
}
