// SPDX-License-Identifier: Apache-2.0
// Tests durable sessions on the production executor.
#include <doctest/doctest.h>

#include <algorithm>
#include <map>
#include <string>
#include <vector>

#include "lockstep/wire.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/testing/session_workload.hpp"
#include "test_kit/inline_replayer.hpp"

namespace lockstep::sessions_test {

using namespace testing;
using wire::WireError;

constexpr std::size_t tiny_ring_bytes = 1024;
constexpr RouteId route_a = route_id(1, 0, 1);
constexpr RouteId route_b = route_id(1, 0, 2);
constexpr std::uint64_t secret = 77;

struct Response {
  RouteId route = RouteId::none;
  std::uint64_t request = 0;
  Outcome outcome = Outcome::reply;
  std::uint32_t detail = 0;
  std::uint32_t replies = 0;
  std::uint32_t message_type = 0;
  std::string payload;

  [[nodiscard]] bool is(SessionEvent event) const {
    return outcome == Outcome::session && detail == static_cast<std::uint32_t>(event);
  }
  [[nodiscard]] bool is(WireError error) const {
    return outcome == Outcome::rejected && detail == static_cast<std::uint32_t>(error);
  }
  friend auto operator<=>(const Response&, const Response&) = default;
};

struct Run {
  explicit Run(std::uint32_t executors, const Genesis& genesis = workload_genesis())
      : replica(workload(), genesis,
                {.executors = executors, .message_ring_bytes = tiny_ring_bytes, .replies = &ring}) {}

  void run(const BatchView& batch) {
    replica.run(batch, [this] { drain(); });
    drain();
  }
  void run(const MemoryJournal& history) {
    for (std::size_t i = 0; i < history.size(); ++i) run(history.batch(i));
  }
  void drain() {
    for (auto bytes = ring.peek(); !bytes.empty(); bytes = ring.peek()) {
      const auto& frame = *reinterpret_cast<const ReplyFrame*>(bytes.data());
      received.push_back({frame.route, frame.request, frame.outcome, frame.detail, frame.replies, frame.message_type,
                          std::string(reinterpret_cast<const char*>(&frame + 1), frame.length)});
      ring.release();
    }
  }

  ByteRing ring{1024};
  InlineReplayer replica;
  std::vector<Response> received;
};

/// A replica with one open client session.
struct Fixture {
  explicit Fixture(const Genesis& genesis = workload_genesis()) : run(2, genesis) {
    run.run(load.history().batch(0));
    session = load.open_session(secret, route_a);
    seal();
  }
  void seal() {
    run.received.clear();
    run.run(load.seal());
  }
  void add(std::uint64_t request, Op op, std::uint64_t worker = 1, std::uint64_t a = 0, std::uint64_t b = 0,
           std::uint32_t ack_distance = 0) {
    load.add_request(Requester::of_session(session), request, ack_distance, op, worker, a, b);
  }
  /// Runs the request in its own batch and returns the single response.
  Response submit(std::uint64_t request, Op op, std::uint64_t worker = 1, std::uint64_t a = 0, std::uint64_t b = 0,
                  std::uint32_t ack_distance = 0) {
    add(request, op, worker, a, b, ack_distance);
    seal();
    REQUIRE(run.received.size() == 1);
    return run.received[0];
  }
  /// Returns a worker's handler call count, without using the session under test.
  std::uint64_t handled(std::uint64_t worker) {
    load.add(Op::reply, worker, 0, 0);
    seal();
    REQUIRE(run.received.size() == 1);
    alignas(16) std::byte aligned[256];
    std::memcpy(aligned, run.received[0].payload.data(), run.received[0].payload.size());
    return decode<Done>(aligned).a();
  }

