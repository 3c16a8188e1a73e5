// SPDX-License-Identifier: Apache-2.0
#pragma once

/// These classes block signals in the calling thread and in threads it starts later, so that only wait() receives them.

#include <csignal>
#include <ctime>
#include <initializer_list>

namespace lockstep {

class BlockedSignals {
 public:
  BlockedSignals(std::initializer_list<int> signals) {
    sigemptyset(&set_);
    for (const int signal : signals) sigaddset(&set_, signal);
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

struct StopSignals : BlockedSignals {
  StopSignals() : BlockedSignals{SIGTERM, SIGINT} {}
};

}  // namespace lockstep
