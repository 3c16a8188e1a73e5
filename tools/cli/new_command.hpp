// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "tools/cli/parser.hpp"

namespace lockstep {

void add_new(cli::Command parent);

}  // namespace lockstep
