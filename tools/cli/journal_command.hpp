// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "lockstep/application.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

void add_journal(cli::Command parent, const Application* application);

/// These functions register the subcommands of `lockstep journal`. Called by add_journal().
void add_journal_dump(cli::Command parent);
void add_journal_cut(cli::Command parent, const Application* application);
void add_journal_repair(cli::Command parent);

}  // namespace lockstep
