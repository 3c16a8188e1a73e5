// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A ChildProcess runs another program. The child never outlives its owner: the destructor kills it, and so does the
/// kernel if the thread that started it ends. Starting does not copy the parent's page tables, so it takes no longer
/// in a process with a large state. Not thread-safe.

#include <sys/types.h>

#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/error.hpp"

namespace lockstep {

struct ChildOptions {
  struct Redirection {
    int in_child;
    int in_parent;  ///< An open descriptor, or null_device.
  };
  static constexpr int null_device = -1;

  std::string file;                           ///< Searched in $PATH if it has no slash.
  std::vector<std::string> arguments;         ///< Starts with the program's name, which errors also use.
  std::vector<std::string> variables = {};    ///< NAME=VALUE entries that extend or override the environment.
  std::vector<Redirection> descriptors = {};  ///< The child also inherits all descriptors without FD_CLOEXEC.
  /// Closes the descriptors above stderr and above the highest redirected one, even those without FD_CLOEXEC.
  bool close_other_descriptors = false;
  /// Starts a process group, which the terminal's signals do not reach. The whole group is killed when the child ends.
  bool own_process_group = false;
  bool reset_signals = false;  ///< Unblocks all signals, and restores the default action of SIGPIPE.
  /// Turns address space randomisation on or off, unless a container forbids personality(2). Inherited by default.
  std::optional<bool> random_addresses = {};
};

struct ExitStatus {
  int code = 0;    ///< 0 if a signal ended the process.
  int signal = 0;  ///< 0 if the process exited.

  /// Returns the code, or 128 plus the signal, as a shell does.
  [[nodiscard]] int shell_status() const { return signal == 0 ? code : 128 + signal; }
  /// Returns "exited with status N" or "was killed by signal N".
  [[nodiscard]] std::string text() const;
};

class ChildProcess {
 public:
  /// Fails if the program cannot be executed.
  [[nodiscard]] static Result<ChildProcess> start(ChildOptions options);

  ChildProcess() = default;
  ChildProcess(ChildProcess&& other) noexcept { *this = std::move(other); }
  ChildProcess& operator=(ChildProcess&& other) noexcept;
  ~ChildProcess() { kill(); }

  /// Returns 0 if there is no child, or if its status has been returned.
  [[nodiscard]] pid_t pid() const { return pid_; }
  /// Does nothing if pid() is 0.
  void signal(int number) const;
  /// Makes the kernel kill the child first if memory runs out.
  void make_first_oom_victim() const;
  /// Returns the status if the child has ended. Returns nullopt while it runs, and if pid() is 0.
  [[nodiscard]] std::optional<ExitStatus> poll();
  /// Blocks until the child has ended. Requires that pid() is not 0.
  [[nodiscard]] ExitStatus wait();

 private:
  std::optional<ExitStatus> reap(int wait_flags);
  void kill();

  pid_t pid_ = 0;
  bool has_own_group_ = false;
};

/// Call directly before exec() in this process. Stops the sources of signals that a profiler or a preloaded library may
/// have set up, because they would outlast their handlers and kill the next program. That program starts with such
/// signals ignored, and can install its own handlers. SIGTERM, SIGINT and SIGHUP stay as they are, even if pending.
void prepare_for_exec();

/// Returns the null-terminated array that exec() takes. The result points into `words`.
[[nodiscard]] std::vector<char*> argv_of(std::vector<std::string>& words);

/// Returns the arguments of this process, without the program name.
[[nodiscard]] std::vector<std::string> own_arguments();

/// Makes the kernel kill this process first if memory runs out.
void become_first_oom_victim();

/// Calls become_first_oom_victim(), and makes this process die with its parent thread.
void become_expendable_child();

}  // namespace lockstep
