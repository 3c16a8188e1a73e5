// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Pacer spreads the I/O of one background task over time, so that a journal write waits behind at most one small disk
/// request. The task transfers 64 KiB and then pauses. It skips the pauses while it is behind schedule, which means
/// that it has transferred less than three bytes for each byte that the journal has written since the task began. At
/// that rate, a task that preallocates the next segment finishes before the current segment is full. The task also
/// skips the pauses while the journal is idle.
///
/// The journal's thread calls start(), set_journal_bytes() and set_mode(). The task's thread makes the other calls.

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <utility>

namespace lockstep {

class Pacer {
 public:
  enum class Mode { paced, urgent, cancelled };
  struct Step {
    std::size_t bytes = 0;
    bool pauses = false;  ///< If true, the background task must sleep before it reads or writes `bytes`.
  };

  /// Prepares for a new task. The previous task must have completed.
  void start() {
    set_mode(Mode::paced);
    forget_lag();
  }
  /// Reports the total number of bytes that the journal has written.
  void set_journal_bytes(std::uint64_t bytes) { journal_bytes_.store(bytes, std::memory_order_relaxed); }
  void set_mode(Mode mode) { mode_.store(mode, std::memory_order_relaxed); }
  [[nodiscard]] Mode mode() const { return mode_.load(std::memory_order_relaxed); }

  /// Resets the pacer's byte count, so that the background task is no longer treated as behind schedule.
  void forget_lag() { done_bytes_ = due_bytes(); }
  /// Returns the size of the background task's next read or write, and whether to pause before it. `remaining_bytes` is
  /// the amount still to transfer.
  [[nodiscard]] Step next(std::size_t remaining_bytes) {
    const std::uint64_t due = due_bytes();
    idle_steps_ = last_due_bytes_ == due ? idle_steps_ + 1 : 0;
    last_due_bytes_ = due;
    const bool is_late = mode() != Mode::paced || due > done_bytes_ + max_lag_bytes;
    const std::size_t limit = is_late ? large_request_bytes : small_request_bytes;
    const Step step{std::min(remaining_bytes, limit), !is_late && due <= done_bytes_ && idle_steps_ < max_idle_steps};
    done_bytes_ += step.bytes;
    return step;
  }

 private:
  static constexpr std::size_t small_request_bytes = 64 << 10;
  static constexpr std::size_t large_request_bytes = 1 << 20;
  static constexpr std::uint64_t max_lag_bytes = 8 << 20;
  static constexpr std::uint64_t max_idle_steps = 8;

  [[nodiscard]] std::uint64_t due_bytes() const { return 3 * journal_bytes_.load(std::memory_order_relaxed); }

  // Relaxed: these values only affect timing, and publish no other data.
  std::atomic<std::uint64_t> journal_bytes_ = 0;
  std::atomic<Mode> mode_ = Mode::paced;
  std::uint64_t done_bytes_ = 0;
  std::uint64_t last_due_bytes_ = 0;
  std::uint64_t idle_steps_ = 0;  ///< Number of next() calls since the journal last wrote.
};

}  // namespace lockstep
