// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <fmt/format.h>

#include <functional>
#include <string>
#include <string_view>

namespace lockstep {

/// Formats `project(item)` for each item, with `separator` between the results. Use this function instead of
/// fmt::join(), which causes a false -Wstringop-overflow in g++ 12.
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

}  // namespace lockstep
