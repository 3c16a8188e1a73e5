// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A deliberately nondeterministic bank actor whose state depends on which node runs it.

#include "bank.hpp"

namespace lockstep::testing {

struct BiasedBranch {
  static inline std::int64_t extra = 0;        ///< Added to account 0 on every deposit. Tests vary it per node.
  static inline bool changes_replies = false;  ///< `extra` also changes the account that a reply names.

  static constexpr auto name = bank::Branch::name;
  using Accepts = lockstep::Accepts<bank::Deposit, bank::GetBalance>;

  lockstep::Map<std::uint64_t, std::int64_t> accounts;

  void on(const bank::Deposit& m, lockstep::Context& cx) {
    accounts[m.account()] += m.amount();
    cx.reply<bank::Balance>(m.account() + (changes_replies ? static_cast<std::uint64_t>(extra) : 0),
                            accounts[m.account()]);
    accounts[0] += extra;
  }
  void on(const bank::GetBalance& m, lockstep::Query& q) const {
    q.reply<bank::Balance>(m.account(), accounts.get(m.account(), 0));
  }
};

}  // namespace lockstep::testing
