// SPDX-License-Identifier: Apache-2.0
#pragma once

/// json_text() serialises a JSON value on one line. It replaces invalid UTF-8, which paths may contain, with U+FFFD
/// instead of throwing.

#include <nlohmann/json.hpp>
#include <string>

namespace lockstep {

template <class Json>
[[nodiscard]] std::string json_text(const Json& value) {
  return value.dump(-1, ' ', false, Json::error_handler_t::replace);
}

}  // namespace lockstep
