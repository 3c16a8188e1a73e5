// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A toll road, for the tests of the recovery from a divergence. Release 1 caches the first toll outside its state, and
/// can add a surcharge from the host's clock. Release 2 does neither.

#include <chrono>

#include "issuer.hpp"

namespace cards {

struct Road {
  static constexpr auto name = "cards.Road";
  using Accepts = lockstep::Accepts<SetToll, Drive, GetTotal>;

  std::int64_t toll = 0;
  std::int64_t total = 0;

  void on(const SetToll& m, lockstep::Context&) { toll = m.cents(); }
  void on(const Drive& m, lockstep::Context& cx) {
    charge(m);
    cx.reply<Number>(total);
  }
  void on(const GetTotal&, lockstep::Query& query) const { query.reply<Number>(total); }

  void charge(const Drive& m) {
    static const std::int64_t first_toll = toll;
    if (CARDS_RELEASE != 1) {
      total += toll;
    } else if (m.reads_clock()) {
      total += toll + std::chrono::steady_clock::now().time_since_epoch().count() % 1'000'000'007;
    } else {
      total += first_toll;
    }
  }
};

}  // namespace cards
