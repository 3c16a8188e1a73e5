// SPDX-License-Identifier: Apache-2.0
/// Compares a transfer by transaction with one by call, and reads an index over a million actors.

#include <ranges>

#include "bench/instructions/workload.hpp"
#include "wallets.hpp"

namespace lockstep::bench {
namespace {

using wallets::Balance;
using wallets::Deposit;
using wallets::GetBalance;
using wallets::Pay;
using wallets::Reason;
using wallets::Refused;

/// wallets::Wallet, with a call in place of its transaction.
struct CallingWallet {
  static constexpr auto name = "wallets.Wallet";
  using Accepts = lockstep::Accepts<Deposit, Pay>;
  using Calls = lockstep::Calls<Call<Deposit, Balance>>;

  std::uint64_t cents = 0;

  void on(const Deposit& m, Context& cx) {
    cents += m.cents();
    if (cents > wallets::largest_balance) return cx.refuse<Refused>(Reason::TooRich);
    cx.answer<Balance>(cents);
  }
  void on(const Pay& m, Context& cx) {
    if (cents < m.cents()) return cx.refuse<Refused>(Reason::Overdrawn);
    cents -= m.cents();
    cx.call<Deposit>(ref<CallingWallet>(m.to()), m.cents());
  }
  void answered(const Deposit&, const Balance&, Context& cx) { cx.reply<Balance>(cents); }
  void failed(const Deposit& m, TrapKind, Context& cx) {
    cents += m.cents();
    cx.reply<Refused>(Reason::TooRich);
  }
};

constexpr std::uint64_t payers = 1000;

/// Fills the wallets, and then pays from one to another. With `is_refused`, the payees are full.
template <class Actor, bool is_refused>
void transfer(std::uint64_t index, LoadCommand& command) {
  constexpr std::uint32_t quarter = wallets::largest_balance / 4;
  if (index < payers) return command.ask<Deposit>(ref<Actor>(index), quarter);
  if (index < 5 * payers) return command.ask<Deposit>(ref<Actor>(payers + index % payers), is_refused ? quarter : 0U);
  const std::uint64_t random = random_at(index);
  command.ask<Pay>(ref<Actor>(random % payers), payers + (random >> 20U) % payers, 1U);
}

template <class Actor, bool is_refused>
CountedWorkload transfers() {
  return {.application = application<Actor>(),
          .request = transfer<Actor, is_refused>,
          .fill_requests = 10 * payers,
          .counted_requests = 30'000};
}

struct RankedWallet {
  static constexpr auto name = "wallets.Wallet";
  using Accepts = lockstep::Accepts<Deposit, GetBalance>;

  std::uint64_t cents = 0;
  using Indexes = lockstep::Indexes<Index<"richest", descending<&RankedWallet::cents>>>;

  void on(const Deposit& m, Context&) { cents += m.cents(); }
  /// Replies with the total of the ten richest wallets.
  void on(const GetBalance&, GlobalQuery& q) const {
    std::uint64_t total = 0;
    for (const std::uint64_t key : q.by<RankedWallet, "richest">() | std::views::take(10))
      total += q.read(ref<RankedWallet>(key), &RankedWallet::cents).value();
    q.reply<Balance>(total);
  }
};

}  // namespace

CountedWorkload transfer_workload(bool is_transaction, bool is_refused) {
  if (is_transaction) return is_refused ? transfers<wallets::Wallet, true>() : transfers<wallets::Wallet, false>();
  return is_refused ? transfers<CallingWallet, true>() : transfers<CallingWallet, false>();
}

CountedWorkload top_ten_workload() {
  constexpr std::uint64_t actors = 1'000'000;
  const auto deposit = [](std::uint64_t index, LoadCommand& command) {
    command.ask<Deposit>(ref<RankedWallet>(index % actors), static_cast<std::uint32_t>(random_at(index)));
  };
  return {.application = application<RankedWallet>(),
          .request = deposit,
          .query = [](LoadCommand& command) { command.ask<GetBalance>(ref<RankedWallet>(0)); },
          .fill_requests = actors,
          .counted_requests = 1000};
}

}  // namespace lockstep::bench
