// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/commands.hpp"

int main(int argc, char** argv) {
  return lockstep::run_command_line(nullptr, {}, argc, argv);
}
