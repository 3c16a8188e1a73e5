// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The RLIMIT_DATA that a node sets during a slow handler; see DataLimit. That limit counts address space. An arena
/// maps far more than it touches when it grows, so its growth is exempt. Thread-safe.

#include <sys/resource.h>

#include <cstddef>
#include <mutex>
#include <utility>

namespace lockstep {

class TemporaryDataLimit {
 public:
  /// RLIM_INFINITY removes the limit. Call only if the operator has set none.
  static void set(rlim_t bytes) {
    const std::lock_guard lock(mutex_);
    if (suspensions_ != 0) return;
    bytes_ = bytes;
    apply(bytes_);
  }

  /// Removes the limit, and makes set() do nothing until the matching resume().
  static void suspend() {
    const std::lock_guard lock(mutex_);
    suspensions_ += 1;
    if (std::exchange(bytes_, RLIM_INFINITY) != RLIM_INFINITY) apply(bytes_);
  }
  static void resume() {
    const std::lock_guard lock(mutex_);
    suspensions_ -= 1;
    was_suspended_ = true;
  }
  /// Returns true if a suspension has ended since the last call. The limit must then be set again.
  [[nodiscard]] static bool take_suspension() {
    const std::lock_guard lock(mutex_);
    return std::exchange(was_suspended_, false);
  }

  /// Calls `map` without the limit, and then raises the limit by the `added_bytes` that it has mapped.
  static void exempt(std::size_t added_bytes, const auto& map) {
    const std::lock_guard lock(mutex_);
    if (bytes_ == RLIM_INFINITY) return map();
    apply(RLIM_INFINITY);
    map();
    bytes_ += added_bytes;
    apply(bytes_);
  }

 private:
  static void apply(rlim_t bytes) {
    const rlimit limit{bytes, RLIM_INFINITY};
    ::setrlimit(RLIMIT_DATA, &limit);
  }

  static inline std::mutex mutex_;  // Guards the other fields and the limit of the process.
  static inline rlim_t bytes_ = RLIM_INFINITY;
  static inline int suspensions_ = 0;
  static inline bool was_suspended_ = false;
};

}  // namespace lockstep
