// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/sessions/session_table.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <map>
#include <memory>
#include <random>
#include <string>

#include "base/testing/results.hpp"
#include "runtime/executor/maintenance/corruption_alarm.hpp"
#include "runtime/testing/session_table_fixture.hpp"

namespace lockstep::session_table_test {

constexpr RouteId route_a{0xA};
constexpr RouteId route_b{0xB};

using testing::SessionTableFixture;

/// A table with one session, number 5.
struct Fixture : SessionTableFixture {
  explicit Fixture(std::uint64_t reply_bytes = 2U << 20U)
      : SessionTableFixture({.max_sessions = 64, .reply_bytes = reply_bytes}) {
    CHECK(table().open(5, 99, route_a, 10));
  }
  Verdict submit(std::uint64_t request, std::uint32_t ack_distance = 100) {
    return admit(5, request, ack_distance).verdict;
  }
};

TEST_CASE("a request is admitted once and a retry gets the cached reply") {
  Fixture fixture;
  CHECK(fixture.submit(1) == Verdict::fresh);
  const auto recipient = must(fixture.reply(5, 1, "first"));
  CHECK(recipient.route == route_a);
  CHECK(recipient.replies == 1);
  const RequestAdmission again = fixture.admit(5, 1, 0);
  CHECK(again.verdict == Verdict::replied);
  CHECK(fixture.text_of(again) == "first");
  CHECK(fixture.load(again)->message_type == Fixture::reply_type);
}

TEST_CASE_FIXTURE(Fixture, "a retry gets the same reply whether or not the reply fits in its entry") {
  for (std::uint64_t size = 1; size < 300; ++size) {
    CHECK(submit(size, 300) == Verdict::fresh);
    CHECK(reply(5, size, std::string(size, 'x')));
  }
  for (std::uint64_t size = 1; size < 300; ++size) CHECK(text_of(admit(5, size, 0)) == std::string(size, 'x'));
}

TEST_CASE_FIXTURE(Fixture, "only the first reply is cached") {
  CHECK(submit(1) == Verdict::fresh);
  CHECK(reply(5, 1, "first"));
  CHECK_FALSE(reply(5, 1, "second"));
  CHECK(text_of(admit(5, 1, 0)) == "first");
}

TEST_CASE_FIXTURE(Fixture, "retries of a running request share its reply") {
  CHECK(submit(1) == Verdict::fresh);
  CHECK(submit(1) == Verdict::attached);
  CHECK(submit(1) == Verdict::attached);
  CHECK(reply(5, 1, "x")->replies == 3);
}

TEST_CASE_FIXTURE(Fixture, "acknowledged requests are evicted and never run again") {
  for (std::uint64_t request = 1; request <= 3; ++request) {
    CHECK(submit(request) == Verdict::fresh);
    CHECK(reply(5, request, "x"));
  }
  CHECK(submit(4, 1) == Verdict::fresh);  // Acknowledges requests 1 and 2.
  CHECK(submit(2) == Verdict::stale);
  CHECK(submit(3) == Verdict::replied);
  CHECK_FALSE(reply(5, 2, "late"));
}

TEST_CASE_FIXTURE(Fixture, "an out-of-order request is admitted") {
  CHECK(submit(10) == Verdict::fresh);
  CHECK(submit(30) == Verdict::fresh);
  CHECK(submit(20) == Verdict::fresh);
  CHECK(submit(20) == Verdict::attached);
  CHECK(submit(10) == Verdict::attached);
  CHECK(submit(30) == Verdict::attached);
}

TEST_CASE_FIXTURE(
    Fixture, "after a session is resumed, replies go to the new connection and answer only the retries sent on it") {
  CHECK(submit(1) == Verdict::fresh);
  CHECK(submit(2) == Verdict::fresh);
  CHECK_FALSE(table().resume(5, 98, route_b, 40));  // Wrong secret.
  CHECK_FALSE(table().resume(6, 99, route_b, 40));
  CHECK(table().resume(5, 99, route_b, 40) == route_a);
  CHECK(submit(2) == Verdict::attached);
  CHECK(reply(5, 1, "x")->route == route_b);
  const auto second = reply(5, 2, "x");
  CHECK(second->route == route_b);
  CHECK(second->replies == 1);  // The request was sent twice, but only the new connection awaits a reply.
}

TEST_CASE_FIXTURE(Fixture, "closing a session frees all its memory") {
  CHECK(table().close(5) == route_a);
  CHECK(table().open(7, 1, route_a, 10));
  for (std::uint64_t request = 1; request <= 40; ++request) {
    CHECK(admit(7, request == 40 ? UINT64_MAX : request, 100).verdict == Verdict::fresh);
    CHECK(reply(7, request == 40 ? UINT64_MAX : request, std::string(5000, 'x')));
  }
  CHECK(table().close(7));
  CHECK_FALSE(table().close(7));
  CHECK(admit(7, 1, 0).verdict == Verdict::no_session);
  CHECK(table().size() == 0);
  CHECK(table().saved_bytes(0) == 0);
  CHECK(table().digest(0) == 0);
}

TEST_CASE_FIXTURE(Fixture, "a session without a principal gets that of the client that resumes it") {
  std::int64_t steady_ns = 0;
  const auto holdings = [&] {
    steady_ns += 1'000'000'000;
    REQUIRE_FALSE(table().publish_usage(steady_ns));
    const HolderRanking ranking = table().largest_holders().read();
    std::map<Principal, std::uint64_t> all;
    for (const Holding& each : ranking.largest()) all[each.principal] = each.amount;
    return all;
  };
  using Expected = std::map<Principal, std::uint64_t>;
  REQUIRE(submit(1) == Verdict::fresh);
  REQUIRE(reply(5, 1, std::string(120, 'x')));
  const std::uint64_t digest = table().digest(0);
  CHECK_FALSE(table().resume(5, 98, route_a, 20, 8));
  CHECK(holdings() == Expected{{anonymous, 144 + 128}});
  CHECK(table().resume(5, 99, route_a, 20, 7));
  CHECK(holdings() == Expected{{7, 144 + 128}});
  CHECK(table().digest(0) != digest);
  CHECK(submit(2, 0) == Verdict::fresh);
  CHECK(holdings() == Expected{{7, 144}});
  CHECK(table().close(5));
  CHECK(holdings().empty());
}

TEST_CASE("the queues of past bursts shrink and keep their unacknowledged requests") {
  constexpr std::uint32_t burst = 4100;  // Grows a queue to 8192 entries. The table tolerates 32 such queues.
  SessionTableFixture fixture({.reply_window = 2 * burst});
  for (std::uint64_t session = 1; session <= 33; ++session) {
    REQUIRE(fixture.table().open(session, 99, route_a, 10));
    for (std::uint32_t request = 1; request <= burst; ++request) fixture.admit(session, request, request - 1);
    REQUIRE(fixture.reply(session, burst, "kept"));
    REQUIRE(fixture.admit(session, burst + 1, 1).verdict == Verdict::fresh);
    REQUIRE(fixture.table().find(session)->replies.capacity() > burst);
    fixture.next_batch();
  }
  for (std::uint64_t session = 1; session <= 33; ++session) {
    CHECK(fixture.table().find(session)->replies.capacity() == 2);
    CHECK(fixture.admit(session, burst - 1, 0).verdict == Verdict::stale);
    CHECK(fixture.text_of(fixture.admit(session, burst, 0)) == "kept");
    CHECK(fixture.admit(session, burst + 1, 1).verdict == Verdict::attached);
    CHECK(fixture.admit(session, burst + 2, 2).verdict == Verdict::fresh);
  }
}

TEST_CASE_FIXTURE(Fixture, "a reply that does not fit the cache is delivered once, and a retry reports it as lost") {
  std::uint64_t request = 0;
  Verdict seen = Verdict::replied;
  while (seen == Verdict::replied) {
    REQUIRE(submit(++request, 1000) == Verdict::fresh);
    CHECK(reply(5, request, std::string(60'000, 'x')));
    seen = submit(request, 1000);
  }
  CHECK(seen == Verdict::lost);
  CHECK(request > 5);
  CHECK(table().saved_bytes(0) <= (2U << 20U) / 2);
  CHECK(submit(request + 1, 1) == Verdict::fresh);  // Acknowledging earlier replies frees space.
  CHECK(reply(5, request + 1, std::string(60'000, 'y')));
  CHECK(submit(request + 1, 1) == Verdict::replied);
}

TEST_CASE("a session that fills its reply cache does not affect other sessions") {
  SessionTableFixture fixture({.session_reply_bytes = 2000});
  const auto retry = [&](std::uint64_t session, std::uint64_t request, std::uint32_t ack_distance) {
    REQUIRE(fixture.admit(session, request, ack_distance).verdict == Verdict::fresh);
    REQUIRE(fixture.reply(session, request, std::string(1000, 'x')));
    return fixture.admit(session, request, ack_distance).verdict;
  };
  for (const std::uint64_t session : {5U, 6U}) {
    REQUIRE(fixture.table().open(session, 99, route_a, 10));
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
  while (fixture.table().open(number, 1, route_a, 10)) ++number;
  CHECK(fixture.table().size() == 64);
  CHECK(fixture.submit(request, 1) == Verdict::fresh);
}

TEST_CASE("a corrupt stored reply is not loaded, raises the alarm, and changes the digest only once it is exposed") {
  for (const std::size_t bytes : {5U, 500U, 5000U}) {
    for (const bool is_exposed : {false, true}) {
      CAPTURE(bytes);
      CorruptionAlarm alarm;
      Fixture fixture;
      fixture.table().report_corruption_to(alarm);
      CHECK(fixture.submit(1) == Verdict::fresh);
      CHECK(fixture.reply(5, 1, std::string(bytes, 'x')));
      const std::uint64_t digest = fixture.table().digest(0);
      const RequestAdmission retry = fixture.admit(5, 1, 0);
      (bytes <= StoredReply::inline_bytes ? retry.stored->payload[4] : retry.stored->chunks->next->data[4]) ^=
          std::byte{1};
      CHECK(fixture.load(retry) == nullptr);
      CHECK(fixture.table().corrupt_replies() == 1);
      CHECK(alarm.is_raised());

      if (is_exposed) fixture.table().expose_corruption();
      CHECK((fixture.table().digest(0) != digest) == is_exposed);
      CHECK(fixture.save().digest != fixture.table().digest(0));  // The snapshot cannot pass verification.
    }
  }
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

TEST_CASE("the session table matches a reference model under random operations, even when restored") {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    const auto below = [&](std::uint64_t bound) { return random() % bound; };
    const Limits limits{.message_bytes = 8192, .handler_effects = 1, .reply_bytes = 16U << 20U};
    Model model;
    // Both tables get the same operations. The second is occasionally restored from its saved image.
    SessionTableFixture first(limits);
    auto twin = std::make_unique<SessionTableFixture>(limits);
    std::uint64_t next_number = 1;
    for (int step = 0; step < 3000; ++step) {
      const std::uint64_t session = 1 + below(next_number);
      const std::uint64_t request = 1 + static_cast<std::uint64_t>(step) / 30 + below(40);
      switch (below(12)) {
        case 0:
          CHECK(first.table().open(next_number, next_number, route_a, step));
          CHECK(twin->table().open(next_number, next_number, route_a, step));
          model.sessions[next_number++];
          break;
        case 1: {
          if (below(4) != 0) break;
          const bool known = model.sessions.erase(session) != 0;
          CHECK(first.table().close(session).has_value() == known);
          CHECK(twin->table().close(session).has_value() == known);
          break;
        }
        case 2:
          CHECK(first.table().resume(session, session, route_b, step) ==
                twin->table().resume(session, session, route_b, step));
          break;
        case 3:
        case 4:
        case 5: {
          const std::string text(below(8) == 0 ? below(6000) : below(80), static_cast<char>('a' + below(26)));
          const bool counts = model.reply(session, request, text);
          CHECK(first.reply(session, request, text).has_value() == counts);
          CHECK(twin->reply(session, request, text).has_value() == counts);
          break;
        }
        case 6: {
          if (below(4) != 0) break;
          first.next_batch();
          twin = std::make_unique<SessionTableFixture>(limits, twin->save());
          break;
        }
        default: {
          const auto distance = static_cast<std::uint32_t>(below(30));
          first.set_time(step);
          twin->set_time(step);
          const Verdict expected = model.admit(session, request, distance);
          const RequestAdmission admission = first.admit(session, request, distance);
          CHECK(admission.verdict == expected);
          CHECK(twin->admit(session, request, distance).verdict == expected);
          if (expected == Verdict::replied) {
            CHECK(first.text_of(admission) == model.sessions[session].requests[request].text);
          }
        }
      }
      CHECK(first.table().size() == model.sessions.size());
    }
    CHECK(first.save().image == twin->save().image);
    CHECK(first.table().digest(0) == twin->table().digest(0));
    CHECK(first.table().digest(0) == first.save().digest);
  }
}

TEST_CASE("sessions that never acknowledge lose their cached replies first, also after a restore") {
  const Limits limits{.message_bytes = 400'000, .reply_bytes = 24U << 20U};
  const std::string large(400'000, 'x');
  SavedTables saved = SessionTableFixture(limits).save();
  for (std::uint64_t session = 1; session <= 24; ++session) {
    SessionTableFixture fixture(limits, saved);
    fixture.set_time(static_cast<std::int64_t>(session) * 1'000'000'000);
    REQUIRE(fixture.table().open(session, 99, route_a, fixture.now_ns()));
    REQUIRE(fixture.admit(session, 1, 0).verdict == Verdict::fresh);
    REQUIRE(fixture.reply(session, 1, session == 1 ? std::string("small") : large));
    CHECK(fixture.admit(session, 1, 0).verdict == Verdict::replied);
    saved = fixture.save();
    CHECK(saved.image.size() < limits.reply_bytes / 4);
  }
  SessionTableFixture fixture(limits, saved);
  CHECK(fixture.admit(1, 1, 0).verdict == Verdict::replied);
  CHECK(fixture.admit(2, 1, 0).verdict == Verdict::lost);
}

}  // namespace lockstep::session_table_test
