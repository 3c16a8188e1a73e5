// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads integers, floats and binary data from JSON values. Thread-safe.

#include <cstdint>
#include <string>

#include "protocols/json/json_document.hpp"
#include "protocols/json/message_json.hpp"

namespace lockstep::fbs {

struct IntegerRange {
  std::int64_t min = 0;
  std::uint64_t max = 0;
};
[[nodiscard]] IntegerRange range_of(const Type& integer);

/// Parses a JSON value as an integer, bool or enum of `type`. A negative result is sign-extended to 64 bits.
[[nodiscard]] JsonResult<std::uint64_t> parse_integer(const Type& type, const JsonValue& in, JsonStyle style);
/// Returns a number that fits the floating-point `type`.
[[nodiscard]] JsonResult<double> parse_real(const Type& type, const JsonValue& in, JsonStyle style);
/// Decodes into `buffer` and returns a view of the result.
[[nodiscard]] JsonResult<std::string_view> parse_base64(const JsonValue& in, std::string& buffer);
/// Accepts a string or {"base64": "..."}. The result may refer to `buffer`.
[[nodiscard]] JsonResult<std::string_view> parse_string(const JsonValue& in, std::string& buffer);

}  // namespace lockstep::fbs
