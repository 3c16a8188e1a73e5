// SPDX-License-Identifier: Apache-2.0
#include <lockstep/run.hpp>

#include "subscriber.hpp"

int main(int argc, char** argv) {
  return lockstep::run<tatp::Directory, tatp::Subscriber>(argc, argv, {.release = TATP_RELEASE});
}
