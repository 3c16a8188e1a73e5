// SPDX-License-Identifier: Apache-2.0
#include "bench/support/machine.hpp"

#include <fmt/format.h>
#include <sys/utsname.h>

#include <fstream>

#include "bench/support/cpu.hpp"

namespace lockstep::bench {

Hiccups measure_hiccups(double seconds, double ticks_per_ns) {
  Hiccups hiccups;
  std::uint64_t over_1us = 0;
  const std::uint64_t start = ticks();
  const auto end = start + static_cast<std::uint64_t>(seconds * 1e9 * ticks_per_ns);
  for (std::uint64_t last = start; last < end;) {
    const std::uint64_t now = ticks();
    const auto gap_ns = static_cast<std::uint64_t>(static_cast<double>(now - last) / ticks_per_ns);
    hiccups.gaps_ns.add(gap_ns);
    if (gap_ns > 1000) ++over_1us;
    last = now;
  }
  hiccups.seconds = seconds;
  hiccups.over_1us_per_s = static_cast<double>(over_1us) / seconds;
  return hiccups;
}

namespace {

std::string cpu_model() {
  std::ifstream lines("/proc/cpuinfo");
  for (std::string line; std::getline(lines, line);) {
    if (line.starts_with("model name")) return line.substr(line.find(':') + 2);
  }
  return "unknown CPU";
}

bool most_were_dropped(const Series& series) {
  std::size_t kept = 0;
  std::size_t dropped = 0;
  for (const Outcome& outcome : series.outcomes) {
    for (const Regime regime : all_regimes) kept += outcome.in(regime).size();
    dropped += static_cast<std::size_t>(outcome.dropped);
  }
  return dropped > kept;
}

}  // namespace

std::string describe_machine() {
  utsname kernel{};
  uname(&kernel);
  const TickCalibration clock = calibrate_ticks();
  const Hiccups hiccups = measure_hiccups(0.2, clock.ticks_per_ns);
  return fmt::format(
      "{}, {} CPUs allowed, Linux {}, {}\ntimer {:.3f} GHz, resolution {} ticks, overhead {:.0f} ns\nidle jitter: "
      "{:.0f} pauses over 1 us per second, p99.999 {:.1f} us, max {:.1f} us\n",
      cpu_model(), allowed_cpus().size(), kernel.release, __VERSION__, clock.ticks_per_ns, clock.step_ticks,
      clock.overhead_ns, hiccups.over_1us_per_s, static_cast<double>(hiccups.gaps_ns.percentile(99.999)) / 1000,
      static_cast<double>(hiccups.gaps_ns.max()) / 1000);
}

std::string describe_regimes(const Series& series) {
  std::string text = "inter-core latency (S: same core, C: shared cache, F: far or busy), count x median round trip:";
  for (const Regime regime : all_regimes) {
    const auto& probes = series.round_trips_ns[static_cast<std::size_t>(regime)];
    if (probes.empty()) continue;
    text += fmt::format(" {} {} x {:.0f} ns", regime_name(regime), probes.size(), *series.round_trip_ns(regime));
  }
  text += '\n';
  if (most_were_dropped(series)) {
    text += "most samples were dropped because the CPUs were busy; use an idle machine or run `chrt -f 50 PROGRAM`\n";
  }
  return text;
}

}  // namespace lockstep::bench