  Workload load{1};
  Run run;
  std::uint64_t session = 0;
};

TEST_CASE_FIXTURE(Fixture, "opening a session reports the record's sequence number as the session id") {
  REQUIRE(run.received.size() == 1);
  CHECK(run.received[0].is(SessionEvent::opened));
  CHECK(run.received[0].route == route_a);
  CHECK(run.received[0].request == session);
  CHECK(session == 2);  // The session was opened by record 2; record 1 holds the genesis settings.
}

TEST_CASE_FIXTURE(Fixture, "a retry gets the cached reply without running the handler") {
  const Response first = submit(1, Op::reply);
  CHECK(first.outcome == Outcome::reply);
  CHECK(first.route == route_a);
  CHECK(submit(1, Op::reply) == first);
  CHECK(submit(1, Op::fail) == first);  // The retry's payload is ignored.
  CHECK(handled(1) == 3);               // Three handler calls: start(), the request and this call.
}

TEST_CASE_FIXTURE(Fixture, "a retry of a failed request gets the same cached failure") {
  const Response first = submit(1, Op::fail);
  CHECK(first.outcome == Outcome::trapped);
  CHECK(submit(1, Op::fail) == first);
}

TEST_CASE_FIXTURE(Fixture, "an empty reply is cached for retries") {
  const Response first = submit(1, Op::silent);
  CHECK(first.outcome == Outcome::no_reply);
  CHECK(submit(1, Op::silent) == first);
}

TEST_CASE_FIXTURE(Fixture, "a reply from another shard is cached by the shard that received the request") {
  for (std::uint64_t request = 1; request <= 20; ++request) {
    CAPTURE(request);
    const Response first = submit(request, Op::pass, 1, 3, request, 0);
    CHECK(first.outcome == Outcome::reply);
    CHECK(first.replies == 1);
    CHECK(submit(request, Op::pass, 1, 3, request, 0) == first);
  }
}

TEST_CASE_FIXTURE(Fixture, "only the first of multiple replies reaches the client") {
  const Response first = submit(1, Op::spread, 1, 4, 7);
  CHECK(first.outcome == Outcome::reply);
  CHECK(submit(1, Op::spread, 1, 4, 7) == first);
}

TEST_CASE_FIXTURE(Fixture, "a handler failure in another shard is returned to the client") {
  for (std::uint64_t worker = 2; worker < 12; ++worker) {
    const Response first = submit(worker, Op::fail_far, 1, 0, worker);
    CHECK(first.outcome == Outcome::incomplete);
    CHECK(first.detail == static_cast<std::uint32_t>(TrapKind::exception));
    CHECK(submit(worker, Op::fail_far, 1, 0, worker) == first);
  }
}

TEST_CASE_FIXTURE(Fixture, "a request that no actor replies to gets no_reply at the end of the batch") {
  const Response first = submit(1, Op::whisper, 1, 2);
  CHECK(first.outcome == Outcome::no_reply);
  CHECK(first.replies == 1);
  CHECK(submit(1, Op::whisper, 1, 2) == first);
}

TEST_CASE_FIXTURE(Fixture, "retries of a running request wait across batches and share one reply") {
  add(1, Op::pass, 1, 14, 5);  // A chain of 14 messages takes three batches to deliver.
  seal();
  CHECK(run.received.empty());
  CHECK(run.replica.next_due_ns() == NextDue::messages_deferred);
  add(1, Op::pass, 1, 14, 5);
  seal();
  CHECK(run.received.empty());
  seal();
  REQUIRE(run.received.size() == 1);
  CHECK(run.received[0].outcome == Outcome::reply);
  CHECK(run.received[0].replies == 2);
}

TEST_CASE_FIXTURE(Fixture, "a request stays pending only until its own actor messages have been delivered") {
  add(1, Op::pass, 1, 14, 5);
  add(2, Op::whisper, 1, 0, 0, 1);
  seal();
  REQUIRE(run.received.size() == 1);
  CHECK(run.received[0].request == 2);
  CHECK(run.received[0].outcome == Outcome::no_reply);
  seal();
  CHECK(run.received.empty());
  seal();
  REQUIRE(run.received.size() == 1);
  CHECK(run.received[0].outcome == Outcome::reply);
  CHECK(run.replica.next_due_ns() == NextDue::nothing_due);
}

TEST_CASE_FIXTURE(Fixture, "a request never runs again after the client acknowledges its reply") {
  submit(1, Op::reply);
  submit(2, Op::reply);  // Acknowledges request 1.
  CHECK(submit(1, Op::reply, 1, 0, 0, 0).is(WireError::stale));
  CHECK(handled(1) == 4);
}

TEST_CASE_FIXTURE(Fixture, "an unknown session's request does not run") {
  session = 999;
  add(1, Op::reply);
  seal();
  CHECK(run.received.empty());  // There is no connection to reply to.
  CHECK(handled(1) == 2);
}

TEST_CASE_FIXTURE(Fixture, "resuming a session redirects replies and notifies the old connection") {
  const Response first = submit(1, Op::reply);
  CHECK(load.open_session(secret, route_b, session) == session);
  seal();
  REQUIRE(run.received.size() == 2);
  std::ranges::sort(run.received);
  CHECK(run.received[0].is(SessionEvent::moved));
  CHECK(run.received[0].route == route_a);
  CHECK(run.received[0].replies == 0);
  CHECK(run.received[1].is(SessionEvent::resumed));
  CHECK(run.received[1].route == route_b);
  CHECK(run.received[1].request == session);
  Response again = submit(1, Op::reply);
  CHECK(again.route == route_b);
  again.route = route_a;
  CHECK(again == first);
}

TEST_CASE_FIXTURE(Fixture, "resume fails for a wrong secret or an unknown session") {
  load.open_session(secret + 1, route_b, session);
  seal();
  CHECK(run.received.at(0).is(SessionEvent::unknown));
  CHECK(run.received.at(0).route == route_b);
  load.open_session(secret, route_b, 12345);
  seal();
  CHECK(run.received.at(0).is(SessionEvent::unknown));
  CHECK(submit(1, Op::reply).route == route_a);
}

TEST_CASE_FIXTURE(Fixture,
                  "a session ends when it expires or its own connection closes it; other connections cannot close it") {
  load.close_session(session, route_b);
  seal();
  CHECK(run.received.empty());
  load.close_session(session, route_a);
  seal();
  CHECK(run.received.at(0).is(SessionEvent::closed));
  session = load.open_session(secret, route_a);
  seal();
  load.close_session(session, RouteId::none);
  seal();
  CHECK(run.received.at(0).is(SessionEvent::expired));
  CHECK(run.received.at(0).replies == 0);
  add(1, Op::reply);
  seal();
  CHECK(run.received.empty());
}

TEST_CASE("max_sessions limits the number of sessions") {
  Genesis genesis = workload_genesis();
  genesis.max_sessions = 64;
  Fixture one(genesis);
  for (int i = 1; i < 64; ++i) one.load.open_session(secret, route_a);
  one.seal();
  CHECK(std::ranges::all_of(one.run.received,
                            [](const Response& received) { return received.is(SessionEvent::opened); }));
  one.load.open_session(secret, route_a);
  one.seal();
  CHECK(one.run.received.at(0).is(SessionEvent::rejected));
}

TEST_CASE("a reply that does not fit the cache is sent once and its request never runs again") {
  Genesis genesis = workload_genesis();
  genesis.session_reply_bytes = 4096;
  Fixture one(genesis);
  std::uint64_t request = 0;
  Response again;
  while (!again.is(WireError::reply_lost)) {
    const auto distance = static_cast<std::uint32_t>(request++);
    const Response first = one.submit(request, Op::reply_long, 1, 150, 0, distance);
    REQUIRE(first.outcome == Outcome::reply);
    again = one.submit(request, Op::reply_long, 1, 150, 0, distance);
    REQUIRE(request < 1000);
  }
  CHECK(one.handled(1) == request + 2);
}

TEST_CASE("a corrupt stored reply is never sent, raises the alarm, and changes the hash once that is exposed") {
  for (const bool is_exposed : {false, true}) {
    CorruptionAlarm alarm;
    Fixture one;
    one.submit(1, Op::reply);
    const Digest before = one.run.replica.end().root;
    for (const auto& executor : one.run.replica.all_executors()) {
      executor->scrubber().start(alarm);
      for (StoredReply* const stored : executor->sessions().find(one.session)->replies)
        (stored->length > StoredReply::inline_bytes ? stored->chunks->data[9] : stored->payload[9]) ^= std::byte{1};
    }
    const Response retry = one.submit(1, Op::reply);
    CHECK(retry.is(WireError::reply_lost));
    CHECK(retry.payload.empty());
    CHECK(alarm.is_raised());

    if (is_exposed) alarm.expose();
    for (const auto& executor : one.run.replica.all_executors()) executor->scrubber().before_checkpoint();
    CHECK((one.run.replica.end().root != before) == is_exposed);
    CHECK(one.handled(1) == 3);
  }
}

TEST_CASE("session state, effects and replies are independent of the executor count") {
  for (std::uint64_t seed = 1; seed <= 12; ++seed) {
    CAPTURE(seed);
    SessionWorkload load(seed);
    Run one(1);
    one.run(load.history().batch(0));
    for (int i = 0; i < 120; ++i) one.run(load.random_batch());
    while (one.replica.next_due_ns() == NextDue::messages_deferred) one.run(load.tick());
    REQUIRE(one.replica.checkpoints().size() > 10);
    std::ranges::sort(one.received);
    for (const std::uint32_t executors : {2U, 3U, 4U, 8U}) {
      CAPTURE(executors);
      Run several(executors);
      several.run(load.history());
      std::ranges::sort(several.received);
      CHECK(several.replica.end() == one.replica.end());
      CHECK(several.replica.checkpoints() == one.replica.checkpoints());
      CHECK(several.received == one.received);
    }
  }
}

TEST_CASE("all retries of a request get the same reply on any connection") {
  for (std::uint64_t seed = 1; seed <= 40; ++seed) {
    CAPTURE(seed);
    SessionWorkload load(seed);
    Run run(2);
    run.run(load.history().batch(0));
    for (int i = 0; i < 60; ++i) run.run(load.random_batch());
    while (run.replica.next_due_ns() == NextDue::messages_deferred) run.run(load.tick());
    std::map<RouteId, std::uint64_t> session_of;
    for (const Response& received : run.received) {
      if (received.is(SessionEvent::opened) || received.is(SessionEvent::resumed))
        session_of[received.route] = received.request;
    }
    std::map<std::pair<std::uint64_t, std::uint64_t>, Response> responses;
    for (Response received : run.received) {
      if (received.outcome == Outcome::session || received.outcome == Outcome::rejected) continue;
      REQUIRE(session_of.contains(received.route));
      const std::pair key{session_of[received.route], received.request};
      received.route = RouteId::none;
      received.replies = 0;
      const auto [first, is_new] = responses.try_emplace(key, received);
      CHECK(first->second == received);
    }
    for (const SessionWorkload::Client& client : load.clients()) {
      if (!client.open) continue;
      for (const auto& [number, request] : client.requests) {
        // Every unacknowledged request must have a reply by now.
        if (number >= client.ack_below) CHECK(responses.contains({client.session, number}));
      }
    }
  }
}

}  // namespace lockstep::sessions_test
