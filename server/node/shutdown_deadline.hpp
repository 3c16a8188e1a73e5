// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Bounds the steps of a shutdown that can block forever, such as joining a thread that waits for a frozen file system.

#include <unistd.h>

#include <algorithm>
#include <cstdint>

#include "base/log.hpp"
#include "runtime/core/periodic_thread.hpp"
#include "server/config/config.hpp"

namespace lockstep {

/// Returns the time that threads have to stop and close the journal.
[[nodiscard]] inline std::int64_t join_timeout_ms(const NodeConfig& config) {
  return std::max<std::int64_t>(config.shutdown_timeout_ms, 5000);
}

/// Ends the process unless the result is destroyed within `timeout_ms`. The next start recovers as after a crash.
[[nodiscard]] inline PeriodicThread shutdown_deadline(const NodeConfig& config, std::int64_t timeout_ms) {
  const auto end_process = [&config] {
    constexpr int system_error_status = 7;
    log(LogLevel::error, "node",
        "{}: cannot shut down cleanly, because the disk or a thread is stalled; exiting now; check the disk, or raise "
        "shutdown_timeout_ms",
        config.data);
    flush_log();
    ::_exit(system_error_status);
  };
  return {"shutdown", std::chrono::milliseconds(timeout_ms), end_process};
}

}  // namespace lockstep
