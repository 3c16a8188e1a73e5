// SPDX-License-Identifier: Apache-2.0
#include <lockstep/run.hpp>

#include "room.hpp"

int main(int argc, char** argv) {
  return lockstep::run<game::Room>(argc, argv);
}
