// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "lockstep/application.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

/// Adds the subscribe command.
void add_subscribe(cli::Command parent, const Application& application);

}  // namespace lockstep
