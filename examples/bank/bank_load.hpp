// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The requests that `bank bench` sends.

#include <lockstep/load_command.hpp>

#include <cstdint>

#include "bank.hpp"

namespace bank {

/// Generates a workload over 100,000 accounts: 50% deposits, 20% withdrawals and 30% transfers. The workload
/// "deposits" has only deposits, over 1,000 accounts.
inline void load(std::uint64_t index, lockstep::LoadCommand& command) {
  const bool only_deposits = command.is_workload("deposits");
  const std::uint64_t accounts = only_deposits ? 1'000 : 100'000;
  std::uint64_t random = index * 0x9E3779B97F4A7C15ULL;
  random = (random ^ random >> 31) * 0xBF58476D1CE4E5B9ULL;
  random ^= random >> 29;
  const std::uint64_t account = random % accounts;
  const auto amount = static_cast<std::int64_t>(1 + (random >> 20) % 1000);
  const auto branch = lockstep::ref<Branch>(account % branches);
  const std::uint64_t dice = (random >> 40) % 10;
  if (only_deposits || dice < 5) return command.ask<Deposit>(branch, account, amount);
  if (dice < 7) return command.ask<Withdraw>(branch, account, amount);
  command.ask<Transfer>(branch, account, (random >> 7) % accounts, amount);
}

/// Generates queries for the balances of the 100,000 accounts. The prime stride visits them out of order.
inline void load_balances(std::uint64_t index, lockstep::LoadCommand& command) {
  const std::uint64_t account = index * 7'919 % 100'000;
  command.ask<GetBalance>(lockstep::ref<Branch>(account % branches), account);
}

/// Generates a deposit of index + 1 in the branch index % branches. The totals then reveal a lost or repeated request.
inline void load_numbered(std::uint64_t index, lockstep::LoadCommand& command) {
  const std::uint64_t account = index % 100'000;
  command.ask<Deposit>(lockstep::ref<Branch>(account % branches), account, static_cast<std::int64_t>(index + 1));
}

}  // namespace bank
