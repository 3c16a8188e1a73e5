// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The RLIMIT_DATA that a node sets during a slow handler; see DataLimit. That limit counts address space. An arena
/// maps far more than it touches when it grows, so its growth is exempt. Thread-safe.

#include <sys/resource.h>

#include <cstddef>
#include <mutex>

namespace lockstep {

class TemporaryDataLimit {
 public:
  /// RLIM_INFINITY removes the limit. Call only if the operator has set none.
  static void set(rlim_t bytes) {
    const std::lock_guard lock(mutex_);
    bytes_ = bytes;
    apply(bytes_);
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

  static inline std::mutex mutex_;  // Guards bytes_ and the limit of the process.
  static inline rlim_t bytes_ = RLIM_INFINITY;
};

}  // namespace lockstep
