// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/bans.hpp"

#include <doctest/doctest.h>

#include "lockstep/address.hpp"

namespace lockstep::bans_test {

constexpr std::int64_t period_ns = Bans::first_period_ns;

void lead(Bans& bans) {
  static_cast<void>(bans.enforce(true, 0));
}

Skip skip_of(SkipScope scope, std::uint8_t delivery_kind, const Skip::Request& request = {}) {
  return {.invocation = {1, 0, 1},
          .last_batch = 1,
          .actor_type = 5,
          .message_type = 6,
          .key = 7,
          .request = request,
          .stated_scope = scope,
          .delivery_kind = delivery_kind};
}

TEST_CASE("a ban covers one type of request from one principal, for a period that doubles") {
  Bans bans;
  lead(bans);
  const auto ban = [&](std::int64_t now_ns) { return bans.ban(Skip::Request{1, 2, 7}, Bans::Cause::leak, {}, now_ns); };

  CHECK(ban(0));
  CHECK_FALSE(ban(1));
  CHECK(bans.active(0).at(0).cause == Bans::Cause::leak);
  CHECK(bans.rejects({1, 2, 7}, period_ns - 1));
  CHECK_FALSE(bans.rejects({1, 2, 8}, 0));
  CHECK_FALSE(bans.rejects({1, 9, 7}, 0));
  CHECK_FALSE(bans.rejects({1, 2, 7}, period_ns));
  CHECK_FALSE(bans.has_bans(period_ns));

  CHECK(ban(period_ns));
  CHECK(bans.rejects({1, 2, 7}, 3 * period_ns - 1));
  for (std::int64_t hour = 1; hour < 100; ++hour) CHECK(ban(hour * Bans::longest_period_ns));
}

TEST_CASE("a ban of all users spares the services and the anonymous clients") {
  Bans bans;
  bans.ban_after(skip_of(SkipScope::user_requests, delivery_kinds::send, {1, 2, first_user}), 0);

  CHECK(Bans::is_wide(bans.active(0).at(0).target));
  CHECK(bans.rejects({1, 2, first_user + 99}, Bans::first_wide_period_ns - 1));
  CHECK_FALSE(bans.rejects({1, 3, first_user + 99}, 0));
  CHECK_FALSE(bans.rejects({1, 2, first_user - 1}, 0));
  CHECK_FALSE(bans.rejects({1, 2, anonymous}, 0));
  CHECK(bans.enforce(true, 0).empty());
}

TEST_CASE("the ban of a handler continues its skip on every member, and doubles") {
  const std::vector<HandlerBan> of_actor{{5, 6, 7, 7, delivery_kinds::call}};
  Bans bans;
  bans.ban_after(skip_of(SkipScope::invocation, delivery_kinds::timer), 0);
  bans.ban_after(skip_of(SkipScope::invocation, delivery_kinds::send), 0);
  CHECK_FALSE(bans.needs_enforcing(false));

  bans.ban_after(skip_of(SkipScope::actor, delivery_kinds::call), 0);
  bans.ban_after(skip_of(SkipScope::actor, delivery_kinds::call), 0);
  CHECK(bans.needs_enforcing(false));
  CHECK(bans.enforce(false, 2 * period_ns - 1) == of_actor);
  CHECK(bans.enforce(false, 2 * period_ns).empty());
  CHECK_FALSE(bans.needs_enforcing(false));
}

TEST_CASE("every ban that is listed is applied") {
  Bans bans;
  const auto ban = [&](std::uint64_t key) {
    return bans.ban(HandlerBan{5, 6, key, key}, Bans::Cause::rebuilds, {}, 0);
  };
  CHECK_FALSE(ban(0));

  lead(bans);
  for (std::uint64_t key = 0; key < 2 * HandlerBan::max_per_record; ++key)
    CHECK(ban(key) == (key < HandlerBan::max_per_record));
  CHECK(bans.needs_enforcing(true));
  CHECK(bans.enforce(true, 0).size() == bans.active(0).size());

  CHECK(bans.enforce(false, 0).empty());
  CHECK(bans.active(0).empty());
}

TEST_CASE("a limits record of lockstep 0.6 bans only requests and calls") {
  const std::uint64_t stored[] = {5 | 6ULL << 32U, 7, 7, 8 | 9ULL << 32U, 0, UINT64_MAX};
  std::vector<HandlerBan> bans;
  HandlerBan::decode_all(0, std::as_bytes(std::span(stored)), bans);

  constexpr std::uint64_t kinds = delivery_kinds::request | delivery_kinds::call;
  CHECK(bans == std::vector<HandlerBan>{{5, 6, 7, 7, kinds}, {8, 9, 0, UINT64_MAX, kinds}});
}

}  // namespace lockstep::bans_test
