// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The payments of `ledger bench`. The benchmarks send the same ones to the other designs that they compare.

#include <cstdint>

namespace ledger {

inline constexpr std::uint64_t load_accounts = 100'000;

struct Payment {
  std::uint64_t from;
  std::uint64_t to;
  std::uint32_t amount;
};

/// Returns a payment of 1 to 1,000 between two different accounts. It depends only on `number`.
constexpr Payment random_payment(std::uint64_t number) {
  std::uint64_t random = number * 0x9E3779B97F4A7C15ULL;
  random = (random ^ random >> 31U) * 0xBF58476D1CE4E5B9ULL;
  random ^= random >> 29U;
  const std::uint64_t from = random % load_accounts;
  const std::uint64_t distance = 1 + (random >> 24U) % (load_accounts - 1);
  return {from, (from + distance) % load_accounts, static_cast<std::uint32_t>(1 + (random >> 50U) % 1000)};
}

}  // namespace ledger
