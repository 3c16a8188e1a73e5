// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A bank with one actor for each wallet. A payment is one transaction, so money is never in flight and needs no
/// refund. A user with a signed token can use only the wallet whose key is the user's principal, and cannot deposit.

#include <lockstep/actor.hpp>
#include <lockstep/load_command.hpp>

#include <cstdint>

#include "wallets_generated.h"

namespace wallets {

inline constexpr std::uint64_t largest_balance = 10'000'000'000;

struct Wallet {
  static constexpr auto name = "wallets.Wallet";
  using Accepts = lockstep::Accepts<Deposit, lockstep::ForOwner<Pay, GetBalance>>;
  using Creates = lockstep::Creates<Deposit>;
  using Prefetches = lockstep::Prefetches<lockstep::PrefetchActor<Wallet, &Pay::to>>;

  std::uint64_t cents = 0;

  void on(const Deposit& m, lockstep::Context& cx) {
    cents += m.cents();
    if (cents > largest_balance) return cx.refuse<Refused>(Reason::TooRich);
    cx.reply<Balance>(cents);
  }

  /// If the payee refuses, the debit is undone too, and the client gets the payee's refusal.
  void on(const Pay& m, lockstep::Transaction& tx) {
    // A user's payment must not create a wallet.
    if (lockstep::is_user(tx.principal()) &&
        !tx.read(lockstep::ref<Wallet>(m.to()), [](const Wallet&) { return true; }))
      return tx.refuse<Refused>(Reason::NotAllowed);
    if (cents < m.cents()) return tx.refuse<Refused>(Reason::Overdrawn);
    cents -= m.cents();
    if (tx.invoke<Deposit>(lockstep::ref<Wallet>(m.to()), m.cents())) tx.reply<Balance>(cents);
  }

  void on(const GetBalance&, lockstep::Query& q) const { q.reply<Balance>(cents); }
};

/// Generates a workload over 100,000 wallets: 50% deposits and 50% payments. Each payer has just had a deposit.
inline void load(std::uint64_t index, lockstep::LoadCommand& command) {
  constexpr std::uint64_t wallets = 100'000;
  constexpr std::uint64_t group = 10'000;
  const auto wallet = lockstep::ref<Wallet>((index / (2 * group) * group + index % group) % wallets);
  if (index / group % 2 == 0) return command.ask<Deposit>(wallet, 1000U);
  command.ask<Pay>(wallet, (index * 0x9E3779B97F4A7C15ULL >> 32U) % wallets,
                   static_cast<std::uint32_t>(1 + index % 1000));
}

}  // namespace wallets
