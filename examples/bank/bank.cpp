// SPDX-License-Identifier: Apache-2.0
#include "bank.hpp"

#include <lockstep/run.hpp>

#include "bank_load.hpp"
#include "wallets.hpp"

namespace {

/// The workload "transactions" is for a node of the program `wallets`. This program has no transaction, which would
/// limit it to one executor.
void load(std::uint64_t index, lockstep::LoadCommand& command) {
  if (command.is_workload("balances")) return bank::load_balances(index, command);
  if (command.is_workload("numbered")) return bank::load_numbered(index, command);
  command.is_workload("transactions") ? wallets::load(index, command) : bank::load(index, command);
}

}  // namespace

int main(int argc, char** argv) {
  return lockstep::run<bank::Branch>(argc, argv, {.load = load});
}
