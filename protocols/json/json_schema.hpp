// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Generates JSON Schema 2020-12 for messages as the HTTP interface encodes them (JsonStyle::web). Each "$ref" points
/// into the `components` section of an OpenAPI document. Thread-safe.

#include <nlohmann/json.hpp>
#include <string>

#include "lockstep/detail/message_types.hpp"

namespace lockstep::fbs {

[[nodiscard]] nlohmann::json schema_reference(const std::string& name);
[[nodiscard]] nlohmann::json json_schema(const Field& field);
[[nodiscard]] nlohmann::json json_schema(const Object& object);

}  // namespace lockstep::fbs
