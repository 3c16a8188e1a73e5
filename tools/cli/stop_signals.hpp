// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Blocks SIGTERM and SIGINT in the calling thread and in threads it starts later, so that only wait() receives them.

#include <csignal>
#include <ctime>

namespace lockstep {

class StopSignals {
 public:
  StopSignals() {
    sigemptyset(&set_);
    sigaddset(&set_, SIGTERM);
    sigaddset(&set_, SIGINT);
    pthread_sigmask(SIG_BLOCK, &set_, nullptr);
  }
  /// Returns true if a signal arrives within `timeout_ms`.
  [[nodiscard]] bool wait(long timeout_ms) const {
    const timespec timeout{timeout_ms / 1000, timeout_ms % 1000 * 1'000'000};
    return sigtimedwait(&set_, nullptr, &timeout) > 0;
  }

 private:
  sigset_t set_{};
};

}  // namespace lockstep
