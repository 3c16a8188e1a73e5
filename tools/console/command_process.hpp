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

  /// Clears the output, and writes a line to the stdin of a command that serves requests. That command ends each
  /// request by writing one byte, an exit status, to the same socket.
  void send(const std::string& line);
  /// Returns the exit status once the command or the request has ended. A signal gives 128 plus its number.
  [[nodiscard]] std::optional<int> poll();
  [[nodiscard]] bool has_exited() const { return has_exited_; }

  [[nodiscard]] std::uint64_t output_bytes() const;
  [[nodiscard]] std::string output() const;
  /// Returns the end of stderr.
  [[nodiscard]] std::string errors() const;
  [[nodiscard]] std::uint64_t memory_bytes() const;

 private:
  CommandProcess() = default;

  pid_t pid_ = 0;
  bool has_exited_ = false;
  std::string directory_;
  Descriptor socket_;
  Descriptor output_;
  Descriptor errors_;
};

/// Returns the resident memory of a process, or 0 if it is unknown.
[[nodiscard]] std::uint64_t resident_bytes(pid_t process);

}  // namespace lockstep::console
