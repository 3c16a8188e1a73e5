// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "tools/cli/parser.hpp"

namespace lockstep {

void add_hash(cli::Command parent);
void add_hash_list(cli::Command group);

}  // namespace lockstep
