// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Test assertions on results. A failure reports the caller's file and line.

#include <doctest/doctest.h>

#include <source_location>
#include <string>
#include <string_view>
#include <utility>

namespace lockstep {

/// Returns the value of a Result or std::optional. Ends the test case if there is none.
template <class R>
typename R::value_type must(R result, std::source_location caller = std::source_location::current()) {
  INFO(std::string(caller.file_name()), ":", caller.line());
  if constexpr (requires { result.error().message; }) {
    if (!result) FAIL(result.error().message);
  }
  REQUIRE(result.has_value());
  return std::move(*result);
}

/// Returns the error of `result`. Ends the test case if there is none.
auto must_fail(const auto& result, std::source_location caller = std::source_location::current()) {
  INFO(std::string(caller.file_name()), ":", caller.line());
  REQUIRE_FALSE(result.has_value());
  return result.error();
}

/// Checks that `result` failed with `code` and a message that contains `text`.
void check_error(const auto& result, auto code, std::string_view text = {},
                 std::source_location caller = std::source_location::current()) {
  const auto error = must_fail(result, caller);
  INFO(std::string(caller.file_name()), ":", caller.line(), ": ", error.message);
  CHECK(error.code == code);
  CHECK(error.message.contains(text));
}

}  // namespace lockstep
