// SPDX-License-Identifier: Apache-2.0
#pragma once

/// futex(2) wrappers, needed because std::atomic::wait has no timeout.

#include <sys/syscall.h>
#include <unistd.h>

#include <atomic>
#include <cstdint>
#include <ctime>

namespace lockstep {

// <linux/futex.h> conflicts with a liburing that was configured for older kernel headers.
inline constexpr int futex_wait_private = 128;
inline constexpr int futex_wake_private = 129;

/// If `word` equals `expected`, sleeps until futex_wake() or for `timeout_ns` (unlimited if negative). May wake
/// spuriously.
inline void futex_wait(std::atomic<std::uint32_t>& word, std::uint32_t expected, std::int64_t timeout_ns) {
  const timespec timeout{timeout_ns / 1'000'000'000, timeout_ns % 1'000'000'000};
  syscall(SYS_futex, &word, futex_wait_private, expected, timeout_ns < 0 ? nullptr : &timeout, nullptr, 0);
}

/// Wakes one thread that sleeps on `word`.
inline void futex_wake(std::atomic<std::uint32_t>& word) {
  syscall(SYS_futex, &word, futex_wake_private, 1, nullptr, nullptr, 0);
}

}  // namespace lockstep
