// SPDX-License-Identifier: Apache-2.0
#pragma once

/// One application in three releases, for the tests, the demo and the benchmark of upgrades.
///
/// 1. Stores cents. Has a bug: it accepts a negative deposit.
/// 2. Rejects a negative deposit, counts the rejections in a new field, and answers the new query GetRejected.
/// 3. Stores micros (1/10,000 of a cent). A migrate() hook converts the old balances. Messages still carry cents.

#include <lockstep/actor.hpp>
#include <lockstep/application.hpp>

#include <cstdlib>
#include <stdexcept>
#include <type_traits>

#include "ledger_generated.h"

namespace ledger {

inline constexpr std::uint64_t branches = 16;
/// Release 1 throws on a deposit of this amount, or crashes if LEDGER_CRASHES is set.
inline constexpr std::int64_t fatal_amount = -666;

/// If set, the migrate() hook of release 3 adds this function's result to each balance.
inline std::int64_t (*hook_fault)() = nullptr;

struct Cents {
  std::int64_t cents = 0;

  [[nodiscard]] std::int64_t amount() const { return cents; }
  void add(std::int64_t more) { cents += more; }
};

struct Micros {
  static constexpr std::int64_t per_cent = 10'000;
  using Retires = lockstep::Retires<"cents">;

  std::int64_t micros = 0;

  void migrate(lockstep::From<2>, lockstep::StateView old) {
    micros = old["cents"].as<std::int64_t>() * per_cent;
    if (hook_fault != nullptr) micros += hook_fault();
  }
  [[nodiscard]] std::int64_t amount() const { return micros / per_cent; }
  void add(std::int64_t more) { micros += more * per_cent; }
};

struct FirstCounters {
  std::uint64_t requests = 0;
  std::uint64_t ticks = 0;
};

struct Counters {
  std::uint64_t rejected = 0;
  std::uint64_t requests = 0;
  std::uint64_t ticks = 0;
};

/// Account A belongs to branch A % branches.
template <std::uint32_t Release>
struct Branch {
  static constexpr auto name = "ledger.Branch";
  static constexpr std::uint64_t arena_bytes = 256U << 20U;
  template <class... More>
  using Messages = lockstep::Accepts<Deposit, Transfer, Fill, StartTimer, GetBalance, GetTotal, More...>;
  using Accepts = std::conditional_t<Release == 1, Messages<>, Messages<GetRejected>>;
  using Receives = lockstep::Receives<Credit, Tick>;
  using Calls = lockstep::Calls<lockstep::Call<Credit, Credited>>;

  lockstep::Map<std::uint64_t, std::conditional_t<Release <= 2, Cents, Micros>> accounts;
  std::conditional_t<Release == 1, FirstCounters, Counters> counters;

  void on(const Deposit& m, lockstep::Context& cx) {
    if (Release == 1 && m.amount() == fatal_amount) {
      if (std::getenv("LEDGER_CRASHES") != nullptr) *reinterpret_cast<volatile int*>(0x4000'0000) = 1;
      throw std::invalid_argument("invalid amount");
    }
    ++counters.requests;
    auto& account = accounts[m.account()];
    if (Release == 1 || m.amount() >= 0) {
      account.add(m.amount());
    } else if constexpr (Release != 1) {
      ++counters.rejected;
    }
    cx.reply<Balance>(account.amount());
  }

  void on(const Transfer& m, lockstep::Context& cx) {
    ++counters.requests;
    accounts[m.from()].add(-m.amount());
    cx.call<Credit>(lockstep::ref<Branch>(m.to() % branches), m.from(), m.to(), m.amount());
  }
  void on(const Credit& m, lockstep::Context& cx) {
    accounts[m.to()].add(m.amount());
    cx.answer<Credited>();
  }
  void answered(const Credit& m, const Credited&, lockstep::Context& cx) {
    cx.reply<Balance>(accounts[m.from()].amount());
  }
  void failed(const Credit& m, lockstep::TrapKind, lockstep::Context&) { accounts[m.from()].add(m.amount()); }

  void on(const Fill& m, lockstep::Context&) {
    constexpr std::uint64_t first_filled = 1ULL << 40U;
    for (std::uint32_t i = 0; i < m.accounts(); ++i) accounts[first_filled + accounts.size()].add(1);
  }

  void on(const StartTimer& m, lockstep::Context& cx) { cx.every<Tick>(std::chrono::milliseconds(m.period_ms())); }
  void on(const Tick&, lockstep::Context&) { ++counters.ticks; }

  void on(const GetBalance& m, lockstep::Query& q) const { q.reply<Balance>(accounts.get(m.account(), {}).amount()); }
  void on(const GetTotal&, lockstep::Query& q) const {
    std::int64_t sum = 0;
    for (auto&& [number, account] : accounts) sum += account.amount();
    q.reply<Total>(accounts.size(), sum, counters.requests, counters.ticks);
  }
  void on(const GetRejected&, lockstep::Query& q) const
    requires(Release != 1)
  {
    q.reply<Rejected>(counters.rejected);
  }
};

}  // namespace ledger
