// SPDX-License-Identifier: Apache-2.0
#include "bank.hpp"

#include <lockstep/run.hpp>

#include "bank_load.hpp"

int main(int argc, char** argv) {
  return lockstep::run<bank::Branch>(argc, argv, {.load = bank::load});
}
