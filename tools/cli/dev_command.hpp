// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "lockstep/run.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

void add_dev(cli::Command parent, const Application& application, const Program& program);

}  // namespace lockstep
