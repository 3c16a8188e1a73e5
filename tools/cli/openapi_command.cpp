// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/openapi_command.hpp"

#include <fmt/format.h>

#include "runtime/perimeter/http/openapi.hpp"

namespace lockstep {

void add_openapi(cli::Command parent, const Application& application) {
  parent.add("openapi", "Print the OpenAPI document of the HTTP interface, as JSON", [&application] {
    fmt::print("{}\n", http::openapi_document(application));
    return ExitCode::success;
  });
}

}  // namespace lockstep
