// SPDX-License-Identifier: Apache-2.0
#pragma once

/// While a CallTraps exists, these events on its thread raise a signal, which adds them to the thread's CallLog:
///
///  * A system call, through Syscall User Dispatch (https://docs.kernel.org/admin-guide/syscall-user-dispatch.html).
///    Calls that manage memory, wait, or write to stdout or stderr are not logged.
///  * A call into the vDSO, whose functions are permanently rewritten to make system calls.
///  * The rdtsc instruction, through PR_SET_TSC.
///  * A read of `environ`, which points to a protected copy. This requires that the process has never started a thread,
///    because a thread that blocks SIGSEGV would die in getenv().
///
/// The event then completes normally. Other faults go to the previous signal handlers. A thread can have one CallTraps
/// at a time. Construction costs about ten system calls, and arm() usually costs none.

#include <csignal>
#include <string_view>

namespace lockstep {

class CallTraps {
 public:
  /// Prepares this thread to intercept system calls, rdtsc and reads of `environ`. Does nothing if this process cannot
  /// intercept them; see why_unavailable().
  CallTraps();
  ~CallTraps();
  CallTraps(const CallTraps&) = delete;
  CallTraps& operator=(const CallTraps&) = delete;

  /// Returns why this process cannot intercept system calls, or an empty string if it can. Thread-safe.
  [[nodiscard]] static std::string_view why_unavailable();

  /// arm() starts the interception and disarm() stops it. Call them before and after user code. They do nothing if the
  /// thread has no CallTraps.
  static void arm();
  static void disarm();

 private:
  [[maybe_unused]] sigset_t previous_mask_{};
};

}  // namespace lockstep
