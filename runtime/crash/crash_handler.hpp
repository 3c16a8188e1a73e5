// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Handles fatal signals, calls to abort() or exit(), and watchdog timeouts in user code.
///
/// A null dereference, a failed assert(), abort() or exit() has damaged no memory, so it becomes a trap (see
/// TrapLanding and host_faults.hpp). A query that fails in another way is abandoned too, because it has changed no
/// state. Any other failure is recorded in the CrashFile and logged with a backtrace, and then ends the process. The
/// crash is attributed only to the handler call on the failing thread. A signal from another process is not attributed
/// to any handler call. If the node's files are gone, its memory may hold the only state, so the handler is undone and
/// the process goes on.
///
/// Neither the jump nor the log message is safe while the thread holds a lock of the C library. If a timeout or a stack
/// overflow interrupts a library call, the signal handler therefore lets that call return first.

#include <fmt/format.h>
#include <setjmp.h>

#include <csignal>
#include <cstdint>
#include <ctime>
#include <string>

#include "actors/src/trap_landing.hpp"
#include "lockstep/application.hpp"
#include "lockstep/detail/delivery.hpp"
#include "runtime/crash/backtrace.hpp"
#include "runtime/crash/crash_record.hpp"

namespace lockstep {

class InvocationMonitor;

/// The watchdog sends this signal to a thread that has exceeded its time limit. Debuggers do not stop for it.
inline constexpr int timeout_signal = SIGURG;

/// The state that an executor shares with the signal handlers on its thread.
struct CrashContext {
  const Application* application = nullptr;
  CrashMarker* marker = nullptr;
  const Delivery* const* delivery = nullptr;  ///< Points to the address of the running handler's message. May be null.
  CrashFile* file = nullptr;                  ///< May be null.
  const BatchHeader* batch = nullptr;         ///< The running batch.
  sigjmp_buf* recovery = nullptr;  ///< Where to continue after a failure. If null, a failure ends the process.
  /// Counts the timeout signals that were ignored because the code was in a section that must not be interrupted.
  int postponements = 0;
  InvocationMonitor* monitor = nullptr;  ///< The owner of this context. May be null.
  bool has_wrong_object = false;  ///< The rebuild of a hosted object has differed, which may make any handler crash.

  // Set by the signal handler. The executor resets `signal` and `cause` after it recovers from a failed query.
  int signal = 0;
  const char* cause = nullptr;   ///< A string literal, such as "stack overflow".
  bool is_heap_suspect = false;  ///< The thread failed inside the allocator, which may still be locked.
  Backtrace backtrace = {};
};

/// Set while this thread runs user code.
inline constinit thread_local CrashContext* active_crash_context = nullptr;

/// Returns one of the delivery_kinds.
[[nodiscard]] inline std::uint8_t kind_of(const Delivery& delivery) {
  if (delivery.is_outcome()) return delivery_kinds::outcome;
  if (delivery.is_timer() || delivery.is_upgrade()) return delivery_kinds::timer;
  if (delivery.sender.type == 0) return delivery_kinds::request;
  return delivery.role == MessageRole::call ? delivery_kinds::call : delivery_kinds::send;
}

/// Returns true for a request or a call. Only their senders are told if the handler fails.
[[nodiscard]] inline bool notifies_sender(const Delivery& delivery) {
  return (kind_of(delivery) & (delivery_kinds::request | delivery_kinds::call)) != 0;
}

/// Identifies a message by its sender, receiver and cause, none of which a skip changes. Never returns 0. Does not read
/// the payload, which a crashed handler may have overwritten.
[[nodiscard]] std::uint64_t delivery_digest(const Delivery& delivery);

/// Blames the running handler for a crash, and stores that crash. Safe in a signal handler.
Crash record_crash(CrashContext& context);

/// Installs the signal handlers for the process, unless they are in place. A test framework may have replaced them.
/// Signals outside user code go to the previous handlers. Thread-safe.
void catch_faults();

/// Calls catch_faults(), and lets the calling thread report a crash in user code before a test framework handles it.
void catch_faults_in_test();

/// Calls catch_faults(), and enables the handling of all other crashes. Thread-safe.
void install_crash_handler();

/// Sets the function with which end_after_crash() starts the process again. It must be safe in a signal handler, and
/// returns if it does nothing. Null removes it. Thread-safe.
void set_crash_restart(void (*restart)());

/// Ends a process that user code has damaged. Restarts it if it can, and otherwise raises `signal`. Safe in a signal
/// handler.
[[noreturn]] void end_after_crash(int signal);

struct PreparedThread {
  std::int32_t id = 0;  ///< The kernel's ID.
  clockid_t cpu_clock = 0;
};
/// Gives the calling thread a signal stack. Does nothing and returns zeros if install_crash_handler() has not been
/// called. Only the first call on a thread makes system calls.
PreparedThread prepare_thread_for_crashes();

/// Formats an invocation, as in "invocation 812.5.1 (timer bank.Accrue to bank.Branch/3)". Allocates only if the text
/// exceeds the buffer's 500 inline bytes. `invocation` has only the hash of a string key, so such a key is shown only
/// if it is passed as `string_key`.
[[nodiscard]] fmt::memory_buffer describe_invocation(const Application& application, const InvocationInfo& invocation,
                                                     bool shows_key = true, const StringKey& string_key = {});

/// Returns the alert for a skip.
[[nodiscard]] std::string describe_skip(const Application& application, const Skip& skip, bool shows_key);

}  // namespace lockstep
