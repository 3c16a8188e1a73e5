// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "lockstep/application.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

/// Adds the `upgrade` command. `application` is null in the standalone `lockstep` tool, which has no actor code.
void add_upgrade(cli::Command parent, const Application* application);

}  // namespace lockstep
