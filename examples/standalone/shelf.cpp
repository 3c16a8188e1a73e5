// SPDX-License-Identifier: Apache-2.0
// Server entry point. Run `./shelf --help` for usage.
#include "shelf.hpp"

#include <lockstep/run.hpp>

int main(int argc, char** argv) {
  return lockstep::run<shelf::Shelf>(argc, argv);
}
