// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/query_bans.hpp"

#include <doctest/doctest.h>

namespace lockstep::query_bans_test {

constexpr std::int64_t ms = 1'000'000;

TEST_CASE("looping queries take a bounded share of the time, however a client retries") {
  for (const bool reconnects : {false, true}) {
    QueryBans bans;
    std::int64_t lost_ns = 0;
    std::int64_t now_ns = 0;
    int others_rejected = 0;
    for (std::uint64_t connection = 2; now_ns < 300'000 * ms; now_ns += 10 * ms, connection += reconnects ? 1 : 0) {
      const auto limit = bans.admit({7, connection}, now_ns);
      if (!limit) continue;
      const std::int64_t duration_ns = (limit == TimeLimit::query ? 1000 : 50) * ms;
      lost_ns += duration_ns;
      now_ns += duration_ns;
      bans.note_failure({7, connection}, {duration_ns, 0, limit == TimeLimit::query}, now_ns);
      if (!bans.admit({7, 1}, now_ns)) ++others_rejected;
    }
    CHECK(lost_ns < now_ns * 14 / 100);
    CHECK((others_rejected != 0) == reconnects);
    CHECK(bans.admit({8, 2}, now_ns) == TimeLimit::query);
    CHECK(bans.admit({7, 2}, now_ns + 31'000 * ms) == TimeLimit::query);
  }
}

TEST_CASE("a query handler that leaks too much memory stays suspended") {
  using enum QueryBans::Report;
  QueryBans bans;
  for (const auto expected : {backtrace, nothing, nothing, disabled}) {
    CHECK(bans.admit({7, 1}, 0));
    CHECK(bans.note_failure({7, 1}, {.leaked_bytes = QueryBans::leak_limit_bytes / 4}, 0) == expected);
  }
  CHECK_FALSE(bans.admit({7, 2}, 1'000'000'000 * ms));
}

TEST_CASE("users who fail a query never restrict a service, and other users only as the last resort") {
  for (const QueryBans::Failure failure : {QueryBans::Failure{.duration_ns = 1000 * ms},
                                           {.duration_ns = 1000 * ms, .used_full_limit = true},
                                           {.leaked_bytes = QueryBans::leak_limit_bytes}}) {
    QueryBans bans;
    const QueryBans::Source service{7, 1, 5};
    const QueryBans::Source honest{7, 2, first_user};
    bans.note_failure({7, 3, anonymous}, failure, 0);

    for (Principal user = first_user + 1; user <= first_user + 20; ++user) {
      CHECK(bans.admit(honest, 0) == TimeLimit::query);
      CHECK_FALSE(bans.restricts_all_users(0));
      for (int attempt = 0; attempt < 3; ++attempt) bans.note_failure({7, 3, user}, failure, 0);
      CHECK(bans.admit({7, 4, user}, 0) != TimeLimit::query);
    }

    CHECK(bans.admit(honest, 0) != TimeLimit::query);
    CHECK(bans.restricts_all_users(0));
    CHECK(bans.admit(service, 0) == TimeLimit::query);
  }
}

}  // namespace lockstep::query_bans_test
