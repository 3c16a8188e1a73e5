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

  /// With a `log_file`, the child appends its output there, and does not receive the signals of the terminal.
  [[nodiscard]] Result<void> start(const std::string& file, std::vector<std::string> argv, const std::string& log_file);
  /// Returns the status from waitpid() once, after the process has ended.
  [[nodiscard]] std::optional<int> reap();
  void signal(int number) const;
  /// Returns 0 if the process is not running.
  [[nodiscard]] pid_t pid() const { return pid_; }

 private:
  pid_t pid_ = 0;
};

}  // namespace lockstep
