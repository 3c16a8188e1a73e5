// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The requests that `ledger bench` sends.

#include <lockstep/load_command.hpp>

#include <array>
#include <cstdint>
#include <vector>

#include "ledger.hpp"
#include "random_payment.hpp"

namespace ledger {

inline constexpr std::uint32_t euro = 978;  // ISO 4217.
/// The number of requests of ask_to_open() that open all accounts.
inline constexpr std::uint64_t open_requests = 100;

inline void ask_to_open(std::uint64_t index, lockstep::LoadCommand& command) {
  constexpr std::uint64_t batch = load_accounts / open_requests;
  std::vector<NewAccount> accounts;
  accounts.reserve(batch);
  for (std::uint64_t number = index * batch; number != (index + 1) * batch; ++number)
    accounts.emplace_back(Wide(0, number % load_accounts), euro, Overdraft::Allowed, std::array<std::uint64_t, 8>{});
  command.ask<Open>(lockstep::ref<Ledger>(0), accounts);
}

/// Asks for `batch` transfers with ascending IDs, whose high half is `run`.
inline void ask_to_post(std::uint64_t run, std::uint64_t batch, std::uint64_t index, lockstep::LoadCommand& command) {
  thread_local std::vector<Transfer> transfers;
  transfers.clear();
  for (std::uint64_t number = index * batch; number != (index + 1) * batch; ++number) {
    const auto [from, to, amount] = random_payment(number);
    const std::array<std::uint64_t, 8> user_data{number * 3, number * 5, number * 7};
    transfers.emplace_back(Wide(run, number), Wide(0, from), Wide(0, to), amount, euro, user_data);
  }
  command.ask<Post>(lockstep::ref<Ledger>(0), transfers);
}

}  // namespace ledger
