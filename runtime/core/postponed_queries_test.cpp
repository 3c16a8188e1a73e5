// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/postponed_queries.hpp"

#include <doctest/doctest.h>

#include <deque>

namespace lockstep::postponed_queries_test {

constexpr RouteId client = route_id(1, 0, 1);
constexpr std::uint32_t reply_bytes = 60'000;

TEST_CASE("postponed queries run once and in order, and the unread replies stay bounded") {
  constexpr std::uint64_t queries = 5000;
  std::deque<QueryFrame> ring;
  for (std::uint64_t request = 0; request != queries; ++request) ring.push_back({.route = client, .request = request});
  LargeReplies executor;
  PostponedQueries connection;
  std::uint64_t answered = 0;
  while (!ring.empty()) {
    std::uint64_t unread_bytes = 0;
    for (; !ring.empty(); ring.pop_front()) {
      if (executor.postpones(ring.front())) {
        connection.add(object_bytes(ring.front()));
        continue;
      }
      REQUIRE(ring.front().request == answered);
      ++answered;
      executor.note_reply(ring.front(), reply_bytes);
      unread_bytes += reply_bytes;
    }
    executor.forget(/*has_queued_queries=*/false);
    REQUIRE(unread_bytes < LargeReplies::allowance_bytes + reply_bytes);
    REQUIRE(connection.count() == queries - answered);
    ResumedQueries resumed = connection.resume();
    REQUIRE(resumed.queue.bytes() < PostponedQueries::resumed_bytes + sizeof(QueryFrame));
    while (!resumed.queue.empty()) {
      int room = 7;
      resumed.forward([&](const QueryFrame&, std::size_t) {
        return room-- > 0 ? std::as_writable_bytes(std::span(&ring.emplace_back(), 1)) : std::span<std::byte>();
      });
    }
  }
  CHECK(answered == queries);
  CHECK(connection.bytes() == 0);
}

TEST_CASE("only a client's own large replies postpone its queries") {
  LargeReplies executor;
  const QueryFrame query{.route = client};
  for (int i = 0; i != 1000; ++i) executor.note_reply(query, LargeReplies::min_reply_bytes - 1);
  CHECK(executor.empty());
  for (int i = 0; i != 9; ++i) executor.note_reply(query, reply_bytes);
  CHECK_FALSE(executor.postpones({.route = route_id(1, 0, 2)}));
  SUBCASE("an idle executor forgets them") {
    executor.forget(/*has_queued_queries=*/false);
    CHECK(executor.empty());
  }
  SUBCASE("unless it has postponed a query") {
    executor.forget(/*has_queued_queries=*/true);
    CHECK(executor.postpones(query));
    executor.forget(/*has_queued_queries=*/false);
    CHECK(executor.postpones(query));
  }
}

}  // namespace lockstep::postponed_queries_test
