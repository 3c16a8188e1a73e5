// SPDX-License-Identifier: Apache-2.0
#pragma once

/// One `rclone rcd` process, which takes commands over HTTP (https://rclone.org/rc/). Starting rclone costs far more
/// CPU time than storing a small object. The process listens on loopback, and requires a random password.
///
/// The first call starts the process. A failed call ends it, so that the next one reads rclone's configuration again.
/// Blocking; thread-safe.

#include <memory>
#include <mutex>
#include <nlohmann/json_fwd.hpp>
#include <string>
#include <utility>
#include <vector>

#include "base/error.hpp"

namespace lockstep {

class RcloneServer {
 public:
  /// `variables` are NAME=VALUE entries for the environment of the process.
  explicit RcloneServer(std::vector<std::string> variables) : variables_(std::move(variables)) {}

  /// Runs a command such as "operations/copyfile". Fails with ErrorCode::unsupported if rclone cannot be executed, and
  /// with ErrorCode::io after any other error or a stall.
  [[nodiscard]] Result<void> call(const std::string& command, const nlohmann::json& parameters);

 private:
  class Process;

  [[nodiscard]] Result<std::shared_ptr<Process>> running_process();

  const std::vector<std::string> variables_;
  std::mutex mutex_;                  // Guards process_.
  std::shared_ptr<Process> process_;  // Each call shares it, so that the failure of another call does not end it.
};

}  // namespace lockstep
