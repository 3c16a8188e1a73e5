// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string>
#include <string_view>

#include "lockstep/application.hpp"

namespace lockstep::http {

/// Percent-encodes a name for one segment of a URL path.
[[nodiscard]] std::string escape_segment(std::string_view name);

/// Returns the OpenAPI 3.1 description of the application's HTTP interface, as JSON. Thread-safe.
[[nodiscard]] std::string openapi_document(const Application& application);

}  // namespace lockstep::http
