// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Aborts the process if a handler exceeds its timeout. A hang thus counts as a crash: after the same message has
/// caused two, the restarted node stops executing just before that message.
///
/// A dedicated thread samples each executor's current message from its CrashMarker, which must outlive the watchdog.

#include <condition_variable>
#include <cstdint>
#include <mutex>
#include <span>
#include <thread>

#include "runtime/executor/crash_marker.hpp"

namespace lockstep {

class Watchdog {
 public:
  /// A hung handler is detected within 1.25 times `timeout_ms`.
  Watchdog(std::span<const CrashMarker> executors, std::uint32_t timeout_ms);
  ~Watchdog();
  Watchdog(const Watchdog&) = delete;
  Watchdog& operator=(const Watchdog&) = delete;

 private:
  void watch();

  std::span<const CrashMarker> executors_;
  std::uint32_t timeout_ms_;
  std::mutex mutex_;
  std::condition_variable ended_;
  bool end_ = false;
  std::thread thread_;
};

}  // namespace lockstep
