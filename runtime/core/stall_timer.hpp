// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Measures how long a pipeline stage, such as the disk, has had pending work without completing any. This time is
/// called a stall. A stage that has a long queue but keeps completing work has only short stalls. Not thread-safe.

#include <algorithm>
#include <cstdint>

namespace lockstep {

class StallTimer {
 public:
  /// Samples the stage's progress; call it regularly. `completed` is any number that changes when the stage completes
  /// work. `now_ms` must not decrease.
  void update(std::uint64_t now_ms, bool has_work, std::uint64_t completed) {
    if (!had_work_) since_ms_ = now_ms;
    if (completed != completed_ || (had_work_ && !has_work)) {
      previous_ms_ = now_ms - since_ms_;
      since_ms_ = now_ms;
    }
    had_work_ = has_work;
    completed_ = completed;
    current_ms_ = now_ms - since_ms_;
  }

  [[nodiscard]] bool has_work() const { return had_work_; }
  /// Returns how long the stage had work without completing any, as of the last update(). Returns 0 if it was idle.
  [[nodiscard]] std::uint64_t current_ms() const { return current_ms_; }
  /// Returns the longer of the current stall and the previous one.
  [[nodiscard]] std::uint64_t recent_ms() const { return std::max(current_ms_, previous_ms_); }

 private:
  bool had_work_ = false;
  std::uint64_t completed_ = 0;
  std::uint64_t since_ms_ = 0;
  std::uint64_t current_ms_ = 0;
  std::uint64_t previous_ms_ = 0;
};

/// A node reports itself as unhealthy once its disk or its executors have stalled for this long.
inline constexpr std::uint64_t stall_limit_ms = 2000;

}  // namespace lockstep
