// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "lockstep/application.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

/// Adds `state show` and `state diff`. If `application` is null, they cannot replay and so read only snapshots.
void add_state(cli::Command parent, const Application* application);

}  // namespace lockstep
