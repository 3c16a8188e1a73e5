// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Tells a fault of the host from a fault of the handler. Another member may not have the first kind, so it must never
/// become a trap.
///
///     The fault                                        How it stays a crash
///     LOCKSTEP_ASSERT, or no memory for actor state    They call abort_process().
///     The C library finds a corrupt heap               It calls its own abort(), which no program can override.
///     malloc() or mmap() fails                         has_allocation_failed(), unless errno is overwritten
///     operator new fails                               has_allocation_failed(), even if errno is overwritten
///     A library throws std::bad_alloc                  is_handling_bad_alloc()
///     Another allocator or the unwinder aborts         is_in_runtime_library()
///     A signal handler aborts or exits                 is_in_signal_handler()
///
/// Each function describes the calling thread.

namespace lockstep {

/// Installs a new-handler, which calls the previous one. Call before a new executor runs user code. Thread-safe.
void watch_allocations();

/// Returns true if an allocation has failed in the running invocation. Safe in a signal handler.
[[nodiscard]] bool has_allocation_failed();

/// Returns true if the current exception reports a lack of memory.
[[nodiscard]] bool is_handling_bad_alloc();

/// Returns true if `code` is in the shared library of the allocator, of the unwinder or of a sanitizer.
[[nodiscard]] bool is_in_runtime_library(const void* code);

[[nodiscard]] bool is_in_signal_handler();

}  // namespace lockstep
