// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The calls through which one invocation could observe something other than its input. Used by one thread and by the
/// signal handlers on that thread. Never allocates.

#include <array>
#include <cstdint>
#include <span>

namespace lockstep {

enum class CallKind : std::uint8_t { clock, entropy, environment, file, thread, system };

struct LoggedCall {
  CallKind kind = CallKind::system;
  const char* name = nullptr;              ///< Null for a system call that is known only by its number.
  long number = 0;                         ///< The system call number, if any.
  std::array<std::uintptr_t, 64> stack{};  ///< An address in each calling instruction, innermost first; then zeros.
};

class CallLog {
 public:
  /// Starts an empty log for the calling thread.
  void start();
  /// Returns the calls since start(). Repeated calls with the same stack appear once.
  std::span<const LoggedCall> stop();

  /// Adds `call` to the thread's log, if one is started. Its stack begins with the frame that resumes at `resume_at`.
  static void add(LoggedCall call, std::uintptr_t resume_at);

 private:
  std::array<LoggedCall, 64> calls_;
  std::size_t count_ = 0;
};

/// Makes some library functions add themselves to the log. CallTraps cannot see those that make no system call, such as
/// std::random_device. The others are listed for hosts without CallTraps. Thread-safe and permanent.
void log_library_calls();

}  // namespace lockstep
