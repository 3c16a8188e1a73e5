// SPDX-License-Identifier: Apache-2.0
#include "runtime/sequencer/session_directory.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <map>
#include <random>

#include "base/testing/results.hpp"
#include "runtime/core/principals.hpp"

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

/// Counts the sessions of each principal, and judges evictions.
struct ShareModel {
  std::map<std::uint64_t, Principal> owners;
  std::map<Principal, std::uint64_t> counts;

  void check_victim(Principal victim, Principal opener) {
    std::uint64_t reserved = 0;
    for (const auto& [principal, count] : counts) reserved += has_reserve(principal) ? count : 0;
    const auto exposed = [&](Principal principal) {
      return has_reserve(principal) && reserved <= owners.size() / 2 ? 0 : counts[principal];
    };
    REQUIRE(std::ranges::all_of(counts, [&](const auto& each) { return exposed(each.first) <= exposed(victim); }));
    REQUIRE((victim == opener || exposed(victim) > exposed(opener)));
  }
};

TEST_CASE("a new session evicts only those of the largest principal outside the reserve, and its own in a tie") {
  for (std::uint64_t seed = 1; seed <= 12; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    SessionDirectory directory(100);
    ShareModel model;
    for (std::uint64_t session = 1; session != 600; ++session) {
      const Principal kinds[] = {first_user + random() % (seed * seed), first_user, random() % 4};
      const Principal opener = kinds[random() % (1 + seed % 3)];
      if (directory.size() == 80) {
        const std::uint64_t victim = directory.choose_victims(opener).at(0).session;
        model.check_victim(model.owners.at(victim), opener);
        --model.counts[model.owners.extract(victim).mapped()];
        directory.remove(victim);
      }
      directory.touch(session, static_cast<std::int64_t>(session));
      directory.set_owner(session, {.principal = opener});
      model.owners[session] = opener;
      ++model.counts[opener];
    }
    const HolderRanking ranking = directory.shares().largest().read();
    REQUIRE_FALSE(ranking.largest().empty());
    for (const Holding& each : ranking.largest()) CHECK(model.counts.extract(each.principal).mapped() == each.amount);
    for (const auto& rest : model.counts) CHECK(rest.second <= ranking.largest().back().amount);
  }
}

TEST_CASE("among many principals with one session each, idle ones are evicted from the whole range") {
  SessionDirectory directory(100);
  for (std::uint64_t session = 1; session <= 1000; ++session) {
    directory.touch(session, session % 10 == 0 ? 1 : 2);
    directory.set_owner(session, {.principal = first_user + session});
  }
  for (int i = 0; i != 30; ++i) {
    const auto victims = directory.choose_victims(1);
    REQUIRE(victims.size() == 1);
    CHECK(victims[0].session % 10 == 0);
    directory.remove(victims[0].session);
  }
}

}  // namespace lockstep::session_directory_test
