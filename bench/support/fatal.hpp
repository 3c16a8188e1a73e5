// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Fatal errors. A benchmark exits with status 1 on any failure, so it never reports results of a failed run.

#include <fmt/format.h>

#include <cstdio>
#include <cstdlib>
#include <string>
#include <type_traits>
#include <utility>

#include "base/error.hpp"

namespace lockstep::bench {

[[noreturn]] inline void fatal(const std::string& what) {
  fmt::print(stderr, "bench: {}\n", what);
  std::exit(1);
}

/// Returns the value, or prints the error and exits.
template <class T>
T or_exit(Result<T> result) {
  if (!result) fatal(result.error().message);
  if constexpr (!std::is_void_v<T>) return std::move(*result);
}

}  // namespace lockstep::bench
