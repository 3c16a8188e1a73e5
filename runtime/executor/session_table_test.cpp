// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/session_table.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <map>
#include <memory>
#include <random>
#include <set>
#include <string>
#include <vector>

#include "lockstep/detail/standalone_arena.hpp"

namespace lockstep::session_table_test {

constexpr std::uint64_t route_a = 0xA;
constexpr std::uint64_t route_b = 0xB;

SessionTable::Reply reply(std::string_view text) {
  return {EffectKind::reply, TrapKind::none, 7, std::as_bytes(std::span(text))};
}

std::string text_of(const SessionTable::Reply& response) {
  return {reinterpret_cast<const char*>(response.payload.data()), response.payload.size()};
}

/// A table with one session, number 5.
struct Fixture {
  explicit Fixture(std::uint64_t capacity_bytes = 1U << 20U)
      : arena(capacity_bytes), table(arena.arena(), Genesis({.max_sessions = 64}, 0)) {
    CHECK(table.open(5, 99, route_a, 10));
  }
  Verdict submit(std::uint64_t request, std::uint32_t ack_distance = 100) {
    return table.admit(5, request, ack_distance, 20).verdict;
  }
  StandaloneArena arena;
  SessionTable table;
};

TEST_CASE("a request is admitted once and a retry gets the cached reply") {
  Fixture fixture;
  CHECK(fixture.submit(1) == Verdict::fresh);
  const auto recipient = fixture.table.reply(5, 1, reply("first"));
  REQUIRE(recipient);
  CHECK(recipient->route == route_a);
  CHECK(recipient->replies == 1);
  const SessionTable::Admission again = fixture.table.admit(5, 1, 0, 30);
  CHECK(again.verdict == Verdict::replied);
  CHECK(text_of(again.reply) == "first");
  CHECK(again.reply.message_type == 7);
}

TEST_CASE("a retry gets the same reply whether or not the reply fits in its entry") {
  Fixture fixture;
  for (std::uint64_t size = 1; size < 100; ++size) {
    CHECK(fixture.submit(size) == Verdict::fresh);
    CHECK(fixture.table.reply(5, size, reply(std::string(size, 'x'))));
  }
  for (std::uint64_t size = 1; size < 100; ++size)
    CHECK(text_of(fixture.table.admit(5, size, 0, 30).reply) == std::string(size, 'x'));
}

TEST_CASE("only the first reply is cached") {
  Fixture fixture;
  CHECK(fixture.submit(1) == Verdict::fresh);
  CHECK(fixture.table.reply(5, 1, reply("first")));
  CHECK_FALSE(fixture.table.reply(5, 1, reply("second")));
  CHECK(text_of(fixture.table.admit(5, 1, 0, 30).reply) == "first");
}

TEST_CASE("retries of a running request share its reply") {
  Fixture fixture;
  CHECK(fixture.submit(1) == Verdict::fresh);
  CHECK(fixture.submit(1) == Verdict::attached);
  CHECK(fixture.submit(1) == Verdict::attached);
  CHECK(fixture.table.reply(5, 1, reply("x"))->replies == 3);
}

TEST_CASE("acknowledged requests are evicted and never run again") {
  Fixture fixture;
  for (std::uint64_t request = 1; request <= 3; ++request) {
    CHECK(fixture.submit(request) == Verdict::fresh);
    CHECK(fixture.table.reply(5, request, reply("x")));
  }
  CHECK(fixture.submit(4, 1) == Verdict::fresh);  // Acknowledges requests 1 and 2.
  CHECK(fixture.submit(2) == Verdict::stale);
  CHECK(fixture.submit(3) == Verdict::replied);
  CHECK_FALSE(fixture.table.reply(5, 2, reply("late")));
}

TEST_CASE("an out-of-order request is admitted") {
  Fixture fixture;
  CHECK(fixture.submit(10) == Verdict::fresh);
  CHECK(fixture.submit(30) == Verdict::fresh);
  CHECK(fixture.submit(20) == Verdict::fresh);
  CHECK(fixture.submit(20) == Verdict::attached);
  CHECK(fixture.submit(10) == Verdict::attached);
  CHECK(fixture.submit(30) == Verdict::attached);
}

TEST_CASE("after a session is resumed, replies go to the new connection and answer only the retries sent on it") {
  Fixture fixture;
  CHECK(fixture.submit(1) == Verdict::fresh);
  CHECK(fixture.submit(2) == Verdict::fresh);
  CHECK_FALSE(fixture.table.resume(5, 98, route_b, 40));  // Wrong secret.
  CHECK_FALSE(fixture.table.resume(6, 99, route_b, 40));
  CHECK(fixture.table.resume(5, 99, route_b, 40) == route_a);
  CHECK(fixture.submit(2) == Verdict::attached);
  CHECK(fixture.table.reply(5, 1, reply("x"))->route == route_b);
  const auto second = fixture.table.reply(5, 2, reply("x"));
  CHECK(second->route == route_b);
  CHECK(second->replies == 1);  // The request was sent twice, but only the new connection awaits a reply.
}

TEST_CASE("closing a session frees all its memory") {
  Fixture fixture;
  CHECK(fixture.table.close(5) == route_a);
  CHECK(fixture.table.open(6, 1, route_a, 10));
  CHECK(fixture.table.close(6));
  const std::uint64_t before = fixture.arena.arena().header().allocated_bytes;
  CHECK(fixture.table.open(7, 1, route_a, 10));
  for (std::uint64_t request = 1; request <= 40; ++request) {
    CHECK(fixture.table.admit(7, request == 40 ? UINT64_MAX : request, 100, 20).verdict == Verdict::fresh);
    CHECK(fixture.table.reply(7, request == 40 ? UINT64_MAX : request, reply(std::string(5000, 'x'))));
  }
  CHECK(fixture.table.close(7));
  CHECK_FALSE(fixture.table.close(7));
  CHECK(fixture.table.admit(7, 1, 0, 20).verdict == Verdict::no_session);
  CHECK(fixture.table.size() == 0);
  CHECK(fixture.arena.arena().header().allocated_bytes == before);
}

TEST_CASE("a reply that does not fit the cache is delivered once, and a retry reports it as lost") {
  Fixture fixture;
  std::uint64_t request = 0;
  Verdict seen = Verdict::replied;
  while (seen == Verdict::replied) {
    REQUIRE(fixture.submit(++request, 1000) == Verdict::fresh);
    CHECK(fixture.table.reply(5, request, reply(std::string(60'000, 'x'))));
    seen = fixture.submit(request, 1000);
  }
  CHECK(seen == Verdict::lost);
  CHECK(request > 5);
  CHECK(fixture.arena.arena().header().high_water_bytes <= fixture.arena.arena().capacity_bytes() / 2);
  CHECK(fixture.submit(request + 1, 1) == Verdict::fresh);  // Acknowledging earlier replies frees space.
  CHECK(fixture.table.reply(5, request + 1, reply(std::string(60'000, 'y'))));
  CHECK(fixture.submit(request + 1, 1) == Verdict::replied);
}

TEST_CASE("a session that fills its reply cache does not affect other sessions") {
  StandaloneArena arena;
  SessionTable table(arena.arena(), Genesis({.session_reply_bytes = 2000}, 0));
  const auto retry = [&](std::uint64_t session, std::uint64_t request, std::uint32_t ack_distance) {
    REQUIRE(table.admit(session, request, ack_distance, 20).verdict == Verdict::fresh);
    REQUIRE(table.reply(session, request, reply(std::string(1000, 'x'))));
    return table.admit(session, request, ack_distance, 20).verdict;
  };
  for (const std::uint64_t session : {5U, 6U}) {
    REQUIRE(table.open(session, 99, route_a, 10));
    CHECK(retry(session, 1, 0) == Verdict::replied);
    CHECK(retry(session, 2, 1) == Verdict::replied);
    CHECK(retry(session, 3, 2) == Verdict::lost);
    CHECK(retry(session, 4, 2) == Verdict::replied);  // Acknowledges request 1.
  }
}

TEST_CASE("a session table with no room for more requests can still open sessions") {
  Fixture fixture(64U << 10U);
  std::uint64_t request = 0;
  while (fixture.submit(++request, UINT16_MAX) == Verdict::fresh) REQUIRE(request < 10'000);
  CHECK(fixture.submit(request, UINT16_MAX) == Verdict::no_capacity);
  CHECK(fixture.submit(request - 1, UINT16_MAX) == Verdict::attached);
  std::uint64_t number = 100;
  while (fixture.table.open(number, 1, route_a, 10)) ++number;
  CHECK(fixture.table.size() == 64);
  CHECK(fixture.submit(request, 1) == Verdict::fresh);
}

TEST_CASE("waiting requests are returned in session and request order") {
  Fixture fixture;
  CHECK(fixture.table.open(4, 1, route_a, 10));
  for (const std::uint64_t request : {3U, 1U, 2U}) {
    CHECK(fixture.submit(request) == Verdict::fresh);
    fixture.table.wait(5, request);
  }
  CHECK(fixture.table.admit(4, 9, 0, 10).verdict == Verdict::fresh);
  fixture.table.wait(4, 9);
  CHECK(fixture.table.reply(5, 2, reply("x")));
  std::vector<SessionTable::Waiting> named;
  while (const auto waiting = fixture.table.take_waiting()) named.push_back(*waiting);
  CHECK(named == std::vector<SessionTable::Waiting>{{4, 9}, {5, 1}, {5, 3}});
  CHECK_FALSE(fixture.table.has_waiting());
}

// Reference model of SessionTable.
struct Model {
  struct Known {
    bool replied = false;
    std::string text;
  };
  struct Client {
    std::uint64_t ack_below = 0;
    std::map<std::uint64_t, Known> requests;
  };
  std::map<std::uint64_t, Client> sessions;

  Verdict admit(std::uint64_t session, std::uint64_t request, std::uint32_t distance) {
    const auto found = sessions.find(session);
    if (found == sessions.end()) return Verdict::no_session;
    Client& client = found->second;
    client.ack_below = std::max(client.ack_below, request - std::min<std::uint64_t>(request, distance));
    client.requests.erase(client.requests.begin(), client.requests.lower_bound(client.ack_below));
    if (request < client.ack_below) return Verdict::stale;
    const auto [known, is_new] = client.requests.try_emplace(request);
    if (is_new) return Verdict::fresh;
    return known->second.replied ? Verdict::replied : Verdict::attached;
  }
  bool reply(std::uint64_t session, std::uint64_t request, const std::string& text) {
    const auto found = sessions.find(session);
    if (found == sessions.end()) return false;
    const auto known = found->second.requests.find(request);
    if (known == found->second.requests.end() || known->second.replied) return false;
    known->second = {true, text};
    return true;
  }
};

TEST_CASE("the session table matches a reference model under random operations, even when restored from a copy") {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    const auto below = [&](std::uint64_t bound) { return random() % bound; };
    constexpr std::uint64_t capacity_bytes = 4U << 20U;
    Model model;
    // Both tables get the same operations. The second is occasionally rebuilt from a copy of its memory.
    StandaloneArena first(capacity_bytes);
    SessionTable table(first.arena(), Genesis());
    auto second = std::make_unique<StandaloneArena>(capacity_bytes);
    auto twin = std::make_unique<SessionTable>(second->arena(), Genesis());
    std::uint64_t next_number = 1;
    for (int step = 0; step < 3000; ++step) {
      const std::uint64_t session = 1 + below(next_number);
      const std::uint64_t request = 1 + static_cast<std::uint64_t>(step) / 30 + below(40);
      switch (below(12)) {
        case 0:
          CHECK(table.open(next_number, next_number, route_a, step));
          CHECK(twin->open(next_number, next_number, route_a, step));
          model.sessions[next_number++];
          break;
        case 1: {
          if (below(4) != 0) break;
          const bool known = model.sessions.erase(session) != 0;
          CHECK(table.close(session).has_value() == known);
          CHECK(twin->close(session).has_value() == known);
          break;
        }
        case 2:
          CHECK(table.resume(session, session, route_b, step) == twin->resume(session, session, route_b, step));
          break;
        case 3:
        case 4:
        case 5: {
          const std::string text(below(8) == 0 ? below(6000) : below(80), static_cast<char>('a' + below(26)));
          const bool counts = model.reply(session, request, text);
          CHECK(table.reply(session, request, reply(text)).has_value() == counts);
          CHECK(twin->reply(session, request, reply(text)).has_value() == counts);
          break;
        }
        case 6: {
          if (below(4) != 0) break;
          const std::vector<std::byte> image = second->copy_image();
          twin.reset();
          second = std::make_unique<StandaloneArena>(image, capacity_bytes);
          twin = std::make_unique<SessionTable>(second->arena(), Genesis());
          break;
        }
        default: {
          const auto distance = static_cast<std::uint32_t>(below(30));
          const Verdict expected = model.admit(session, request, distance);
          const SessionTable::Admission admission = table.admit(session, request, distance, step);
          CHECK(admission.verdict == expected);
          CHECK(twin->admit(session, request, distance, step).verdict == expected);
          if (expected == Verdict::replied) {
            CHECK(text_of(admission.reply) == model.sessions[session].requests[request].text);
          }
        }
      }
      CHECK(table.size() == model.sessions.size());
    }
    CHECK(first.has_image(second->arena().image()));
    CHECK(first.is_zero_beyond_image());
  }
}

TEST_CASE("sessions that never acknowledge lose their cached replies first, also after a restore") {
  StandaloneArena arena(1U << 30U);
  const std::string large(4'000'000, 'x');
  for (std::uint64_t session = 1; session <= 24; ++session) {
    SessionTable table(arena.arena(), Genesis());
    const auto now_ns = static_cast<std::int64_t>(session) * 1'000'000'000;
    REQUIRE(table.open(session, 99, route_a, now_ns));
    REQUIRE(table.admit(session, 1, 0, now_ns).verdict == Verdict::fresh);
    REQUIRE(table.reply(session, 1, reply(session == 1 ? std::string("small") : large)));
    CHECK(table.admit(session, 1, 0, now_ns).verdict == Verdict::replied);
  }
  CHECK(arena.arena().header().high_water_bytes < 80U << 20U);
  SessionTable table(arena.arena(), Genesis());
  CHECK(table.admit(1, 1, 0, 0).verdict == Verdict::replied);
  CHECK(table.admit(2, 1, 0, 0).verdict == Verdict::lost);
}

}  // namespace lockstep::session_table_test
