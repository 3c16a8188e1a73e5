// SPDX-License-Identifier: Apache-2.0
#pragma once

/// What all processes of rclone have in common, whether they run one command or serve many.

#include <sys/types.h>

#include <chrono>
#include <cstdint>
#include <string>
#include <vector>

#include "base/child_process.hpp"
#include "base/descriptor.hpp"
#include "base/error.hpp"

namespace lockstep {

/// A running rclone, whose output goes to memory. It ends with the thread that started it. Not thread-safe.
struct RcloneProcess {
  /// `variables` are NAME=VALUE entries. Fails with ErrorCode::unsupported if rclone cannot be executed.
  [[nodiscard]] static Result<RcloneProcess> start(std::vector<std::string> arguments,
                                                   std::vector<std::string> variables,
                                                   int input = ChildOptions::null_device);

  [[nodiscard]] std::string output() const;
  /// Returns the last 600 bytes of stderr, as one line.
  [[nodiscard]] std::string last_errors() const;

  Descriptor output_file;
  Descriptor error_file;
  ChildProcess child;
};

/// Detects a process that has stalled, which rclone's own timeouts do not do for every remote. Not thread-safe.
class StallDetector {
 public:
  explicit StallDetector(pid_t pid) : pid_(pid) { start_period(); }

  /// Returns true if the process has transferred almost nothing for two minutes.
  [[nodiscard]] bool has_stalled();

 private:
  void start_period();

  pid_t pid_;
  std::uint64_t bytes_at_start_ = 0;
  std::chrono::steady_clock::time_point period_end_;
};

}  // namespace lockstep
