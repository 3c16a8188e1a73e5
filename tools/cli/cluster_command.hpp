// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "tools/cli/parser.hpp"

namespace lockstep {

void add_cluster(cli::Command parent);

/// These functions register the subcommands of `lockstep cluster`. Called by add_cluster().
void add_cluster_changes(cli::Command parent);
void add_cluster_unfence(cli::Command parent);
void add_force_reconfigure(cli::Command parent);

}  // namespace lockstep
