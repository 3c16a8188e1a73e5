// SPDX-License-Identifier: Apache-2.0
#include "ledger.hpp"

#include <lockstep/run.hpp>

#include <cstdlib>

namespace {

using Branch = ledger::Branch<LEDGER_RELEASE>;

/// Deposits 100 cents in each of 16 accounts in turn. With LEDGER_FILL=N, each request adds N accounts instead.
void load(std::uint64_t index, lockstep::LoadCommand& command) {
  static const char* const fill = std::getenv("LEDGER_FILL");
  const std::uint64_t account = index % ledger::branches;
  const auto branch = lockstep::ref<Branch>(account);
  if (fill == nullptr) return command.ask<ledger::Deposit>(branch, account, 100);
  command.ask<ledger::Fill>(branch, static_cast<std::uint32_t>(std::strtoul(fill, nullptr, 10)));
}

}  // namespace

int main(int argc, char** argv) {
  lockstep::Program program{.load = load};
  program.release = LEDGER_RELEASE;
  return lockstep::run<Branch>(argc, argv, program);
}
