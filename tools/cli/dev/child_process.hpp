// SPDX-License-Identifier: Apache-2.0
#pragma once

/// DevChild owns a child process. The kernel kills the child if the thread that started it ends. Not thread-safe.

#include <sys/types.h>

#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"

namespace lockstep {

class DevChild {
 public:
  DevChild() = default;
  DevChild(const DevChild&) = delete;
  DevChild& operator=(const DevChild&) = delete;
  /// Kills the process and waits for it.
  ~DevChild();

  /// Runs the executable `file`. If `log_file` is not empty, the child appends its output to that file and gets its own
  /// process group, so that Ctrl-C does not reach it.
  [[nodiscard]] Result<void> start(const std::string& file, std::vector<std::string> argv, const std::string& log_file);
  /// Returns the waitpid() status if the process has ended. Returns nullopt while it runs, and after it was reaped.
  [[nodiscard]] std::optional<int> reap();
  void signal(int number) const;
  /// Returns 0 if the process is not running.
  [[nodiscard]] pid_t pid() const { return pid_; }

 private:
  pid_t pid_ = 0;
};

}  // namespace lockstep
