// SPDX-License-Identifier: Apache-2.0
#pragma once

/// OutputQueue passes text to a background thread, which writes it to a file descriptor. If the write blocks, as on a
/// full pipe or a hung file system, only that thread waits. Text that does not fit in the queue, or cannot be written,
/// is dropped and counted.
///
/// The queue is a non-blocking pipe, so all member functions are thread-safe and async-signal-safe. A queue is never
/// destroyed, because its thread may be blocked for ever.

#include <atomic>
#include <cstdint>
#include <functional>
#include <string_view>

#include "base/error.hpp"

namespace lockstep {

class OutputQueue {
 public:
  /// Starts a thread that writes to `target`. The thread calls `on_write` before and after it writes queued text.
  [[nodiscard]] static Result<OutputQueue*> start(int target, std::function<void()> on_write = [] {});

  /// Queues all of `text`, or drops it.
  void push(std::string_view text);
  /// Waits until the queued text is written, for at most one second.
  void flush() const;

  /// Returns a non-blocking descriptor that appends to the queue.
  [[nodiscard]] int descriptor() const { return pipe_[1]; }
  [[nodiscard]] std::uint64_t dropped_lines() const { return dropped_lines_.load(std::memory_order_relaxed); }
  /// Returns true if the last write to the target failed.
  [[nodiscard]] bool is_failing() const { return is_failing_.load(std::memory_order_relaxed); }

 private:
  OutputQueue() = default;
  [[noreturn]] void run(int target, const std::function<void()>& on_write);
  [[nodiscard]] std::size_t queued_bytes() const;

  int pipe_[2] = {-1, -1};
  std::size_t capacity_bytes_ = 0;
  // Lets flush() wait for text that has left the pipe but is not written yet. Sequentially consistent.
  std::atomic<bool> is_writing_{false};
  std::atomic<bool> is_failing_{false};
  std::atomic<std::uint64_t> dropped_lines_{0};
};

}  // namespace lockstep
