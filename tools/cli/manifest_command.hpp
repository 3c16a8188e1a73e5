// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "lockstep/application.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

/// Adds the `manifest` commands. `application` is null in the lockstep tool, which has no actor code.
void add_manifest(cli::Command parent, const Application* application);

}  // namespace lockstep
