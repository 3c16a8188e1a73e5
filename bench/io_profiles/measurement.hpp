// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Takes one sample from a fresh server in three phases: warm-up, timing and perf event counting. No request is in
/// flight between phases, so each count belongs to one phase.

#include <sys/types.h>

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/descriptor.hpp"
#include "base/histogram.hpp"
#include "bench/io_profiles/server.hpp"
#include "bench/support/rounds.hpp"
#include "tools/load/load.hpp"

namespace lockstep::bench {

struct Load {
  std::uint32_t connections = 0;
  std::uint32_t depth = 0;
  std::uint64_t work_ns = 0;  ///< Simulated processing time per request.
  double rate = 0;            ///< Requests per second, or 0 to send as fast as replies arrive.
};

/// Returns a label such as "32 x 8, 1 us of work, 50,000/s": connections x pipeline depth, work per request, and rate.
[[nodiscard]] std::string load_name(const Load& load);

/// The single-threaded client of the benchmark service, built on tools/load. It verifies every reply and exits on any
/// failure.
class LoadClient {
 public:
  /// Connects to 127.0.0.1.
  LoadClient(std::uint16_t port, const Load& load);

  /// Sends requests for `seconds`, then waits for the outstanding replies.
  [[nodiscard]] LoadResult run(double seconds);

 private:
  LoadOptions options_;
  LoadAdapters connections_;
};

/// Returns the current thread ids of a process.
[[nodiscard]] std::vector<pid_t> threads_of(pid_t process);

/// The totals of the perf counters. A field is empty if the kernel does not support or permit that counter.
struct EventCounts {
  std::optional<std::uint64_t> system_calls;   ///< System calls made by the server.
  std::optional<std::uint64_t> ipis;           ///< Inter-processor interrupts sent by server or client.
  std::optional<std::uint64_t> io_uring_ipis;  ///< Interrupts in `ipis` that deliver io_uring completions.
  std::optional<std::uint64_t> l1d_misses;     ///< L1 data cache read misses in the server.
};

/// Per-thread perf events, and system-wide totals of interrupts and CPU time. Tracepoints add overhead, so events are
/// counted in a separate, untimed phase.
///
/// Counts events between start() and stop(). Not thread-safe.
class EventCounters {
 public:
  /// Detects the available events. Tries to mount tracefs in a private mount namespace if it is not mounted.
  EventCounters();

  /// Returns one line per counter, with its source or the reason it is unavailable.
  [[nodiscard]] std::string describe() const;

  /// Starts counting for the given threads.
  void start(std::span<const pid_t> server, std::span<const pid_t> client);
  [[nodiscard]] EventCounts stop();

 private:
  struct Event {
    std::uint32_t type = 0;
    std::uint64_t config = 0;
    std::string filter;  ///< Optional tracepoint filter.
  };
  /// Counts one perf event in several threads and sums the results.
  struct Counter {
    std::optional<Event> event;  ///< The perf event to count. Empty if unavailable on this machine.
    std::vector<Descriptor> threads;
    bool complete = false;  ///< True if counting succeeded in every thread.

    void open(std::span<const pid_t> tasks);
    [[nodiscard]] std::optional<std::uint64_t> close();
  };

  Counter system_calls_;
  Counter ipis_;
  Counter io_uring_ipis_;
  Counter l1d_misses_;
};

/// System-wide totals since boot.
struct MachineTotals {
  std::uint64_t reschedule_interrupts = 0;  ///< Rescheduling interrupts (RES in /proc/interrupts).
  std::uint64_t call_interrupts = 0;        ///< Function call interrupts (CAL in /proc/interrupts).
  double busy_seconds = 0;                  ///< Time spent running code, summed over all CPUs.
  double stolen_seconds = 0;                ///< CPU time taken by the hypervisor.
  double all_seconds = 0;                   ///< Sum of busy, stolen and idle CPU time.
};
[[nodiscard]] MachineTotals read_machine_totals();

/// The results of one sample. `_per_1000` fields are per 1,000 requests. `_share` fields are fractions of all CPUs.
struct Measurement {
  Regime regime = Regime::one_cpu;
  double requests_per_s = 0;
  double p50_us = 0;
  double p99_us = 0;
  double p999_us = 0;
  double voluntary_per_1000 = 0;  ///< Voluntary context switches in the server, per 1000 requests.
  double involuntary_per_1000 = 0;
  double server_cpu_us = 0;  ///< Server CPU time per request.
  double res_per_1000 = 0;   ///< Rescheduling interrupts, system-wide.
  double cal_per_1000 = 0;
  std::optional<double> ipis_per_1000;           ///< Inter-processor interrupts.
  std::optional<double> io_uring_ipis_per_1000;  ///< Inter-processor interrupts caused by io_uring.
  std::optional<double> l1d_misses;              ///< L1 data cache misses in the server, per request.
  double system_calls = 0;                       ///< System calls made by the server, per request.
  double foreign_share = 0;                      ///< Fraction of all CPU time that other processes used.
  double stolen_share = 0;
  Histogram latencies_ns;
};

/// Settings shared by all samples.
struct Conditions {
  Placement placement;
  std::uint64_t work_rounds_per_us = 0;
  EventCounters* counters = nullptr;
};

[[nodiscard]] Measurement measure(Profile profile, const Load& load, const Conditions& conditions);

}  // namespace lockstep::bench
