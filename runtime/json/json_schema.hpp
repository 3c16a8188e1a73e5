// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Describes the web style of message_json.hpp in JSON Schema 2020-12. References point into the components of an
/// OpenAPI document. Thread-safe.

#include <nlohmann/json.hpp>
#include <string>

#include "lockstep/detail/message_types.hpp"

namespace lockstep::fbs {

[[nodiscard]] nlohmann::json schema_reference(const std::string& name);
[[nodiscard]] nlohmann::json json_schema(const Field& field);
[[nodiscard]] nlohmann::json json_schema(const Object& object);

}  // namespace lockstep::fbs
