// SPDX-License-Identifier: Apache-2.0
#include "regions.hpp"

#include <lockstep/run.hpp>

int main(int argc, char** argv) {
  return lockstep::run<regions::Branch, regions::Link>(argc, argv);
}
