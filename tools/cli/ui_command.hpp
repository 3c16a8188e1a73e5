// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "lockstep/application.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

/// Adds the `ui` command. If `application` is null, the command can only print the URL of a running node's web console.
void add_ui(cli::Command parent, const Application* application);

}  // namespace lockstep
