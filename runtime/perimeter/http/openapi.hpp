// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string>

#include "lockstep/application.hpp"

namespace lockstep::http {

/// Returns the OpenAPI 3.1 description of the application's HTTP interface, as JSON. Thread-safe.
[[nodiscard]] std::string openapi_document(const Application& application);

}  // namespace lockstep::http
