// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The command line of lockstep programs and the standalone `lockstep` tool. Each *_command.cpp declares and implements
/// its own commands; command_line.cpp lists them.

#include "lockstep/application.hpp"
#include "lockstep/run.hpp"

namespace lockstep {

/// Runs the command and returns its exit code. `application` is null for the standalone tool.
[[nodiscard]] int run_command_line(const Application* application, const Program& program, int argc, char** argv);

}  // namespace lockstep
