// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <fmt/format.h>

namespace lockstep::detail {

/// Returns the text of a fmt::format_string. fmt 9 has only the conversion, which fmt 12 deprecates.
[[nodiscard]] fmt::string_view format_text(const auto& format) {
#if FMT_VERSION >= 100000
  return format.get();
#else
  return format;
#endif
}

}  // namespace lockstep::detail
