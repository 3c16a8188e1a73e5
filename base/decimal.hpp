// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Strict parsing and formatting of decimal integers.

#include <charconv>
#include <concepts>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>

namespace lockstep {

/// Parses all of `text` as digits, with an optional '-' for signed types. Returns nullopt on other characters, on
/// overflow, or on a leading zero, which could be mistaken for octal.
template <std::integral Number>
[[nodiscard]] std::optional<Number> parse_decimal(std::string_view text) {
  Number number = 0;
  const char* const end = std::to_address(text.end());
  const auto [rest, error] = std::from_chars(std::to_address(text.begin()), end, number);
  if (error != std::errc{} || rest != end) return std::nullopt;
  const bool leading_zero = text != "0" && (text.starts_with('0') || text.starts_with("-0"));
  return leading_zero ? std::nullopt : std::optional(number);
}

/// Formats 1234567 as "1,234,567".
[[nodiscard]] inline std::string with_separators(std::uint64_t number) {
  std::string digits = std::to_string(number);
  for (std::size_t at = digits.size(); at > 3; at -= 3) digits.insert(at - 3, 1, ',');
  return digits;
}

/// Formats a count and its noun: "1 batch", "1,024 batches".
[[nodiscard]] inline std::string pluralize(std::uint64_t count, std::string_view noun) {
  const char* const plural = noun.ends_with("ch") ? "es" : "s";
  return with_separators(count).append(" ").append(noun).append(count == 1 ? "" : plural);
}

}  // namespace lockstep
