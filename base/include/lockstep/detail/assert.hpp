// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LOCKSTEP_ASSERT(condition, cause) prints the cause, location and a backtrace, then aborts. It is enabled in all
/// builds. Use it only for programming errors; return an Error for invalid external input. Thread-safe.

namespace lockstep {

[[noreturn, gnu::cold]] void assertion_failed(const char* condition, const char* cause, const char* file, int line);

}  // namespace lockstep

#define LOCKSTEP_ASSERT(condition, cause)              \
  (static_cast<bool>(condition) ? static_cast<void>(0) \
                                : ::lockstep::assertion_failed(#condition, cause, __FILE__, __LINE__))
