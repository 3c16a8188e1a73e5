// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Strict parsing of decimal integers, and formatting of numbers and lists. All functions are pure.

#include <fmt/format.h>

#include <algorithm>
#include <charconv>
#include <concepts>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <system_error>

#include "lockstep/detail/format_text.hpp"

namespace lockstep {

// Text from clients. A *control character* could end a line or command a terminal: U+0000 to U+001F, U+007F to U+009F,
// U+2028 and U+2029.

struct Utf8Char {
  std::string_view bytes;
  int code = -1;  ///< The code point, or -1 for one byte that is not valid UTF-8 (RFC 3629).

  /// Also true for an invalid byte, which a terminal may take for a control character.
  [[nodiscard]] bool is_control() const {
    return code < 0x20 || (code >= 0x7F && code < 0xA0) || code == 0x2028 || code == 0x2029;
  }
};
/// Removes and returns the first character of `text`, which must not be empty.
[[nodiscard]] Utf8Char take_char(std::string_view& text);
[[nodiscard]] bool is_utf8(std::string_view text);
/// Appends `character`, which must be below U+10000, as `\uXXXX`. An invalid byte becomes U+FFFD.
void append_escape(std::string& out, const Utf8Char& character);
/// Writes each control character except newline and tab as `\uXXXX`. Valid JSON keeps its meaning.
[[nodiscard]] std::string escape_controls(std::string_view text);
/// Overwrites each control character with spaces.
void blank_controls(std::span<char> text);

/// Shortens each quoted string of more than 256 bytes in `text`, which is from StateView::text(). Keeps the part in
/// which `text` first differs from `other`, or else the start: `"abc" (bytes 40 to 87 of 12288)`.
[[nodiscard]] std::string excerpt_strings(std::string_view text, std::string_view other = {});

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

/// Returns "Branch" for the name "bank.Branch".
[[nodiscard]] inline std::string_view without_namespace(std::string_view name) {
  return name.substr(name.rfind('.') + 1);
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

/// Formats `project(item)` for each item, with `separator` between the results.
template <class Range, class Project = std::identity>
[[nodiscard]] std::string join(const Range& items, std::string_view separator, Project project = {}) {
  std::string text;
  std::string_view before = "";
  for (const auto& item : items) {
    text += fmt::format("{}{}", before, std::invoke(project, item));
    before = separator;
  }
  return text;
}

/// Returns two lower-case hexadecimal digits per byte.
template <class Range>
[[nodiscard]] std::string hex_bytes(const Range& bytes) {
  return join(bytes, "", [](auto byte) { return fmt::format("{:02x}", static_cast<unsigned char>(byte)); });
}

// Use these functions instead of fmt::format_to(), which compiles all of fmt's formatting code in each source.

void vappend_formatted(fmt::memory_buffer& text, fmt::string_view format, fmt::format_args args);

template <class... Args>
void append_formatted(fmt::memory_buffer& text, fmt::format_string<const Args&...> format, const Args&... args) {
  vappend_formatted(text, detail::format_text(format), fmt::make_format_args(args...));
}

/// Quotes a word for the shell, if necessary.
[[nodiscard]] std::string shell_word(std::string_view word);

/// Writes as much of the text as fits, and returns the size of the whole text. Does not allocate.
std::size_t vformat_into(std::span<char> buffer, fmt::string_view format, fmt::format_args args);

/// Writes as much of the text as fits, and a terminating null. `buffer` must not be empty. Does not allocate.
template <class... Args>
void format_c_string(std::span<char> buffer, fmt::format_string<const Args&...> format, const Args&... args) {
  const std::span<char> room = buffer.first(buffer.size() - 1);
  const std::size_t bytes = vformat_into(room, detail::format_text(format), fmt::make_format_args(args...));
  buffer[std::min(bytes, room.size())] = '\0';
}

}  // namespace lockstep
