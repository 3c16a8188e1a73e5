// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Running out of host memory or address space aborts the process. Failing only the handler would not be deterministic.

#include <cstdlib>
#include <utility>

#include "base/error.hpp"
#include "base/log.hpp"

namespace lockstep {

/// Returns the value, or logs the error and aborts. Thread-safe.
template <class T>
[[nodiscard]] T or_abort(Result<T> result) {
  if (!result) {
    log(LogLevel::error, "executor", "{}", result.error().message);
    std::abort();
  }
  return *std::move(result);
}

}  // namespace lockstep
