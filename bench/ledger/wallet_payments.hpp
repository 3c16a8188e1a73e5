// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The ledger's payments as requests to the example `wallets`, which has an actor for each account.

#include <cstdint>

#include "examples/ledger/random_payment.hpp"
#include "lockstep/load_command.hpp"
#include "wallets.hpp"

namespace lockstep::bench {

/// Large enough that no payment is refused.
inline constexpr std::uint32_t opening_balance = 1'000'000'000;

/// The first ledger::load_accounts requests fund the wallets. Each later one is a payment.
inline void fund_then_pay(std::uint64_t index, LoadCommand& command) {
  if (index < ledger::load_accounts) return command.ask<wallets::Deposit>(ref<wallets::Wallet>(index), opening_balance);
  const auto [from, to, amount] = ledger::random_payment(index - ledger::load_accounts);
  command.ask<wallets::Pay>(ref<wallets::Wallet>(from), to, amount);
}

}  // namespace lockstep::bench
