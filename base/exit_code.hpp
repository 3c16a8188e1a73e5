// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Process exit codes. Scripts depend on them, so their meanings must not change.

#include "base/error.hpp"

namespace lockstep {

enum class ExitCode : int {
  success = 0,       ///< Any compared states are equal.
  different = 1,     ///< States differ.
  usage = 2,         ///< Invalid flag, range or configuration.
  corrupt = 3,       ///< Corrupt journal or snapshot.
  incompatible = 4,  ///< Different build or cluster, or a newer format.
  incomplete = 5,    ///< The comparison or operation did not complete.
  system_error = 7,  ///< An operation on a port, file or lock failed.
};

[[nodiscard]] constexpr ExitCode exit_code_of(ErrorCode code) {
  switch (code) {
    case ErrorCode::usage:
      return ExitCode::usage;
    case ErrorCode::corrupt:
    case ErrorCode::ambiguous:
      return ExitCode::corrupt;
    case ErrorCode::incompatible:
      return ExitCode::incompatible;
    case ErrorCode::diverged:
      return ExitCode::different;
    case ErrorCode::incomplete:
      return ExitCode::incomplete;
    case ErrorCode::io:
    case ErrorCode::busy:
    case ErrorCode::full:
    case ErrorCode::unsupported:
      return ExitCode::system_error;
  }
  return ExitCode::system_error;
}

}  // namespace lockstep
