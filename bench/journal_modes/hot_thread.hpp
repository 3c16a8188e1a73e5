// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Appends test records (trade reports) to each kind of log, and measures the latency of each append and the total
/// write time. Exits the program if the resulting file differs from the appended records.
///
/// The hot (appending) thread runs on the first CPU and the writer threads run on the last.

#include <cstdint>
#include <span>
#include <string>

#include "base/histogram.hpp"
#include "bench/support/cpu.hpp"
#include "execution_report.hpp"
#include "runtime/log/record_log.hpp"

namespace lockstep::bench {

using matching::ExecutionReport;

/// The result of one run.
struct HotRun {
  Histogram append_ns;
  double drained_ms = 0;  ///< From the first append until everything is written.
  std::uint64_t stalls = 0;
  std::uint64_t longest_stall_ns = 0;
  std::uint64_t dropped = 0;
};

/// The reports to append to the log, one every `period_ns`, or as fast as possible if the period is 0.
struct Load {
  std::span<const ExecutionReport> reports;
  double period_ns = 0;
  TickCalibration clock;

  [[nodiscard]] Load first(std::size_t count) const { return {reports.first(count), period_ns, clock}; }
};

/// Calls write(2) for each report.
[[nodiscard]] HotRun run_naive_write(const Load& load, const std::string& directory);

/// Appends each report to a RecordLog in `directory`. Ignores `options.path`.
[[nodiscard]] HotRun run_record_log(const Load& load, const std::string& directory, RecordLogOptions options);

/// Appends the test records to the journal with fsync durability. The calling thread checksums, timestamps and batches
/// them, as a node does for client requests.
[[nodiscard]] HotRun run_journal(const Load& load, const std::string& directory);

/// Appends all of the load's reports, and times each append.
template <class Append>
[[gnu::noinline]] void append_all(const Load& load, Histogram& append_ns, Append&& append) {
  const auto period = static_cast<std::uint64_t>(load.period_ns * load.clock.ticks_per_ns);
  std::uint64_t planned = ticks();
  for (const ExecutionReport& report : load.reports) {
    if (period != 0) {
      planned += period;
      while (ticks() < planned) continue;
    }
    const std::uint64_t began = ticks();
    append(report);
    const std::uint64_t took = ticks() - began;
    append_ns.add(static_cast<std::uint64_t>(static_cast<double>(took) / load.clock.ticks_per_ns));
  }
}

}  // namespace lockstep::bench
