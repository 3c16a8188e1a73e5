// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "lockstep/run.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

void add_bench(cli::Command parent, const Program& program);

}  // namespace lockstep
