// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "lockstep/application.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

/// Adds the query and send commands.
void add_message_commands(cli::Command parent, const Application& application);

}  // namespace lockstep
