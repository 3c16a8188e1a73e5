// SPDX-License-Identifier: Apache-2.0
#include "wallets.hpp"

#include <lockstep/run.hpp>

int main(int argc, char** argv) {
  return lockstep::run<wallets::Wallet>(argc, argv, {.load = wallets::load});
}
