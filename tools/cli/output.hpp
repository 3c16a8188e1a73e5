// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Commands print results to stdout, and errors and progress to stderr. A failed write to stdout throws
/// std::system_error; flush_stdout() detects lost buffered output. A closed pipe terminates the process with SIGPIPE.
/// Single-threaded.

#include <nlohmann/json_fwd.hpp>

#include "base/error.hpp"
#include "tools/cli/exit_code.hpp"

namespace lockstep {

/// Prints one line. Invalid UTF-8 becomes U+FFFD.
void print_json_line(const nlohmann::json& value);

/// Prints an error to stderr and returns its exit code.
ExitCode report(const Error& error);
/// Returns the exit code of a command's result, and prints its error if it has one.
ExitCode conclude(const Result<ExitCode>& result);
ExitCode conclude(const Result<void>& result);

/// Builds the error for a failed write. `error` is an errno, or 0 if unknown.
[[nodiscard]] Error stdout_error(int error);

/// Flushes stdout and fails if any output was lost.
[[nodiscard]] Result<void> flush_stdout();

/// Opens /dev/null in place of a closed stdin, stdout or stderr. Otherwise a journal file could get that descriptor and
/// receive printed output. The replacement for stdout is read-only, so writes to it still fail.
void hold_standard_descriptors();

}  // namespace lockstep
