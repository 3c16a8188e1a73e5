// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/skip_policy.hpp"

#include <doctest/doctest.h>

#include "journal/testing/golden.hpp"

namespace lockstep::skip_policy_test {

using enum SkipScope;
namespace kinds = delivery_kinds;

constexpr std::int64_t minute_ns = 60'000'000'000;

/// Plays a series of crashes of one handler, and keeps the skips that the nodes would make by themselves.
struct Crashes {
  SkipChoice choose(std::uint8_t kind, std::uint64_t key, const CrashCause& cause = {}) {
    ++batch;
    const InvocationInfo crashed{.id = {batch, 0, 1}, .key = key, .actor_type = 5, .message_type = 6};
    const SkipChoice choice =
        choose_skip({.invocation = crashed, .delivery_kind = kind, .is_of_owner = is_user(key), .delivery = 1}, cause,
                    skips, now_ns);
    if (choice.obstacle.empty()) skips.push_back(choice.skip);
    return choice;
  }
  /// Returns `unstated` if the crash needs an operator.
  SkipScope next(std::uint8_t kind, std::uint64_t key, const CrashCause& cause = {}) {
    const SkipChoice choice = choose(kind, key, cause);
    return choice.obstacle.empty() ? choice.skip.scope() : unstated;
  }

  std::vector<Skip> skips;
  std::uint64_t batch = 0;
  std::int64_t now_ns = 0;
};

CrashCause from(Principal principal, bool is_in_batch = true) {
  return {{1, 2, principal}, is_in_batch};
}

TEST_CASE("a request in the batch is rejected, wherever it leads to a crash") {
  for (const std::uint8_t kind : {kinds::request, kinds::call, kinds::outcome, kinds::send}) {
    for (const Principal principal : {anonymous, Principal{7}, first_user}) {
      Crashes crashes;
      for (std::uint64_t key = 0; key < 50; ++key) CHECK(crashes.next(kind, key, from(principal)) == requests);
    }
  }
}

TEST_CASE("users shut out other users only if 20 of them crash within an hour") {
  for (const std::int64_t pause_ns : {3 * minute_ns, 4 * minute_ns}) {
    Crashes crashes;
    for (std::uint64_t user = 1; user <= 40; ++user) {
      crashes.now_ns += pause_ns;
      const bool is_last_resort = user >= 20 && 19 * pause_ns < 60 * minute_ns;
      CHECK(crashes.next(kinds::call, user, from(first_user + user)) == (is_last_resort ? user_requests : requests));
    }
    CHECK(crashes.next(kinds::call, 1, from(7)) == requests);
    CHECK(crashes.next(kinds::call, 1, from(first_user, false)) == invocation);
  }
}

TEST_CASE("an older request suspends a handler only if the ban of its user does not help") {
  Crashes crashes;
  for (std::uint64_t user = 1; user <= 10; ++user)
    CHECK(crashes.next(kinds::outcome, user, from(first_user + user, false)) == invocation);

  const CrashCause sweep = from(first_user + 1, false);
  CHECK(crashes.next(kinds::outcome, 11, sweep) == invocation);
  CHECK(crashes.next(kinds::outcome, 12, sweep) == invocation);
  CHECK(crashes.next(kinds::outcome, 13, sweep) == all_actors);
}

TEST_CASE("a skip widens to the actor and to all actors only if the narrower one has not helped") {
  for (const std::uint8_t kind : {kinds::timer, kinds::outcome, kinds::call}) {
    Crashes crashes;
    const SkipScope first = kind == kinds::call ? actor : invocation;
    CHECK(crashes.next(kind, 7) == first);
    CHECK(crashes.next(kind, 7) == actor);
    CHECK(crashes.next(kind, 8) == first);
    CHECK(crashes.next(kind == kinds::outcome ? kinds::call : kinds::outcome, 9) != all_actors);
    CHECK(crashes.next(kind, 9) == all_actors);

    crashes.now_ns += 24 * 60 * minute_ns;
    CHECK(crashes.next(kind, 10) == first);
  }
}

TEST_CASE("the timers of users' own actors are suspended only as the last resort, and spare the services") {
  Crashes crashes;
  for (std::uint64_t user = 1; user < 20; ++user) CHECK(crashes.next(kinds::timer, first_user + user) == invocation);
  CHECK(crashes.next(kinds::timer, 7) == invocation);

  const Skip last = crashes.choose(kinds::timer, first_user + 20).skip;
  CHECK(last.handler() == HandlerBan{5, 6, first_user, UINT64_MAX, kinds::timer});
}

TEST_CASE("three services on three actors suspend a handler") {
  Crashes crashes;
  CHECK(crashes.next(kinds::request, 1, from(1)) == requests);
  CHECK(crashes.next(kinds::request, 2, from(2)) == requests);
  CHECK(crashes.next(kinds::send, 3, from(3)) == requests);
  CHECK(crashes.next(kinds::request, 4, from(4)) == all_actors);
}

TEST_CASE("only an operator loses a third send within an hour") {
  Crashes crashes;
  CHECK(crashes.next(kinds::send, 1) == invocation);
  CHECK(crashes.next(kinds::send, 2, from(first_user, false)) == invocation);
  CHECK(crashes.next(kinds::send, 3) == unstated);
  CHECK(crashes.choose(kinds::send, 3).by_operator().scope() == invocation);
  CHECK(crashes.next(kinds::send, 3, from(first_user)) == requests);

  crashes.now_ns += 60 * minute_ns;
  CHECK(crashes.next(kinds::send, 3) == invocation);
}

TEST_CASE("only an operator skips a rebuild, a crash that a skip has not prevented, or before a skip by ID") {
  Crash crash{.invocation = {.id = {4, 0, 1}, .actor_type = 5}, .delivery_kind = kinds::request, .delivery = 9};
  std::vector<Skip> earlier;
  SUBCASE("a rebuild") {
    crash.is_in_rebuild = 1;
  }
  SUBCASE("a repetition") {
    earlier.push_back(choose_skip(crash, from(7), {}, 0).skip);
  }
  SUBCASE("a skip by ID") {
    earlier.push_back({{4, 0, 2}});
  }
  SUBCASE("a record of lockstep 0.6") {
    crash.delivery = 0;
    CHECK(choose_skip(crash, from(7), {}, 0).by_operator(*OperatorName::parse("alice")) == Skip{{4, 0, 1}});
  }
  CHECK_FALSE(choose_skip(crash, from(7), earlier, 0).obstacle.empty());
}

TEST_CASE("a skip matches its golden file, and one of an earlier version keeps its size") {
  Skip skip = Crashes().choose(kinds::call, 7, from(8)).by_operator(*OperatorName::parse("alice"));
  skip.source = CrashSource::of("/" + std::string(60, 'a') + "/src/\x1b.cpp:13");
  CHECK(skip.source.text() == "src/?.cpp:13");
  CHECK(dump(skip.bytes()) == golden("runtime/crash/golden/skip.hex", skip.bytes()));
  CHECK(Skip::decode(skip.bytes()) == skip);

  const Skip earlier = Skip::decode(skip.bytes().first(96)).value();
  CHECK(earlier.bytes().size() == 96);
  CHECK(earlier.scope() == all_actors);
  CHECK(earlier.handler().kinds == (kinds::request | kinds::call));
  CHECK_FALSE(Skip::decode(object_bytes(earlier)));
  CHECK_FALSE(Skip::decode(skip.bytes().first(104)));
}

}  // namespace lockstep::skip_policy_test
