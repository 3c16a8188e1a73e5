// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The parts of the help texts that must agree across commands.

#include "tools/cli/parser.hpp"

namespace lockstep {

/// Names the value of each flag, and adds the examples. Call it after adding the commands.
void complete_help(cli::Parser& parser);

}  // namespace lockstep
