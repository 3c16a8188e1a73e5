// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Conversions between JSON values and text. Use them instead of dump() and parse(), which are slow to compile.

#include <nlohmann/json.hpp>
#include <span>
#include <string>
#include <string_view>
#include <utility>

namespace lockstep {

/// Serialises `value` on one line. Invalid UTF-8, which paths may contain, becomes U+FFFD.
[[nodiscard]] std::string json_text(const nlohmann::json& value);

/// Like json_text(), for an object whose members keep their order.
[[nodiscard]] std::string json_object_text(std::span<const std::pair<std::string_view, nlohmann::json>> members);
[[nodiscard]] inline std::string json_object_text(
    std::initializer_list<std::pair<std::string_view, nlohmann::json>> members) {
  return json_object_text(std::span(members));
}

/// Wraps valid JSON text, which those functions copy unchanged. Parsing it would round decimals and 128-bit integers.
[[nodiscard]] nlohmann::json verbatim_json(std::string_view text);

/// Parses `text`. If it is invalid, is_discarded() is true for the result.
[[nodiscard]] nlohmann::json parse_json(std::string_view text);

/// Parses `text`, which lockstep itself has written. Throws nlohmann::json::parse_error if it is invalid.
[[nodiscard]] nlohmann::json parse_json_or_throw(std::string_view text);

/// Parses a file. If it is unreadable or invalid, is_discarded() is true for the result.
[[nodiscard]] nlohmann::json parse_json_file(const std::string& path);

}  // namespace lockstep
