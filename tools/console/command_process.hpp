// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs a command of this executable in a child process, for the console. The child has a low priority, and the kernel
/// kills it first if memory runs out. It dies with the thread that started it. Nonblocking and not thread-safe.

#include <sys/types.h>

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/child_process.hpp"
#include "base/descriptor.hpp"
#include "base/error.hpp"

namespace lockstep::console {

/// Returns true in a process that a CommandProcess started.
[[nodiscard]] bool is_command_process();
/// If is_command_process(), lowers the priority of this process and makes it the first to be killed if memory runs out.
/// Call it before the command runs.
void prepare_command_process();

class CommandProcess {
 public:
  /// `arguments` exclude the program name. With `needs_directory`, the command gets its own TMPDIR, which the
  /// destructor deletes.
  [[nodiscard]] static Result<std::unique_ptr<CommandProcess>> start(std::vector<std::string> arguments,
                                                                     bool needs_directory);
  /// Kills the child and its descendants.
  ~CommandProcess();
  CommandProcess(const CommandProcess&) = delete;
  CommandProcess& operator=(const CommandProcess&) = delete;

  /// Sends one request to a long-running command: clears the captured output, and writes `line` to the command's stdin,
  /// which is a socket. When the request is done, the command writes a one-byte exit status to that socket.
  void send(const std::string& line);
  /// Returns the exit status once the command or the request has ended. If a signal killed the command, the status is
  /// 128 plus the signal number.
  [[nodiscard]] std::optional<int> poll();
  [[nodiscard]] bool has_exited() const { return child_.pid() == 0; }

  [[nodiscard]] std::uint64_t output_bytes() const;
  [[nodiscard]] std::string output() const;
  /// Returns the last 16 KiB that the command wrote to stderr.
  [[nodiscard]] std::string errors() const;
  [[nodiscard]] std::uint64_t memory_bytes() const;

 private:
  CommandProcess() = default;

  ChildProcess child_;
  std::string directory_;
  Descriptor socket_;
  Descriptor output_;
  Descriptor errors_;
};

/// Returns the resident memory of a process, or 0 if it is unknown.
[[nodiscard]] std::uint64_t resident_bytes(pid_t process);

}  // namespace lockstep::console
