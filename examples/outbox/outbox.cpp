// SPDX-License-Identifier: Apache-2.0
#include "outbox.hpp"

#include <lockstep/run.hpp>

int main(int argc, char** argv) {
  return lockstep::run<shop::Payments>(argc, argv);
}
