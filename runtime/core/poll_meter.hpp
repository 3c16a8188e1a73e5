// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps the CPU time of a thread's longest recent poll. Unlike elapsed time, it does not grow with other processes.
///
/// Reading a thread's CPU clock is a system call, so the runner reads it at most once in `interval_ns`, between two
/// polls. A sample can therefore exceed its longest poll by up to that interval. A thread that spins through short
/// polls skips some readings, and subtracts their elapsed time. If it was preempted in them, the sample is too low.
///
/// One writer, and any number of readers.

#include <algorithm>
#include <cstdint>
#include <utility>

#include "base/metrics.hpp"

namespace lockstep {

class PollMeter {
 public:
  static constexpr std::int64_t interval_ns = 1'000'000;
  static constexpr std::int64_t long_poll_ns = 10'000'000;
  static constexpr std::int64_t window_ns = 1'000'000'000;

  /// Call instead of add() if the thread has not slept since the last call. If it returns false, call add() too.
  [[nodiscard]] bool skip(std::int64_t elapsed_ns) {
    const bool has_only_short_polls = elapsed_ns < 2 * interval_ns;
    if (!has_only_short_polls || skipped_ns_ >= max_skipped_ns) return false;

    skipped_ns_ += elapsed_ns;
    return true;
  }

  /// Records that the thread has used `lap_ns` of CPU time since its previous sample.
  void add(std::int64_t steady_ns, std::int64_t lap_ns) {
    const std::int64_t cpu_ns = lap_ns - std::exchange(skipped_ns_, 0);
    if (steady_ns >= window_end_ns_) {
      previous_ns_ = current_ns_;
      current_ns_ = 0;
      window_end_ns_ = steady_ns + window_ns;
    }
    current_ns_ = std::max(current_ns_, cpu_ns);
    longest_ns_.set(static_cast<std::uint64_t>(std::max(previous_ns_, current_ns_)));
    if (cpu_ns > long_poll_ns) long_polls_.add();
  }

  /// Returns the largest sample of the current window and the previous one.
  [[nodiscard]] std::uint64_t longest_ns() const { return longest_ns_.value(); }
  /// Returns the number of samples above `long_poll_ns`.
  [[nodiscard]] std::uint64_t long_polls() const { return long_polls_.value(); }

 private:
  /// Bounds the error if other threads took some of the skipped time.
  static constexpr std::int64_t max_skipped_ns = 4'000'000;

  std::int64_t skipped_ns_ = 0;
  std::int64_t window_end_ns_ = 0;
  std::int64_t current_ns_ = 0;
  std::int64_t previous_ns_ = 0;
  Counter longest_ns_;
  Counter long_polls_;
};

}  // namespace lockstep
