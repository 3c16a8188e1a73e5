// SPDX-License-Identifier: Apache-2.0
#pragma once

/// CPU pinning and two-thread timing.

#include <atomic>
#include <functional>
#include <thread>
#include <vector>

namespace lockstep::bench {

/// Returns the CPUs that the process may use. The result is cached, so make the first call before pinning any thread.
[[nodiscard]] const std::vector<int>& allowed_cpus();

/// Returns how often the calling thread has been preempted.
[[nodiscard]] long involuntary_switches();

/// Pins the calling thread. Returns false on failure.
bool pin_to_cpu(int cpu);

/// Keeps a CPU busy with a normal-priority thread until destroyed.
class Spinner {
 public:
  explicit Spinner(int cpu);
  ~Spinner();
  Spinner(const Spinner&) = delete;
  Spinner& operator=(const Spinner&) = delete;

 private:
  std::atomic<bool> stop_{false};  ///< Stops the thread. Relaxed ordering suffices, as it guards no other data.
  std::thread thread_;
};

struct PairTiming {
  double seconds = 0;      ///< From the common start until both threads finish.
  bool preempted = false;  ///< Either thread had an involuntary context switch.
};

/// Runs `first` on the first allowed CPU and `second` on the second one, started together.
[[nodiscard]] PairTiming run_pair(const std::function<void()>& first, const std::function<void()>& second);

}  // namespace lockstep::bench
