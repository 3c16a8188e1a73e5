// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The commands that compare replays in child processes: `replay verify --matrix` and `replay diff`.

#include "replay/variation/matrix.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

ExitCode matrix_command(const Application& application, const std::string& data, MatrixOptions options, bool json);

/// Registers `replay diff` and the internal command `replay stream`, which runs one replay in a child process.
void add_replay_diff(cli::Command group, const Application& application);

}  // namespace lockstep
