// SPDX-License-Identifier: Apache-2.0
/// The samples of docs/guides/exploring.md and docs/reference/sdk.md. samples_test.py compiles this file.

#include <lockstep/actor.hpp>
#include <lockstep/generator.hpp>
#include <lockstep/run.hpp>

#include "samples_generated.h"

using samples::Deposit;

struct Branch {
  static constexpr auto name = "bank.Branch";
  using Accepts = lockstep::Accepts<Deposit>;

  lockstep::Map<std::uint64_t, std::int64_t> accounts;
  std::int64_t net_deposits = 0;

  void on(const Deposit& m, lockstep::Context&) {
    accounts[m.account()] += m.amount();
    net_deposits += m.amount();
  }

  void invariants(lockstep::Invariants& check) const {
    for (const auto& [account, balance] : accounts)
      check("no balance is negative", balance >= 0, "account {} has {}", account, balance);
  }

  static void idle_invariants(lockstep::GlobalInvariants& check) {
    lockstep::Int128 held = 0, deposited = 0;
    check.for_each<Branch>([&](const Branch& branch) {
      deposited += branch.net_deposits;
      for (const auto& [account, balance] : branch.accounts) held += balance;
    });
    check("money is conserved", held == deposited, "the accounts hold {} of {}", held, deposited);
  }
};

void generate(lockstep::Generator& g) {
  const std::uint64_t account = g.earlier_number("account").value_or(g.below(64));
  g.send<Deposit>(lockstep::ref<Branch>(account % 16), {.account = account, .amount = g.between(1, 100)});
}

int main(int argc, char** argv) {
  return lockstep::run<Branch>(argc, argv, {.generate = generate});
}

int run_with_every_field(int argc, char** argv, decltype(lockstep::Program::load) load,
                         std::span<const lockstep::ProgramCommand> commands) {
  return lockstep::run<Branch>(
      argc, argv,
      {.load = load, .commands = commands, .release = 2, .retired_actors = {"bank.Audit"}, .generate = generate});
}
