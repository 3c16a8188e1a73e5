// SPDX-License-Identifier: Apache-2.0
#include "runtime/sequencer/session_directory.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <map>
#include <random>

#include "base/testing/results.hpp"

namespace lockstep::session_directory_test {

TEST_CASE("only idle sessions expire") {
  SessionDirectory directory(100);
  directory.touch(1, 10);
  directory.touch(2, 20);
  CHECK(directory.next_expiry_ns() == 110);
  directory.touch(1, 50);
  CHECK_FALSE(directory.find_expired(119));
  const auto idle = must(directory.find_expired(120));
  CHECK(idle.session == 2);
  CHECK(idle.last_activity_ns == 20);
  directory.remove(2);
  CHECK_FALSE(directory.find_expired(149));
  CHECK(directory.find_expired(150)->session == 1);
}

TEST_CASE("a session can shorten its idle time, but not lengthen it") {
  SessionDirectory directory(5'000'000);
  directory.touch(1, 0, 9);
  directory.touch(2, 0, 2);
  directory.touch(2, 10);
  CHECK_FALSE(directory.find_expired(2'000'009));
  CHECK(directory.find_expired(2'000'010).value().session == 2);
  directory.remove(2);
  CHECK(directory.find_expired(5'000'000).value().session == 1);
}

TEST_CASE("start() restarts all session timeouts") {
  SessionDirectory directory(100);
  directory.touch(1, 10);
  directory.start(1000);
  CHECK_FALSE(directory.find_expired(1099));
  CHECK(directory.find_expired(1100)->last_activity_ns == 10);
}

TEST_CASE("sessions are not tracked if expiry is disabled") {
  SessionDirectory directory(0);
  directory.touch(1, 10);
  CHECK(directory.size() == 0);
  CHECK(directory.next_expiry_ns() == INT64_MAX);
}

TEST_CASE("session expiry matches a model under random operations") {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    SessionDirectory directory(50);
    std::map<std::uint64_t, std::int64_t> model;
    std::int64_t now = 0;
    for (int step = 0; step < 5000; ++step) {
      now += static_cast<std::int64_t>(random() % 3);
      const std::uint64_t session = 1 + random() % 200;
      if (random() % 10 == 0) {
        directory.remove(session);
        model.erase(session);
      } else {
        directory.touch(session, now);
        model[session] = now;
      }
      while (const auto idle = directory.find_expired(now)) {
        REQUIRE(model.contains(idle->session));
        CHECK(model[idle->session] == idle->last_activity_ns);
        CHECK(idle->last_activity_ns + 50 <= now);
        directory.remove(idle->session);
        model.erase(idle->session);
      }
      CHECK(directory.size() == model.size());
      CHECK(std::ranges::all_of(model, [&](const auto& entry) { return entry.second + 50 > now; }));
    }
  }
}

}  // namespace lockstep::session_directory_test
