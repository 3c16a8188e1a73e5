// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Turns a crash, a call to exit() or a hang in an actor's migration code into an exception with a backtrace. Has no
/// effect without install_crash_handler(). Construct and use a guard on one thread.

#include <optional>

#include "journal/format/snapshot_format.hpp"
#include "runtime/core/periodic_thread.hpp"
#include "runtime/crash/crash_handler.hpp"

namespace lockstep {

class MigrationGuard {
 public:
  explicit MigrationGuard(const Application& application);

  /// Allows each actor `timeout_ms`, plus 1 ms per KiB of its state. The default, 0, sets no limit. Applies to the
  /// whole process; call it before any migration.
  static void set_timeout(std::uint32_t timeout_ms) { timeout_ms_ = timeout_ms; }
  [[nodiscard]] static std::uint32_t timeout_ms() { return timeout_ms_; }

  /// Throws StateError if `code` fails. After a crash or timeout, the destructors of the local variables in `code` do
  /// not run, so the process should exit soon.
  void run(const SnapshotArena& actor, const std::function<void()>& code);

 private:
  void watch();
  [[nodiscard]] std::string describe_failure() const;

  static inline std::uint32_t timeout_ms_ = 0;
  CrashMarker marker_;
  CrashContext context_;
  std::atomic<std::uint64_t> limit_ms_{0};  // Relaxed: the watchdog rereads the value at every check.
  // The marker's step count at the watchdog's last check, and how long it has been unchanged. Watchdog thread only.
  std::uint64_t watched_step_ = 0;
  std::uint64_t watched_ms_ = 0;
  std::optional<PeriodicThread> watchdog_;
};

}  // namespace lockstep
