// SPDX-License-Identifier: Apache-2.0
// One actor that holds all balances and takes batches of payments, in three variants that differ only in prefetching.

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <type_traits>
#include <utility>
#include <vector>

#include "balances_generated.h"
#include "bench/ledger/wallet_payments.hpp"
#include "examples/ledger/random_payment.hpp"
#include "lockstep/actor.hpp"
#include "lockstep/run.hpp"

namespace balances {

enum class Prefetching : std::uint8_t { none, hints, lookahead };
constexpr std::array names{"balances.Plain", "balances.Hints", "balances.Lookahead"};
constexpr std::size_t largest_batch = 4096;

template <Prefetching prefetching>
struct Balances {
  static constexpr auto name = names[std::to_underlying(prefetching)];
  using Accepts = lockstep::Accepts<Moves>;

  lockstep::HashMap<std::uint64_t, std::uint64_t> accounts;

  using Hints = lockstep::Prefetches<lockstep::Prefetch<&Balances::accounts, &Moves::moves, &Move::from>,
                                     lockstep::Prefetch<&Balances::accounts, &Moves::moves, &Move::to>>;
  using Prefetches = std::conditional_t<prefetching == Prefetching::hints, Hints, lockstep::Prefetches<>>;

  void start(lockstep::Context&) {
    for (std::uint64_t id = 0; id != ledger::load_accounts; ++id) accounts[id] = lockstep::bench::opening_balance;
  }

  void on(const Moves& m, lockstep::Context& cx) {
    if (m.moves()->size() > largest_batch) return cx.refuse<Results>(lockstep::absent);
    std::array<std::uint8_t, largest_batch> results;
    std::size_t count = 0;
    if constexpr (prefetching == Prefetching::lookahead) {
      for (const Move* move : lockstep::prefetched(*m.moves(), accounts, &Move::from, &Move::to))
        results[count++] = apply(*move);
    } else {
      for (const Move* move : *m.moves()) results[count++] = apply(*move);
    }
    cx.reply<Results>(std::span(results).first(count));
  }

 private:
  bool apply(const Move& move) {
    std::uint64_t* const from = accounts.get_if(move.from());
    std::uint64_t* const to = accounts.get_if(move.to());
    if (from == nullptr || to == nullptr || *from < move.amount()) return false;
    *from -= move.amount();
    *to += move.amount();
    return true;
  }
};

using Plain = Balances<Prefetching::none>;
using Hinted = Balances<Prefetching::hints>;
using LookingAhead = Balances<Prefetching::lookahead>;

namespace {

template <class Actor>
void ask(std::uint64_t batch, std::uint64_t index, lockstep::LoadCommand& command) {
  thread_local std::vector<Move> moves;
  moves.clear();
  for (std::uint64_t number = index * batch; number != (index + 1) * batch; ++number) {
    const auto [from, to, amount] = ledger::random_payment(number);
    moves.emplace_back(from, to, amount);
  }
  command.ask<Moves>(lockstep::ref<Actor>(0), moves);
}

/// The workload "wallets" is for a node of the program `wallets`.
void load(std::uint64_t index, lockstep::LoadCommand& command) {
  if (command.is_workload("wallets")) return lockstep::bench::fund_then_pay(index, command);
  if (command.is_workload("plain-1")) return ask<Plain>(1, index, command);
  if (command.is_workload("plain-16")) return ask<Plain>(16, index, command);
  if (command.is_workload("plain-1024")) return ask<Plain>(1024, index, command);
  if (command.is_workload("hints-1")) return ask<Hinted>(1, index, command);
  if (command.is_workload("hints-16")) return ask<Hinted>(16, index, command);
  if (command.is_workload("hints-1024")) return ask<Hinted>(1024, index, command);
  if (command.is_workload("lookahead-16")) return ask<LookingAhead>(16, index, command);
  if (command.is_workload("lookahead-1024")) return ask<LookingAhead>(1024, index, command);
  ask<Plain>(1, index, command);
}

}  // namespace
}  // namespace balances

int main(int argc, char** argv) {
  return lockstep::run<balances::Plain, balances::Hinted, balances::LookingAhead>(argc, argv, {.load = balances::load});
}
