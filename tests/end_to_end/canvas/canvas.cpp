// SPDX-License-Identifier: Apache-2.0
#include "protocols/json/testing/canvas.hpp"

#include "lockstep/run.hpp"

int main(int argc, char** argv) {
  return lockstep::run<lockstep::drawing::Canvas>(argc, argv);
}
