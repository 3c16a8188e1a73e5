// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Helpers for intercepting a handler's system calls on x86-64 (see CallTraps): they classify, describe and perform a
/// call. All functions except rewrite_vdso() are signal-safe.

#include <ucontext.h>

#include "replay/checks/call_log.hpp"

/// Marks a function that can interrupt a sanitizer's runtime, and so must not call that runtime.
#ifdef __clang__
#define LOCKSTEP_UNINSTRUMENTED [[clang::disable_sanitizer_instrumentation, gnu::no_sanitize_address]]
#else
#define LOCKSTEP_UNINSTRUMENTED [[gnu::no_sanitize_thread, gnu::no_sanitize_address]]
#endif

namespace lockstep {

/// Returns true for a call that manages memory, waits, or prints to stdout or stderr.
[[nodiscard]] bool is_harmless_system_call(long number, greg_t first_argument);
/// An intercepted system call is normally executed by the signal handler that caught it. Returns false if that is
/// unsafe, because the call uses the caller's stack, raises a signal, or creates a child that would inherit the
/// interception settings.
[[nodiscard]] bool can_run_in_signal_handler(long number);
[[nodiscard]] LoggedCall describe_system_call(long number);
/// Runs an intercepted system call on behalf of the interrupted thread. Reads the call's number and arguments from the
/// saved `registers`, and writes the result back to them.
void run_system_call(greg_t* registers);

/// Replaces each vDSO function with its system call. Does nothing if the kernel forbids writes to /proc/self/mem.
void rewrite_vdso();
/// Returns true if `address` is just after the syscall instruction in a function that rewrite_vdso() replaced.
[[nodiscard]] bool is_rewritten_vdso(std::uintptr_t address);

}  // namespace lockstep
