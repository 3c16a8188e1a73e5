// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Starts `serve` again in the same process after a handler has crashed. A service manager would do that too, but some
/// wait longer after each exit: a kubelet waits for up to five minutes.
///
/// The crashed thread calls execve(2), which ends the other threads. The next start then recovers as after a kill. The
/// heap may be corrupt at that point, so the constructor prepares all that the call needs.
///
/// Create one object, on the main thread, and keep it for as long as a handler can run.

#include <sched.h>
#include <sys/resource.h>

#include <csignal>
#include <cstdint>
#include <string>
#include <vector>

#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "server/config/config.hpp"

namespace lockstep {

class CrashRestart {
 public:
  /// `earlier_crashes` is the ProcessHandover::crashes that this process has received.
  explicit CrashRestart(std::uint32_t earlier_crashes);
  ~CrashRestart() { disable(); }
  CrashRestart(const CrashRestart&) = delete;
  CrashRestart& operator=(const CrashRestart&) = delete;

  /// Makes a crash restart the process on the addresses in `config`. Does nothing if `config` forbids that, or if the
  /// node has crashed in too many starts in a row.
  [[nodiscard]] Result<void> enable(const NodeConfig& config);
  /// Makes a crash end the process. Call it once the node has been told to stop.
  static void disable();
  /// Records that the node has finished starting. It takes effect with the next call of enable().
  void forget_crashes() { earlier_crashes_ = 0; }

 private:
  void prepare_environment();
  void exec() const;

  std::uint32_t earlier_crashes_;
  Descriptor handover_;  ///< Its number is in `variables_`, so it never changes.
  std::vector<std::string> arguments_;
  std::vector<std::string> variables_;
  std::vector<char*> argv_;
  std::vector<char*> envp_;

  // The next program inherits these from the thread that calls execve(). They are those of the main thread.
  cpu_set_t cpus_{};
  sigset_t blocked_signals_{};
  int parent_death_signal_ = 0;
  rlimit data_limit_{};  ///< The node lowers it during a slow handler.
};

}  // namespace lockstep
