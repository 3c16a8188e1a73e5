// SPDX-License-Identifier: Apache-2.0
#include <lockstep/run.hpp>

#include "tools/cli/command_line.hpp"

namespace lockstep {

int run_program(const Application& application, const Program& program, int argc, char** argv) {
  const Application released = application.as_release(program.release, program.retired_actors);
  return run_command_line(&released, program, argc, argv);
}

}  // namespace lockstep
