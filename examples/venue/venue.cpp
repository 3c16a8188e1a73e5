// SPDX-License-Identifier: Apache-2.0
#include "venue.hpp"

#include <lockstep/run.hpp>

int main(int argc, char** argv) {
  return lockstep::run<venue::Book, venue::Account>(argc, argv);
}
