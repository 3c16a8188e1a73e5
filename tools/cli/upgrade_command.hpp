// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "lockstep/application.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

/// `application` is null in the `lockstep` tool.
void add_upgrade(cli::Command parent, const Application* application);

}  // namespace lockstep
