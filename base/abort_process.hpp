// SPDX-License-Identifier: Apache-2.0
#pragma once

/// In a handler, abort() is a trap, which every member must have. lockstep itself aborts for reasons of one host, so it
/// uses abort_process() instead. tests/layers_test.py enforces that.

namespace lockstep {

/// Raises SIGABRT as the C library's abort() does, and never traps. Safe in a signal handler.
[[noreturn, gnu::cold]] void abort_process() noexcept;

}  // namespace lockstep
