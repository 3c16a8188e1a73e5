// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "lockstep/application.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

/// Without an application, the command only prints the address of a node's console.
void add_ui(cli::Command parent, const Application* application);

}  // namespace lockstep
