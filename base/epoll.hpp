// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Waits for epoll events with a timeout in nanoseconds, on any kernel and C library. Thread-safe.

#include <sys/epoll.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdint>
#include <span>

namespace lockstep {

/// Returns the number of events, or -1 with errno set. A negative timeout never expires. See epoll_pwait2(2), for which
/// glibc has a wrapper only since 2.35.
inline int wait_for_epoll(int epoll, std::span<epoll_event> events, std::int64_t timeout_ns) {
  const timespec timeout{timeout_ns / 1'000'000'000, timeout_ns % 1'000'000'000};
  const int max_events = static_cast<int>(events.size());
  const long count =
      ::syscall(SYS_epoll_pwait2, epoll, events.data(), max_events, timeout_ns < 0 ? nullptr : &timeout, nullptr, 0);
  if (count >= 0 || (errno != ENOSYS && errno != EPERM)) return static_cast<int>(count);
  // Linux before 5.11 and some sandboxes lack the call. Round up to milliseconds to avoid waking early.
  const std::int64_t timeout_ms =
      timeout_ns < 0 ? -1 : std::min<std::int64_t>((timeout_ns + 999'999) / 1'000'000, INT32_MAX);
  return ::epoll_wait(epoll, events.data(), max_events, static_cast<int>(timeout_ms));
}

}  // namespace lockstep
