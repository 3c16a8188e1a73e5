// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/sessions/reply_holdings.hpp"

#include <doctest/doctest.h>

#include <deque>
#include <map>
#include <random>
#include <tuple>

namespace lockstep::reply_holdings_test {

TEST_CASE("holdings match a model, and principals that have left take no memory") {
  using Place = std::tuple<Principal, ReplyStore::Pool, std::uint32_t>;
  constexpr std::size_t stored_replies = 20'000;
  std::mt19937_64 random(1);
  ReplyHoldings holdings{Genesis()};
  std::map<Place, std::uint64_t> model;
  std::deque<Place> stored;
  std::uint64_t mismatches = 0;
  for (std::uint64_t step = 0; step != 6 * stored_replies; ++step) {
    const auto [principal, pool, shard] = stored.emplace_back(step % 8 == 0 ? 1 + random() % 7 : 10 + step,
                                                              step % 3 == 0 ? ReplyStore::large : ReplyStore::small,
                                                              static_cast<std::uint32_t>(random() % 4096));
    if (holdings.held(principal, pool, shard) != model[stored.back()]) ++mismatches;
    holdings.add(principal, pool, shard, 100);
    model[stored.back()] += 100;
    if (stored.size() <= stored_replies) continue;
    const auto [old_principal, old_pool, old_shard] = stored.front();
    if (holdings.held(old_principal, old_pool, old_shard) != model[stored.front()]) ++mismatches;
    holdings.subtract(old_principal, old_pool, old_shard, 100);
    model[stored.front()] -= 100;
    stored.pop_front();
  }
  CHECK(mismatches == 0);
  CHECK(holdings.capacity() < 3 * stored_replies);

  std::map<Principal, std::uint64_t> totals = {{anonymous, 777}};
  for (const Place& place : stored) totals[std::get<0>(place)] += 100;
  CHECK_FALSE(holdings.rank(100 * stored_replies + 777));
  const HolderRanking ranking = holdings.rank(100 * stored_replies + 777).value();
  REQUIRE(ranking.largest().size() == 8);
  for (const Holding& each : ranking.largest()) {
    CHECK(each.principal < 8);
    CHECK(each.amount == totals[each.principal]);
  }
}

}  // namespace lockstep::reply_holdings_test
