// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Per-thread perf events, and system-wide totals of interrupts and CPU time. Tracepoints add overhead, so events are
/// counted in a separate, untimed phase.

#include <sys/types.h>

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/descriptor.hpp"

namespace lockstep::bench {

/// Returns the current thread ids of a process.
[[nodiscard]] std::vector<pid_t> threads_of(pid_t process);

/// The totals of the perf counters. A field is empty if the kernel does not support or permit that counter.
struct EventCounts {
  std::optional<std::uint64_t> system_calls;   ///< System calls made by the server.
  std::optional<std::uint64_t> ipis;           ///< Inter-processor interrupts sent by server or client.
  std::optional<std::uint64_t> io_uring_ipis;  ///< Interrupts in `ipis` that deliver io_uring completions.
  std::optional<std::uint64_t> l1d_misses;     ///< L1 data cache read misses in the server.
};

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

}  // namespace lockstep::bench
