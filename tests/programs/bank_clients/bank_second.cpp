// SPDX-License-Identifier: Apache-2.0
// Release 2 of the bank example, to which client_scenario_test.py upgrades its cluster.
#include <lockstep/run.hpp>

#include "bank.hpp"

int main(int argc, char** argv) {
  return lockstep::run<bank::Branch>(argc, argv, {.release = 2});
}
