// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Bounds the work that clients cause in one poll, because the same thread may run Raft. Client I/O thread only.
///
/// The perimeter works in steps, such as one reply or a connection's turn with 8 KiB of input. It starts no step once
/// the budget is spent. The budget is measured with a clock, so a protocol need not know what its frames cost.

#include <cstddef>
#include <cstdint>

#include "base/clock.hpp"

namespace lockstep {

class PollBudget {
 public:
  struct Limits {
    Clock* clock = nullptr;  ///< If null, only `bytes` applies.
    std::int64_t time_ns = 1'000'000;
    /// Bounds the work that the steps leave to the kernel and to the sequencer, which the clock does not see.
    std::int64_t bytes = 512 << 10;
  };
  /// What a step on a connection counts for, in addition to its input.
  static constexpr std::size_t step_bytes = 1024;

  explicit PollBudget(const Limits& limits) : limits_(limits) {}

  /// Renews the budget at the monotonic time `now_ns`.
  void start(std::int64_t now_ns) {
    start_ns_ = now_ns;
    spent_bytes_ = 0;
    bytes_until_check_ = check_interval_bytes;
  }
  /// Stops counting the time that has passed since start().
  void restart_clock() {
    if (limits_.clock != nullptr) start_ns_ = limits_.clock->steady_ns();
  }
  /// Counts a finished step of this size. Returns true if another step may start.
  bool spend(std::size_t bytes) {
    bytes_until_check_ -= static_cast<std::int64_t>(bytes);
    return bytes_until_check_ >= 0 || check();
  }
  /// Reads the clock. Call after a step that may be slow although it is small. Returns true if another step may start.
  [[gnu::noinline]] bool check() {
    spent_bytes_ += check_interval_bytes - bytes_until_check_;
    const bool is_late = limits_.clock != nullptr && limits_.clock->steady_ns() - start_ns_ >= limits_.time_ns;
    bytes_until_check_ = is_late || spent_bytes_ >= limits_.bytes ? -1 : check_interval_bytes;
    return !is_spent();
  }
  [[nodiscard]] bool is_spent() const { return bytes_until_check_ < 0; }

 private:
  /// Small steps share a reading of the clock, and a lone request needs none.
  static constexpr std::int64_t check_interval_bytes = 4096;

  Limits limits_;
  std::int64_t start_ns_ = 0;
  std::int64_t spent_bytes_ = 0;  ///< Up to the latest check.
  std::int64_t bytes_until_check_ = check_interval_bytes;
};

}  // namespace lockstep
