// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A bank with one group for each region (docs/guides/partitioning.md). A transfer debits a local account, and calls
/// the payee's branch in its region. Accounts have no owners, so it admits no user with a signed token.

#include <lockstep/actor.hpp>
#include <lockstep/group_link.hpp>

#include <cstdint>

#include "regions_generated.h"

namespace regions {

/// Account A of a region belongs to its branch A % branches.
inline constexpr std::uint64_t branches = 4;
inline constexpr std::uint64_t largest_balance = 10'000'000'000;

struct Branch {
  static constexpr auto name = "regions.Branch";
  static constexpr std::uint64_t arena_bytes = 128U << 20U;  // Each unsettled transfer reserves about 600 bytes.
  using Accepts = lockstep::Accepts<Deposit, Transfer, GetBalance, GetTotal>;
  using Receives = lockstep::Receives<Credit>;
  using Calls = lockstep::Calls<lockstep::Call<Credit, Credited>>;
  using Keys = lockstep::Keys<0, branches - 1>;
  using PublicStreams = lockstep::PublicStreams<"settlements">;
  static constexpr bool queries_initial_state = true;

  lockstep::Map<std::uint64_t, std::uint64_t> accounts;
  std::uint64_t unsettled_cents = 0;  // Debited, but neither credited nor refunded as far as this branch knows.
  std::uint64_t completed = 0;
  std::uint64_t refunded = 0;
  lockstep::Stream<256 << 10, Settled> settlements;

  void on(const Deposit& m, lockstep::Context& cx) {
    const std::uint64_t balance = accounts[m.account()] += m.cents();
    if (balance > largest_balance) return cx.refuse<Refused>(Reason::TooRich);
    cx.reply<Balance>(balance);
  }

  /// The client gets the payer's new balance at once, and can follow `settlements` for the result.
  void on(const Transfer& m, lockstep::Context& cx) {
    std::uint64_t* const balance = accounts.get_if(m.from());
    if (balance == nullptr || *balance < m.cents()) return cx.refuse<Refused>(Reason::Overdrawn);
    *balance -= m.cents();
    unsettled_cents += m.cents();
    cx.call<Credit>(lockstep::ref<Branch>(m.to() % branches).in(m.region()), m.from(), m.to(), m.cents());
    cx.reply<Balance>(*balance);
  }

  void on(const Credit& m, lockstep::Context& cx) {
    const std::uint64_t balance = accounts[m.to()] += m.cents();
    if (balance > largest_balance) return cx.refuse<Refused>(Reason::TooRich);
    cx.answer<Credited>(balance);
  }

  void answered(const Credit& m, const Credited&, lockstep::Context& cx) {
    ++completed;
    settle(m, false, cx);
  }

  /// Runs if the payee refused, the region is unknown or its link is full. The payee was not credited, unless the call
  /// was abandoned.
  void failed(const Credit& m, lockstep::TrapKind why, lockstep::Context& cx) {
    if (why == lockstep::TrapKind::abandoned) return answered(m, {}, cx);
    accounts[m.from()] += m.cents();
    ++refunded;
    settle(m, true, cx);
  }

  void on(const GetBalance& m, lockstep::Query& q) const { q.reply<Balance>(accounts.get(m.account(), 0)); }

  void on(const GetTotal&, lockstep::Query& q) const {
    std::uint64_t cents = 0;
    for (auto&& [account, balance] : accounts) cents += balance;
    q.reply<Total>(cents, unsettled_cents, completed, refunded);
  }

  void idle_invariants(lockstep::Invariants& check) const {
    check("every transfer is settled", unsettled_cents == 0, "{} cents are not", unsettled_cents);
  }

 private:
  void settle(const Credit& m, bool is_refunded, lockstep::Context& cx) {
    unsettled_cents -= m.cents();
    cx.publish<Settled>(settlements, m.from(), m.to(), m.cents(), is_refunded);
  }
};

/// The client with principal 9 is the relay. About 100,000 transfers to one region can be unsettled.
using Link = lockstep::GroupLink<9, 16 << 20, lockstep::Call<Credit, Credited>>;

}  // namespace regions
