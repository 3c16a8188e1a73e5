// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The actor of `./dev demo divergence` applies a daily limit to card purchases. It has a deliberate bug: the date of a
/// purchase depends on an environment variable. Release 2 fixes it.

#include <cstdint>
#include <cstdlib>
#include <ctime>
#include <lockstep/actor.hpp>

#include "cards_generated.h"

namespace cards {

inline std::int64_t local_date(std::time_t time_s) {
  const char* const hours = std::getenv("UTC_OFFSET");
  if (hours != nullptr && CARDS_RELEASE == 1) time_s += 3600 * std::strtol(hours, nullptr, 10);
  std::tm parts{};
  gmtime_r(&time_s, &parts);
  return (parts.tm_year + 1900) * 10'000 + (parts.tm_mon + 1) * 100 + parts.tm_mday;
}

struct Card {
  std::int64_t last_used = 0;
  std::int64_t spent_today = 0;
};

struct Issuer {
  static constexpr auto name = "cards.Issuer";
  static constexpr std::int64_t daily_limit = 100'000;
  using Accepts = lockstep::Accepts<Purchase>;

  lockstep::Map<std::uint64_t, Card> cards;

  void on(const Purchase& m, lockstep::Context& cx) {
    Card& card = cards[m.card()];
    const std::int64_t previous = card.last_used;
    card.last_used = local_date(m.time_s());
    if (card.last_used != previous) card.spent_today = 0;
    const bool approved = card.spent_today + m.cents() <= daily_limit;
    if (approved) card.spent_today += m.cents();
    cx.reply<Decision>(approved, daily_limit - card.spent_today);
  }
};

}  // namespace cards
