// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "lockstep/application.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

void add_replay_gdb(cli::Command group, const Application& application);

}  // namespace lockstep
