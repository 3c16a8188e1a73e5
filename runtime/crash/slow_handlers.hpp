// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Counts the invocations that use much CPU time, and words a warning for them. It works on the watchdog's samples, so
/// it costs the executors nothing. The time of a transaction counts for its first handler.
///
/// One thread calls observe(). The other functions are thread-safe.

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/metrics.hpp"
#include "runtime/core/handler_list.hpp"
#include "runtime/crash/crash_marker.hpp"

namespace lockstep {

class SlowHandlers {
 public:
  static constexpr std::int64_t slow_ns = 100'000'000;
  /// With samples at this interval, an invocation is certain to be found if it takes two intervals more than slow_ns.
  static constexpr std::int64_t sample_interval_ns = 25'000'000;
  /// The least time between two warnings for one handler.
  static constexpr std::int64_t warning_interval_ns = 60'000'000'000;

  /// `application` must outlive this object.
  SlowHandlers(const Application& application, std::size_t executors);

  /// Makes observe() take effect. Until then it ignores the samples, which come from the replay at startup.
  void start_serving() { is_serving_.store(true, std::memory_order_relaxed); }

  /// Takes a sample of an executor, whose invocation has used at least `cpu_ns` so far. Counts each slow invocation
  /// once. Returns the warning to log, if one is due. `now_ns` is monotonic.
  [[nodiscard]] std::optional<std::string> observe(std::size_t executor, const RunningInvocation& running,
                                                   std::int64_t cpu_ns, std::int64_t now_ns);

  /// Returns the number of slow invocations of the handler that has this position in a HandlerList.
  [[nodiscard]] std::uint64_t count(std::size_t handler) const { return by_handler_[handler].total.value(); }

 private:
  struct History {
    Counter total;
    std::int64_t next_warning_ns = INT64_MIN;
  };

  const Application& application_;
  HandlerList handlers_;
  std::vector<History> by_handler_;           // The extra last element is for other code, such as may_read().
  std::vector<std::uint64_t> counted_steps_;  // For each executor, the step of its latest slow invocation.
  std::atomic<bool> is_serving_{false};
};

}  // namespace lockstep
