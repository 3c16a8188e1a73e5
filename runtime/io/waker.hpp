// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Wakes the thread that owns this object, with a system call only if it is asleep. State transitions and effects:
///
///     awake --begin_sleep--> asleep --wake--> woken     writes the eventfd
///     awake --wake--> woken                             the next begin_sleep returns false
///     any   --end_sleep--> awake
///
/// Writes made before wake() are visible to the owner after the end_sleep() that consumes the wakeup. Any thread may
/// call wake(). Only the owner calls begin_sleep() and end_sleep(), and it waits on descriptor() between them.

#include <sys/eventfd.h>

#include <atomic>
#include <cstdint>

#include "base/descriptor.hpp"
#include "base/error.hpp"

namespace lockstep::io {

class Waker {
 public:
  /// Creates the eventfd.
  [[nodiscard]] Result<void> open() {
    event_.reset(::eventfd(0, EFD_CLOEXEC));
    if (!event_.is_open()) return system_failure("eventfd", "for a reactor", errno);
    return {};
  }

  /// Returns the eventfd to wait on. Read 8 bytes to clear it.
  [[nodiscard]] int descriptor() const { return event_.get(); }

  /// Returns false if wake() was called since the last end_sleep(). The caller must not sleep in that case.
  [[nodiscard]] bool begin_sleep() {
    std::uint32_t expected = awake;
    // Pairs with the exchange in wake(). Acquires on failure too, to see the waking thread's writes.
    return state_.compare_exchange_strong(expected, asleep, std::memory_order_acq_rel, std::memory_order_acquire);
  }

  void end_sleep() {
    // Pairs with the exchange in wake() to acquire the writes of all waking threads.
    state_.exchange(awake, std::memory_order_acq_rel);
  }

  void wake() {
    // Pairs with the acquires in begin_sleep() and end_sleep(), so that the owner sees the caller's writes.
    if (state_.exchange(woken, std::memory_order_acq_rel) != asleep) return;
    wakes_.fetch_add(1, std::memory_order_relaxed);
    const std::uint64_t one = 1;
    // The write cannot fail: the eventfd's counter never overflows, because the woken thread resets it.
    [[maybe_unused]] const ssize_t written = ::write(event_.get(), &one, sizeof one);
  }

  /// Returns the number of wake() calls that needed a system call.
  [[nodiscard]] std::uint64_t wakes() const { return wakes_.load(std::memory_order_relaxed); }

 private:
  static constexpr std::uint32_t awake = 0, asleep = 1, woken = 2;

  alignas(64) std::atomic<std::uint32_t> state_{awake};
  std::atomic<std::uint64_t> wakes_{0};
  Descriptor event_;
};

}  // namespace lockstep::io
